"""The app whose workers are killed, frozen and stopped. Its jobs log their start and end to a ledger file."""

from __future__ import annotations

import contextlib
import hashlib
import importlib
import json
import logging.config
import os
import signal
import sqlite3
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import click
import sqlalchemy as sa
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from flask_jobs import (
    ConnectionLost,
    Job,
    Jobs,
    Limit,
    RateLimited,
    ReleaseJob,
    ThrottlesExceptions,
    WithoutOverlapping,
    current_job,
    finding_closed,
    finding_opened,
)
from flask_jobs._internal.ids import new_id
from flask_jobs.worker.process import VARIABLE

for _target, _value in json.loads(os.environ.get("FAULTS_CONSTANTS", "{}")).items():
    _module, _, _name = _target.rpartition(".")
    setattr(importlib.import_module(_module), _name, _value)


class Base(DeclarativeBase):
    """All models."""


db = SQLAlchemy(model_class=Base)
jobs = Jobs()


class Row(db.Model):  # type: ignore[name-defined,misc]
    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str] = mapped_column(sa.String(200), unique=True)
    number: Mapped[int] = mapped_column(default=0)


def write_ledger(event: str, **fields: Any) -> None:
    """Append one line to the ledger atomically."""
    line = json.dumps({"event": event, "at": time.time(), "pid": os.getpid(), **fields}) + "\n"
    ledger = os.open(Path(current_app.instance_path) / "ledger", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    try:
        os.write(ledger, line.encode())
    finally:
        os.close(ledger)


@contextmanager
def recorded_attempt(**fields: Any) -> Iterator[None]:
    """Record the start and end of the current attempt in the ledger. An attempt that raises records no end."""
    about = {"job": current_job.id, "attempt": current_job.attempt, **fields}
    write_ledger("begin", **about)
    yield
    write_ledger("end", **about)
    arm(fields.get("label"))


_countdown: Iterator[int] | None = None
"""Counts down the statements until this process kills itself. None until the job with that label has finished."""


def arm(label: object) -> None:
    """Start the countdown if `label` is the job named in FAULTS_DIE_AFTER."""
    global _countdown
    fatal_label, _, statements = os.environ.get("FAULTS_DIE_AFTER", "").partition(" ")
    if statements and label == fatal_label:
        _countdown = iter(range(int(statements)))


@sa.event.listens_for(sa.Pool, "connect")
def trace_statements(connection: object, _record: object) -> None:
    """Make SQLite call `die()` before each statement."""
    if "FAULTS_DIE_AFTER" in os.environ and isinstance(connection, sqlite3.Connection):
        connection.set_trace_callback(die)


def die(_statement: str) -> None:
    if _countdown is not None and next(_countdown, None) is None:
        os.kill(os.getpid(), signal.SIGKILL)


@jobs.register("faults.brief")
class Brief(Job):
    def __init__(self, label: str = "", seconds: float = 0) -> None:
        self.label = label
        self.seconds = seconds

    def handle(self) -> None:
        with recorded_attempt(label=self.label):
            time.sleep(self.seconds)


@jobs.register("faults.import")
class LongImport(Job):
    """Holds a write transaction for `seconds`, ends it, and then keeps running for `afterwards` seconds."""

    def __init__(self, seconds: float, *, commits: bool = True, afterwards: float = 0, pages: int = 1) -> None:
        self.seconds = seconds
        self.commits = commits
        self.afterwards = afterwards
        self.pages = pages

    def handle(self) -> None:
        with recorded_attempt():
            while Path(current_app.instance_path, "delay-import").exists():
                time.sleep(0.02)
            for _ in range(self.pages):
                db.session.add(Row(text=new_id()))
                db.session.flush()
                write_ledger("locked")
                time.sleep(self.seconds)
                if self.commits:
                    db.session.commit()
                else:
                    db.session.rollback()
            time.sleep(self.afterwards)


@jobs.register("faults.short")
class Short(Job):
    """Takes a millisecond, and fails its first `fails` attempts."""

    backoff = 0.1

    def __init__(self, fails: int) -> None:
        self.fails = fails

    def handle(self) -> None:
        with recorded_attempt(fails=self.fails):
            time.sleep(0.001)
            if current_job.attempt <= self.fails:
                raise ValueError("not yet")


@jobs.register("faults.change")
class Change(Job):
    """A numbered change to a customer. Each customer's changes must run in order."""

    max_attempts = 0

    def __init__(self, customer: int, number: int) -> None:
        self.customer = customer
        self.number = number

    def partition_key(self) -> int:
        return self.customer

    def handle(self) -> None:
        with recorded_attempt(customer=self.customer, number=self.number):
            pass


@jobs.register("faults.gated")
class Gated(Job):
    """Blocks until the test opens the gate for this attempt."""

    def __init__(self, label: str) -> None:
        self.label = label

    def handle(self) -> None:
        gate = Path(current_app.instance_path) / f"{self.label}-{current_job.attempt}"
        with recorded_attempt(label=self.label):
            while not gate.exists():
                time.sleep(0.01)


@jobs.register("faults.gated-in-order")
class GatedInOrder(Gated):
    def partition_key(self) -> str:
        return self.label


@jobs.register("faults.nap")
class Nap(Job):
    def __init__(self, seconds: float, *, tries: int = 3, limit: float = 60) -> None:
        self.seconds = seconds
        self.max_attempts = tries
        self.timeout = limit
        self.backoff = 0

    def handle(self) -> None:
        ends = time.monotonic() + self.seconds
        with recorded_attempt():
            while time.monotonic() < ends:
                time.sleep(0.01)

    def failed(self, error: BaseException) -> None:
        write_ledger("hook", error=type(error).__name__)


@jobs.register("faults.blocking")
class Blocking(Job):
    """Spends about `seconds` in a single native call, without returning to the interpreter."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds

    def handle(self) -> None:
        began = time.perf_counter()
        hashlib.pbkdf2_hmac("sha256", b"", b"", 50_000)
        rounds = int(50_000 * self.seconds / (time.perf_counter() - began))
        with recorded_attempt():
            hashlib.pbkdf2_hmac("sha256", b"", b"", rounds)


@jobs.register("faults.shelling")
class RunsSubprocess(Job):
    """Runs a subprocess, and carries on if a signal to the process group terminates it."""

    def __init__(self, seconds: int = 3) -> None:
        self.seconds = seconds

    def handle(self) -> None:
        with recorded_attempt():
            subprocess.run(["sleep", str(self.seconds)], check=False)
            time.sleep(0.2)


@jobs.register("faults.deaf")
class IgnoresSignals(Job):
    """Ignores stop signals while it runs."""

    def __init__(self, seconds: float = 4) -> None:
        self.seconds = seconds

    def handle(self) -> None:
        with recorded_attempt():
            for number in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT):
                signal.signal(number, signal.SIG_IGN)
            time.sleep(self.seconds)


@jobs.register("faults.elsewhere")
class ChangesProcessGroup(Job):
    """Moves to its supervisor's process group, and swallows its timeout."""

    timeout = 0.2

    def handle(self) -> None:
        os.setpgid(0, os.getpgid(os.getppid()))
        while True:
            with contextlib.suppress(BaseException):
                time.sleep(30)


@jobs.register("faults.broken")
class Broken(Job):
    max_attempts = 1

    def __init__(self, label: str = "", *, size: int = 0, hook: str = "") -> None:
        self.label = label
        self.size = size
        self.hook = hook

    def handle(self) -> None:
        write_ledger("begin", job=current_job.id, attempt=current_job.attempt, label="broken")
        raise ValueError(f"no{'!' * self.size}")

    def failed(self, error: BaseException) -> None:
        if self.hook == "raises":
            raise RuntimeError("the hook is broken, too")


@jobs.register("faults.weigh")
class HashesPayload(Job):
    """Records the length and hash of its argument."""

    def __init__(self, text: str) -> None:
        self.text = text

    def handle(self) -> None:
        with recorded_attempt(length=len(self.text), hash=hashlib.sha256(self.text.encode()).hexdigest()):
            pass


@jobs.register("faults.count")
class Count(Job):
    """Increments a counter in an app row, and keeps the transaction open for `hold` seconds."""

    def __init__(self, row: int, *, hold: float = 0) -> None:
        self.row = row
        self.hold = hold

    def handle(self) -> None:
        with recorded_attempt():
            db.session.execute(sa.update(Row).where(Row.id == self.row).values(number=Row.number + 1))
            time.sleep(self.hold)
            db.session.commit()


@jobs.register("faults.violate")
class Violate(Job):
    """Violates a constraint without rolling back the session, and either raises or swallows the error."""

    max_attempts = 1

    def __init__(self, *, swallow: bool) -> None:
        self.swallow = swallow

    def handle(self) -> None:
        db.session.add(Row(text="first"))
        try:
            db.session.flush()
        except sa.exc.IntegrityError:
            write_ledger("violated")
            if not self.swallow:
                raise


@jobs.limiter("faults")
def limit(job: Job) -> Limit:
    amount, seconds = current_app.config["FAULTS_LIMIT"]
    return Limit.every(seconds, amount)


class RecordingRateLimited:
    """Wraps `RateLimited` to record each check, and the interval in which the limiter admitted the job."""

    def __init__(self) -> None:
        self.limited = RateLimited("faults")

    def handle(self, job: Job, call_next: Callable[[], None]) -> None:
        asked = time.time()

        def through() -> None:
            write_ledger("through", job=current_job.id, asked=asked, pid=os.getpid())
            call_next()

        write_ledger("asked", job=current_job.id)
        self.limited.handle(job, through)


@jobs.register("faults.limited")
class Limited(Job):
    """Is rate limited by FAULTS_LIMIT, and raises in its first `raises` attempts."""

    backoff = 0

    def __init__(self, label: str = "", *, raises: int = 0, tries: int = 1) -> None:
        self.label = label
        self.raises = raises
        self.max_attempts = tries

    def middleware(self) -> list[Any]:
        return [RecordingRateLimited()]

    def handle(self) -> None:
        with recorded_attempt(label=self.label):
            if current_job.attempt <= self.raises:
                raise ConnectionError("no answer")


@jobs.register("faults.exclusive")
class Exclusive(Job):
    """Holds a lock until the test opens the gate for this attempt."""

    max_attempts = 3
    backoff = 0

    def __init__(self, label: str, *, limit: float = 60, drop: bool = False) -> None:
        self.label = label
        self.drop = drop
        self.timeout = limit

    def middleware(self) -> list[Any]:
        return [WithoutOverlapping("k", release_after=0.2, drop=self.drop)]

    def handle(self) -> None:
        gate = Path(current_app.instance_path) / f"{self.label}-{current_job.attempt}"
        with recorded_attempt(label=self.label):
            while not gate.exists():
                time.sleep(0.01)


@jobs.register("faults.throttled")
class Throttled(Job):
    """Always fails. Has an attempt limit, a deadline, a backoff and a circuit breaker."""

    max_attempts = 3
    retry_until = timedelta(hours=1)
    backoff = (1, 2, 4)

    def middleware(self) -> list[Any]:
        return [ThrottlesExceptions("faults", max_exceptions=10, decay=60)]

    def handle(self) -> None:
        with recorded_attempt():
            raise ConnectionError("the bank does not answer")


@jobs.task("faults.forget")
def forget_to_commit(text: str) -> None:
    db.session.add(Row(text=text))
    db.session.flush()


@jobs.task("faults.leave-open")
def leave_open() -> None:
    connection = db.session.connection(execution_options={"isolation_level": "READ UNCOMMITTED"})
    connection.execute(sa.update(Row).values(number=-1))
    write_ledger("isolation", level=connection.get_isolation_level())


@jobs.task("faults.read-and-write")
def read_and_write(text: str) -> None:
    """Record the state of the session, then insert a row."""
    known = len(db.session.identity_map)
    is_in_transaction = db.session().in_transaction()
    first = db.session.get(Row, 1)
    with recorded_attempt(
        known=known,
        in_transaction=is_in_transaction,
        level=db.session.connection().get_isolation_level(),
        number=first.number,
        texts=sorted(db.session.scalars(sa.select(Row.text))),
    ):
        db.session.add(Row(text=text))
        db.session.commit()


@jobs.register("faults.tick")
class Tick(Job):
    """Records its schedule's number and the time it was scheduled for."""

    def __init__(self, schedule: int) -> None:
        self.schedule = schedule

    def handle(self) -> None:
        tick = current_job.scheduled_for.timestamp()
        write_ledger("tick", schedule=self.schedule, tick=tick, job=current_job.id)


def declare_schedules(amount: int, *, every: float) -> None:
    """Declare `amount` schedules, each due every `every` seconds."""
    for number in range(amount):
        jobs.schedule(every=timedelta(seconds=every), job=Tick(number), name=f"faults.{number}", missed="all")


declare_schedules(int(os.environ.get("FAULTS_SCHEDULES", "0")), every=float(os.environ.get("FAULTS_EVERY", "1")))


if "FAULTS_LATER" in os.environ:  # simulates a newer release of the app

    @jobs.task("faults.later")
    def later() -> None:
        with recorded_attempt(label="later"):
            pass


def dispatch_for_later() -> None:
    """Dispatch a job with each form of `delay`, and print the expected start times as Unix timestamps."""
    due = datetime.now(UTC) + timedelta(seconds=3)
    delays = {
        "seconds": 3,
        "duration": timedelta(seconds=3),
        "in Berlin": due.astimezone(ZoneInfo("Europe/Berlin")),
        "in Lord Howe": due.astimezone(ZoneInfo("Australia/Lord_Howe")),
    }
    expected = {}
    for label, delay in delays.items():
        expected[label] = time.time() + 3 if isinstance(delay, int | timedelta) else due.timestamp()
        jobs.dispatch(Brief(label), delay=delay)
    click.echo(json.dumps(expected))


@click.argument("amount", type=int)
def produce(amount: int) -> None:
    """Dispatch AMOUNT jobs one by one, retrying until each is stored. 5 % are delayed, and 5 % fail once."""
    for number in range(amount):
        fails = int(number % 20 == 7)
        delay = 0.5 if number % 20 == 13 else None
        job_id = new_id()
        write_ledger("made", job=job_id, fails=fails)
        while True:
            try:
                jobs.dispatch(Short(fails), id=job_id, delay=delay)
                break
            except ConnectionLost:
                time.sleep(0.05)


def raise_in_teardown(_error: BaseException | None) -> None:
    """Raise during teardown after each job, so that teardown functions registered earlier are skipped."""
    if "FAULTS_TEARDOWN" in os.environ and current_job:
        raise RuntimeError("broken off")


def open_connections(app: Flask, url: str) -> None:
    """Connect to the database and Redis in the app factory, and keep the connections open."""
    import redis  # slow to import (a quarter of a worker's startup), and few tests need it

    with app.app_context():
        db.session.execute(sa.text("SELECT 1"))
    client = app.extensions["faults_redis"] = redis.Redis.from_url(url)
    client.ping()


def on_finding_opened(_sender: object, *, kind: str, subject: str | None, **_fields: object) -> None:
    """Record that the leader opened a finding."""
    write_ledger("opened", kind=kind, subject=subject)


def on_finding_closed(_sender: object, *, kind: str, subject: str | None, **_fields: object) -> None:
    """Record that the leader closed a finding."""
    write_ledger("closed", kind=kind, subject=subject)


class Raising(logging.Filter):
    """A logging filter that raises for every warning or error."""

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno >= logging.WARNING:
            raise KeyError("a bug in the logging of the app")
        return True


def create_app(folder: str | None = None, config: dict[str, Any] | None = None) -> Flask:
    """Create the app in `folder`. Subprocesses get the folder and config from the environment."""
    if "FAULTS_BROKEN" in os.environ and VARIABLE in os.environ:
        if os.environ["FAULTS_BROKEN"] == "killed":
            os.kill(os.getpid(), signal.SIGKILL)
        raise RuntimeError("no worker can have this app")
    app = Flask("faults", instance_path=folder or os.environ["FAULTS_FOLDER"])
    if "FAULTS_SLOW" in os.environ:
        who = "worker" if VARIABLE in os.environ else "command"
        Path(app.instance_path, f"{who}-is-starting").write_text(str(os.getpid()))
        time.sleep(float(os.environ["FAULTS_SLOW"]))
    app.config.update(SECRET_KEY="not a secret", SQLALCHEMY_DATABASE_URI="sqlite:///app.sqlite")
    app.config["FAULTS_LIMIT"] = (5, 2)
    app.config.update(json.loads(os.environ["FAULTS_CONFIG"]) if config is None else config)
    if "FAULTS_POOLS" in os.environ:
        app.config["JOBS_POOLS"] = Path(os.environ["FAULTS_POOLS"]).read_text()
    if "FAULTS_MAINTENANCE" in os.environ:
        app.config["JOBS_MAINTENANCE"] = Path(os.environ["FAULTS_MAINTENANCE"]).exists
    if "FAULTS_LOGGING" in os.environ:
        logging.config.dictConfig(json.loads(os.environ["FAULTS_LOGGING"]))
    db.init_app(app)
    jobs.init_app(app)
    if "FAULTS_TOUCH" in os.environ:
        open_connections(app, os.environ["FAULTS_TOUCH"])
    app.teardown_appcontext(raise_in_teardown)
    finding_opened.connect(on_finding_opened, app)
    finding_closed.connect(on_finding_closed, app)
    app.cli.command("dispatch-for-later")(dispatch_for_later)
    app.cli.command("produce")(produce)
    return app


@jobs.register("faults.one-of-a-kind")
class UniqueGated(Gated):
    """Unique by its label, with one attempt."""

    unique = True
    max_attempts = 1

    def unique_id(self) -> str:
        return self.label


@jobs.register("faults.member")
class Member(Job):
    """Succeeds, raises, times out, deletes itself or kills its worker, depending on `ends`."""

    max_attempts = 1
    timeout = 1

    def __init__(self, ends: str) -> None:
        self.ends = ends

    def handle(self) -> None:
        with recorded_attempt(ends=self.ends):
            match self.ends:
                case "raise":
                    raise ValueError("as told")
                case "late":
                    time.sleep(30)
                case "kill":
                    os.kill(os.getpid(), signal.SIGKILL)
                case "delete":
                    current_job.delete()


@jobs.register("faults.cannot-be-built")
class CannotBeBuilt(Job):
    """Is stored with a version that the workers cannot upcast."""

    version = int(os.environ.get("CANNOT_BE_BUILT", "1"))

    def __init__(self) -> None:
        self.word = "stored"

    def handle(self) -> None:
        write_ledger("never")


@jobs.upcast("faults.cannot-be-built", 1)
def failing_upcast(fields: dict[str, Any]) -> dict[str, Any]:
    raise ValueError("nothing fits")


@jobs.register("faults.callback")
class Callback(Job):
    """Records the counts of its batch."""

    def __init__(self, role: str) -> None:
        self.role = role

    def handle(self) -> None:
        assert current_job.batch is not None
        state = current_job.batch.state()
        counts = [state.total, state.pending, state.done, state.failed, state.skipped]
        write_ledger("callback", role=self.role, counts=counts)


from tests.support.faults import hard_jobs as hard_jobs  # noqa: E402  (its jobs need the definitions above)


class ReleasesUntilRepaired:
    def handle(self, job: Job, call_next: Callable[[], None]) -> None:
        if not is_repaired():
            raise ReleaseJob(0.2, "not now")
        call_next()


def is_repaired() -> bool:
    return Path(current_app.instance_path, "repaired").exists()


@jobs.register("faults.stalling" if "FAULTS_UNKNOWN" not in os.environ else "faults.renamed")
class Stalling(Job):
    """Holds up the jobs behind it in the given `way`, until the file "repaired" exists."""

    version = 1 if "FAULTS_OLD_CODE" in os.environ else 2
    backoff = 3600
    partition_stops = True

    def __init__(self, way: str = "") -> None:
        self.way = way

    def partition_key(self) -> str | None:
        return "one" if "partition" in self.way else None

    def middleware(self) -> list[Any]:
        return {
            "circuit": [ThrottlesExceptions(max_exceptions=1, decay=3600, retry_after=0.2)],
            "lock": [WithoutOverlapping(release_after=0.2)],
            "line": [WithoutOverlapping()],
            "middleware": [ReleasesUntilRepaired()],
        }.get(self.way, [])

    def handle(self) -> None:
        if self.way == "stopped partition" and not is_repaired():
            current_job.fail("rejected")
        if self.way in ("circuit", "retrying partition", "failing") and not is_repaired():
            raise ConnectionError
        if self.way == "resumed":
            current_job.step("slow", time.sleep, 0.5)
            return current_job.sleep("pause", 1)
        while self.way and not is_repaired():
            time.sleep(0.05)
        return write_ledger("end")


# Declared on request only, because workers without lease renewal refuse an app with a job that has no timeout.
if unique_run_way := os.environ.get("FAULTS_UNIQUE_SCHEDULE"):

    @jobs.schedule(every=timedelta(seconds=1))
    @jobs.task("faults.unique_run", unique=True, backoff=3600, timeout=0)
    def unique_run() -> None:
        """Fails or hangs until the file "repaired" exists."""
        while not is_repaired():
            if unique_run_way == "failing":
                raise ConnectionError
            time.sleep(0.05)
