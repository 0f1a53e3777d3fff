"""Series of jobs of each kind, such as one partition or one chain, which record their runs in a ledger."""

import time
from dataclasses import asdict, dataclass
from pathlib import Path

from app import jobs
from ledger import Ledger

import flask_jobs
from flask_jobs import ConcurrencyLimit, Job

ledger = Ledger(Path("events"))


def record(event, **fields):
    ledger.record_event(event, package=flask_jobs.__file__, **fields)


@jobs.register("series.plain")
@dataclass
class Plain(Job):
    series: str
    number: int
    customer: str = "staying"
    seconds: float = 0.0
    gate: str = ""
    """The name of a file. Once the job has begun, it waits until that file exists."""

    timeout = 0

    @property
    def label(self):
        return f"{self.series}/{self.number}"

    def tags(self):
        return [f"customer:{self.customer}"]

    def handle(self):
        self.record("begin")
        while self.gate and not Path(self.gate).exists():
            time.sleep(0.02)
        time.sleep(self.seconds)
        self.record("end")

    def record(self, event, **fields):
        record(event, label=self.label, **asdict(self), **fields)


@jobs.register("series.unique")
class Unique(Plain):
    unique = True

    def unique_id(self):
        return self.label


@jobs.register("series.partition")
class Partitioned(Plain):
    def partition_key(self):
        return self.series


@jobs.register("series.line")
class Limited(Plain):
    def middleware(self):
        return [ConcurrencyLimit(self.series, 1)]


KINDS = {"plain": Plain, "unique": Unique, "partition": Partitioned, "line": Limited, "chain": Plain, "batch": Plain}


def dispatch_series(kind, members, queue):
    """Dispatch the jobs in one call, and return its result. The last job of a batch is its `then` callback."""
    if kind == "chain":
        return jobs.chain(members, queue=queue)
    if kind == "batch":
        return jobs.batch(members[:-1], then=members[-1], name=members[0].series, queue=queue)
    return jobs.dispatch_many(members, queue=queue)
