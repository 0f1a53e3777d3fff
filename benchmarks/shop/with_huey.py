"""Huey, which removes a job from the store before running it."""

from __future__ import annotations

import huey

from .app import STORE, URL, VARIANT, Order, commit, invoice_by_id, wait
from .exports import WAIT_SECONDS

match STORE:
    case "Redis":
        queue = huey.RedisHuey("shop", url=URL)
    case "PostgreSQL":
        queue = huey.PostgresHuey("shop", dsn=URL)
    case _:
        queue = huey.SqliteHuey("shop", filename=URL, fsync=True)


def invoice_with_lock(order_id: int) -> None:
    """The job under a lock for its order."""
    with queue.lock_task(f"order:{order_id}"):
        invoice_by_id(order_id)


def invoice_with_lock_and_limit(order_id: int) -> None:
    """The closest equivalent of all three middleware. Huey has no circuit breaker."""
    with wide:
        invoice_with_lock(order_id)


wide = queue.rate_limit("wide", 1_000_000, 60)
bodies = {"lock": invoice_with_lock, "lock and rate limit": invoice_with_lock_and_limit}
task = queue.task(retries=3)(bodies.get(VARIANT, invoice_by_id))
waiter = queue.task(retries=3)(wait)


def prepare() -> None:
    """Do nothing: the library needs no setup."""


def commit_and_dispatch(order: Order) -> None:
    """Dispatch after the commit."""
    task(commit(order))


BULK = {"invoice": task.map, "wait": lambda numbers: [waiter(number, WAIT_SECONDS) for number in numbers]}
