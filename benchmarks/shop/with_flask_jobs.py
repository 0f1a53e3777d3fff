"""flask_jobs, with a variant of the job for each measured feature."""

from __future__ import annotations

import fcntl
import itertools
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from flask_jobs import (
    ConcurrencyLimit,
    Job,
    Jobs,
    Limit,
    Middleware,
    RateLimited,
    ThrottlesExceptions,
    WithoutOverlapping,
)

from ..record import perform
from .app import HANG, STORE, VARIANT, Order, app, commit, db, invoice, sleep
from .exports import JOB_SECONDS, SECOND_CUSTOMER, SHORT_SECONDS, SLOTS, WAIT_SECONDS

PARTITIONS = 20

if STORE in ("Redis", "RabbitMQ"):
    app.config.from_prefixed_env()
if VARIANT == "`prefetch_rows`":
    connections = app.config.setdefault("JOBS_CONNECTIONS", {})
    connections.setdefault(app.config.get("JOBS_DEFAULT", "database"), {})["prefetch_rows"] = True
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


@jobs.register("export")
@dataclass
class Export(Job):
    number: int
    customer: int = 1
    seconds: float = 0.0

    def middleware(self) -> list[Middleware]:
        return [ConcurrencyLimit(self.customer, SLOTS["limited"])]

    def handle(self) -> None:
        perform(self.number, self.seconds)


@jobs.register("exclusive-export")
class ExclusiveExport(Export):
    def middleware(self) -> list[Middleware]:
        return [WithoutOverlapping(self.customer)]


@jobs.register("ordered-export")
class OrderedExport(Export):
    def partition_key(self) -> int:
        return self.customer


@jobs.register("unserved")
class UnservedInvoice(Invoice):
    queue = "unserved"


@jobs.task("by-id")
def invoice_by_id(order_id: int) -> None:
    """The job as it is ported from another library."""
    invoice(db.session.get_one(Order, order_id))


@jobs.task("gate")
def wait_at_gate() -> None:
    """Block the worker for as long as the benchmark holds the lock on the file `gate`."""
    with Path(app.instance_path, "gate").open("a") as gate:
        print("waiting", file=gate, flush=True)
        fcntl.flock(gate, fcntl.LOCK_EX)


wait = jobs.task("wait")(sleep if VARIANT == "async" else perform)

jobs.init_app(app)
logging.getLogger("flask_jobs").setLevel(logging.WARNING)

_JOBS: dict[str, Callable[[Order], Job]] = {
    "lock": LockedInvoice,
    "rate limit": LimitedInvoice,
    "all three": GuardedInvoice,
    "typical app, id": lambda order: invoice_by_id(order.id),
}

DEFAULT_JOB = _JOBS.get(VARIANT, Invoice)
"""The job of this contender, unless a request asks for another."""

VARIANTS: dict[str, Callable[[Order], Job]] = {
    "plain": DEFAULT_JOB,
    "limit": LimitedInvoice,
    "lock": LockedInvoice,
    "all": GuardedInvoice,
    "partition": PartitionedInvoice,
    "unique": UniqueInvoice,
    "unserved": UnservedInvoice,
    "short": lambda order: wait(order.id, SHORT_SECONDS),
    "free-limit": lambda order: Export(order.id, customer=order.id, seconds=SHORT_SECONDS),
    "one-lock": lambda order: ExclusiveExport(order.id, seconds=SHORT_SECONDS),
}


def _dispatch_backlog(job: type[Export], amount: int) -> None:
    jobs.dispatch_many(job(number, seconds=JOB_SECONDS) for number in range(amount))


def _dispatch_for_second_customer(job: type[Export], amount: int) -> None:
    jobs.dispatch_many(job(SECOND_CUSTOMER, customer=2) for _ in range(amount))


def _dispatch_empty(job: type[Export], amount: int) -> None:
    for number in range(amount):
        jobs.dispatch(job(number))


def _dispatch_invoices(order_ids: range) -> None:
    orders = db.session.scalars(
        db.select(Order).where(Order.id.between(order_ids[0], order_ids[-1])).order_by(Order.id)
    )
    jobs.dispatch_many(map(DEFAULT_JOB, orders.all()))


def _create_waiting_job(number: int) -> Job:
    if VARIANT == "free `ConcurrencyLimit`":
        return Export(number, customer=next(_customers), seconds=WAIT_SECONDS)
    return wait(number, WAIT_SECONDS)


_customers = itertools.count()

BULK: dict[str, Callable[[range], object]] = {
    "invoice": _dispatch_invoices,
    "wait": lambda numbers: jobs.dispatch_many(map(_create_waiting_job, numbers)),
}

WITHOUT_REQUEST: dict[str, Callable[[int], None]] = {
    "limited-backlog": partial(_dispatch_backlog, Export),
    "exclusive-backlog": partial(_dispatch_backlog, ExclusiveExport),
    "limited-second": partial(_dispatch_for_second_customer, Export),
    "exclusive-second": partial(_dispatch_for_second_customer, ExclusiveExport),
    "limited-empty": partial(_dispatch_empty, Export),
    "ordered-empty": partial(_dispatch_empty, OrderedExport),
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
