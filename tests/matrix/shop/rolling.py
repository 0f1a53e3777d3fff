"""Jobs for two releases that share a store. The queues `old` and `new` are each served by one release only."""

import time
import uuid
from dataclasses import dataclass
from pathlib import Path

import click
from app import Order, create_app, db, jobs

from flask_jobs import ConcurrencyLimit, Job, Limit, RateLimited, WithoutOverlapping


@jobs.register("log")
@dataclass
class Log(Job):
    name: str
    line: str
    max_attempts = 1

    def handle(self):
        with Path(f"{self.name}.log").open("a") as file:
            file.write(f"{self.line}\n")


@jobs.register("on-old")
class OnOld(Log):
    queue = "old"


@jobs.register("on-new")
class OnNew(Log):
    queue = "new"


@jobs.register("unique")
class Unique(Log):
    unique = True


@jobs.register("ordered")
class Ordered(Log):
    def partition_key(self):
        return "account"


@jobs.register("exclusive")
class Exclusive(Log):
    slots = 1

    def middleware(self):
        return [WithoutOverlapping("account", release_after=0.1)]

    def handle(self):
        running = Path(f"{self.name}-{uuid.uuid4()}.running")
        running.touch()
        time.sleep(0.2)
        assert len(list(Path().glob(f"{self.name}-*.running"))) <= self.slots
        running.unlink()
        super().handle()


@jobs.register("blocked")
class Blocked(Exclusive):
    """Has the default options, so a current release puts it in line when it is blocked."""

    def middleware(self):
        return [WithoutOverlapping("account")]


@jobs.register("limited")
class Limited(Exclusive):
    """A current release puts it in line at dispatch."""

    slots = 2

    def middleware(self):
        return [ConcurrencyLimit("account", self.slots)]


jobs.limiter("mail", lambda job: Limit.per_second(5))


class NoteSecond:
    def handle(self, job, call_next):
        job.asked_at = int(time.time())
        call_next()


@jobs.register("paced")
class Paced(Log):
    """Logs the second in which it was admitted, or "unknown" if that was near the start of a second."""

    def middleware(self):
        return [NoteSecond(), RateLimited("mail")]

    def handle(self):
        self.line = self.asked_at if self.asked_at == int(time.time()) else "unknown"
        super().handle()


@jobs.task("invoice", max_attempts=1)
def invoice(order: Order):
    if not Path("repaired").exists():
        raise ConnectionError("mail server is down")
    Log("invoice", order.email).handle()


app = create_app()


@app.cli.command()
@click.argument("sender")
def dispatch(sender):
    order = Order(email=sender)
    db.session.add(order)
    db.session.flush()
    alternating = list(enumerate([OnOld, OnNew] * 2))
    jobs.chain([job(f"chain-{sender}", str(number)) for number, job in alternating])
    jobs.batch([job(f"batch-{sender}", "member") for _, job in alternating], then=Log(f"batch-{sender}", "then"))
    jobs.dispatch(Unique("unique", sender))
    jobs.dispatch_many(Ordered("ordered", f"{sender}{number}") for number in range(20))
    for queue in ("old", "new"):
        jobs.dispatch(invoice(order), queue=queue, delay=1)
        jobs.dispatch_many([Exclusive("exclusive", "alone") for _ in range(3)], queue=queue)
    jobs.dispatch_many(Blocked("blocked", "alone") for _ in range(3))
    jobs.dispatch_many(Limited("limited", "within") for _ in range(5))
    db.session.commit()


@app.cli.command()
def campaign():
    for queue in ("old", "new", "default"):
        jobs.dispatch_many([Paced("paced", "") for _ in range(15)], queue=queue)
