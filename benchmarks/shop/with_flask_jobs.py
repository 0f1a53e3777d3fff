"""flask_jobs with its default settings, and a variant of the job for each measured feature."""

from __future__ import annotations

import fcntl
import logging
from pathlib import Path

from flask_jobs import Job, Jobs, Limit, Middleware, RateLimited, ThrottlesExceptions, WithoutOverlapping

from .app import HANG, STORE, URL, Order, app, commit, invoice

PARTITIONS = 20

if STORE == "Redis":
    app.config.update(JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": {"url": URL}})
jobs = Jobs()
jobs.model("order")(Order)
jobs.limiter("wide", lambda job: Limit.per_minute(1_000_000))


@jobs.register("plain")
class Invoice(Job):
    timeout = HANG or None

    def __init__(self, order: Order) -> None:
        self.order = order

    def handle(self) -> None:
        invoice(self.order)


@jobs.register("limit")
class LimitedInvoice(Invoice):
    def middleware(self) -> list[Middleware]:
        return [RateLimited("wide")]


@jobs.register("lock")
class LockedInvoice(Invoice):
    def middleware(self) -> list[Middleware]:
        return [WithoutOverlapping(f"order:{self.order.id}")]


@jobs.register("all")
class GuardedInvoice(Invoice):
    def middleware(self) -> list[Middleware]:
        return [RateLimited("wide"), WithoutOverlapping(f"order:{self.order.id}"), ThrottlesExceptions("bank")]


@jobs.register("partition")
class PartitionedInvoice(Invoice):
    def partition_key(self) -> int:
        return self.order.id % PARTITIONS


@jobs.register("unique")
class UniqueInvoice(Invoice):
    unique = True

    def unique_id(self) -> str:
        return str(self.order.id)


@jobs.task("gate")
def wait_at_gate() -> None:
    """Block the worker for as long as the benchmark holds the lock on the file `gate`."""
    with Path(app.instance_path, "gate").open("a") as gate:
        print("waiting", file=gate, flush=True)
        fcntl.flock(gate, fcntl.LOCK_EX)


jobs.init_app(app)
logging.getLogger("flask_jobs").setLevel(logging.WARNING)

VARIANTS: dict[str, type[Invoice]] = {
    "plain": Invoice,
    "limit": LimitedInvoice,
    "lock": LockedInvoice,
    "all": GuardedInvoice,
    "partition": PartitionedInvoice,
    "unique": UniqueInvoice,
}


def prepare() -> None:
    """Create the tables."""
    jobs.driver().prepare()


def commit_and_dispatch(order: Order) -> None:
    """Dispatch with the commit. The variant "gate" blocks the worker, and "none" dispatches nothing."""
    variant = app.config["VARIANT"]
    if variant != "none":
        jobs.dispatch(wait_at_gate() if variant == "gate" else VARIANTS[variant](order))
    commit(order)
