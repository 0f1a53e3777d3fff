"""Huey, which removes a job from the store before running it."""

from __future__ import annotations

import huey

from .app import STORE, URL, Order, commit, invoice_by_id

match STORE:
    case "Redis":
        queue = huey.RedisHuey("shop", url=URL)
    case "PostgreSQL":
        queue = huey.PostgresHuey("shop", dsn=URL)
    case _:
        queue = huey.SqliteHuey("shop", filename=URL, fsync=True)

task = queue.task(retries=3)(invoice_by_id)


def prepare() -> None:
    """Do nothing: the library needs no setup."""


def commit_and_dispatch(order: Order) -> None:
    """Dispatch after the commit."""
    task(commit(order))


BULK = {"invoice": task.map}
