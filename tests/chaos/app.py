"""The app under test. Its jobs record their events in the ledger."""

from __future__ import annotations

import json
import logging
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import sqlalchemy as sa
from blinker import NamedSignal
from flask import Flask, current_app, has_app_context
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import (
    ConcurrencyLimit,
    ConnectionLost,
    Job,
    Jobs,
    Limit,
    MalformedEnvelope,
    RateLimited,
    WithoutOverlapping,
    current_job,
    job_processed,
    job_processing,
    job_released,
    lease_expired,
    settlement_lost,
    worker_started,
)
from tests.chaos.ledger import Ledger

jobs = Jobs()
db = SQLAlchemy()

PAGES = 3

SLOTS = {"capped": 2, "serial": 1}
"""How many jobs with the same key may run concurrently, for each kind of job that waits in line."""

WAITS_QUEUE = "waits"
"""The queue of the jobs that sleep and wait. Workers of a release without waits do not serve it."""

NAP = 0.3
"""How many seconds these jobs sleep. Their condition is met as many seconds after that."""

GUARDS = ("none", "capped", "serial", "unique", "ordered")
"""What keeps them apart from others with the same key, named after the kind of job that does the same."""

# No primary key, so that only the library prevents duplicates.
written_pages = db.Table("chaos_pages", sa.Column("label", sa.String(40)), sa.Column("page", sa.Integer))


def ledger() -> Ledger:
    """Return the current app's ledger."""
    found: Ledger = current_app.extensions["chaos"]
    return found


class Labelled(Job):
    """Sleeps for `seconds`. Its unique label identifies it in the ledger, even after a rerun."""

    # More attempts than any job loses to killed workers, so that only poison jobs fail.
    max_attempts = 50
    backoff = 0

    def __init__(self, label: str, seconds: float = 0.0) -> None:
        self.label = label
        self.seconds = seconds

    def handle(self) -> None:
        identity = {"label": self.label, "id": current_job.id, "attempt": current_job.attempt}
        ledger().record_event("begin", **identity)
        fields = self.work() or {}
        ledger().record_event("end", **identity, **fields)

    def work(self) -> dict[str, Any] | None:
        """Do the job's work, and optionally return extra fields for its "end" line."""
        time.sleep(self.seconds)
        return None

    def display_name(self) -> str:
        return self.label

    def failed(self, error: BaseException) -> None:
        ledger().record_event("hook", label=self.label, error=type(error).__name__)


@jobs.register("chaos.plain")
class Plain(Labelled):
    """An ordinary job, also used with a delay, in chains and in batches."""


@jobs.register("chaos.unique")
class Unique(Labelled):
    """Only one job per key exists at a time, from its push until it finishes."""

    unique = True

    def __init__(self, label: str, key: str) -> None:
        super().__init__(label, 0.003)
        self.key = key

    def unique_id(self) -> str:
        return self.key


class RecordAdmission:
    """The innermost middleware. Records that the others, which can be slow, have let the job through."""

    def handle(self, job: Labelled, call_next: Callable[[], None]) -> None:
        ledger().record_event("admitted", label=job.label, attempt=current_job.attempt)
        call_next()


@jobs.limiter("chaos")
def limit(_job: Job) -> Limit:
    return Limit.every(1, 60)


@jobs.register("chaos.limited")
class Limited(Labelled):
    def middleware(self) -> list[Any]:
        return [RateLimited("chaos"), RecordAdmission()]


@jobs.register("chaos.exclusive")
class Exclusive(Labelled):
    """Only one job per key runs at a time."""

    def __init__(self, label: str, key: str) -> None:
        super().__init__(label, 0.01)
        self.key = key

    def middleware(self) -> list[Any]:
        return [WithoutOverlapping(self.key, release_after=0.1), RecordAdmission()]


@jobs.register("chaos.capped")
class Capped(Labelled):
    """Joins the line of its key at dispatch, or when it is blocked after a delay."""

    def __init__(self, label: str, key: str) -> None:
        super().__init__(label, 0.05)
        self.key = key

    def middleware(self) -> list[Any]:
        return [ConcurrencyLimit(self.key, SLOTS["capped"]), RecordAdmission()]

    def work(self) -> dict[str, Any]:
        super().work()
        envelope = current_job.run.reservation.envelope
        is_old = not hasattr(envelope, "line")  # 0.2.0 reads a line as a partition
        return {"is_old": is_old, "was_in_line": (envelope.partition if is_old else envelope.line) is not None}


@jobs.register("chaos.serial")
class Serial(Capped):
    """Joins the line of its key only when it is blocked."""

    def middleware(self) -> list[Any]:
        return [WithoutOverlapping(self.key), RecordAdmission()]


@jobs.register("chaos.ordered")
class Ordered(Labelled):
    """Only one job per partition runs at a time, and the others wait for it."""

    def __init__(self, label: str, key: str) -> None:
        super().__init__(label, 0.003)
        self.key = key

    def partition_key(self) -> str:
        return self.key


@jobs.register("chaos.rejected")
class Rejected(Ordered):
    """Fails and stops its partition until an operator retries it."""

    partition_stops = True

    def handle(self) -> None:
        if current_job.run.reservation.envelope.retried_from is None:
            current_job.fail(RuntimeError("rejected"))
        super().handle()


@jobs.register("chaos.resumable")
class Resumable(Labelled):
    """Works through its pages with a cursor."""

    def work(self) -> None:
        opened_at = time.monotonic()
        cursor = current_job.cursor("pages", start=0)
        for page in range(cursor.value, PAGES):
            time.sleep(self.seconds)
            self.write(page, opened_at)
            cursor.commit(page + 1)
            ledger().record_event("checkpoint", label=self.label, page=page)

    def write(self, page: int, opened_at: float) -> None:
        ledger().record_event("page", label=self.label, page=page, opened_at=opened_at)


@jobs.register("chaos.atomic")
class Atomic(Resumable):
    """Inserts a row for each page, and one more with its final commit."""

    atomic = True

    def work(self) -> None:
        super().work()
        self.write(PAGES)

    def write(self, page: int, opened_at: float = 0.0) -> None:
        db.session.execute(written_pages.insert().values(label=self.label, page=page))


class Refused(Exception):
    """The error of a step, which its job catches."""


class Waiting(Resumable):
    """Writes each page in a step. Sleeps after the first, and waits for a condition after the second.

    It also catches the errors of two steps: one has a fallback, and the other is retried after a sleep.
    """

    queue = WAITS_QUEUE

    def __init__(self, label: str, key: str, patience: float) -> None:
        super().__init__(label, 0.01)
        self.key = key
        self.patience = patience

    def work(self) -> None:
        opened_at = time.monotonic()
        try:
            self._step(0, opened_at)
            self._fall_back(opened_at)
            self._record("sleeping")
            current_job.wait("nap", NAP)
            self._record("woke")
            ready_at = self._step(1, opened_at) + NAP
            self._record("checking")
            is_met = current_job.wait_until(
                "ready", lambda: time.monotonic() >= ready_at, timeout=self.patience, every=NAP / 2
            )
            self._record("waited", is_met=bool(is_met))
            self._back_off(until=self._step(2, opened_at) + NAP / 2)
            self.write(PAGES, opened_at)
        finally:
            self._record("exit")

    def _fall_back(self, opened_at: float) -> None:
        def primary() -> None:
            self._record("primary", opened_at=opened_at)
            raise Refused

        def fallback() -> None:
            self._record("fallback")
            time.sleep(self.seconds)

        try:
            current_job.step("primary", primary)
        except Refused:
            current_job.step("fallback", fallback)

    def _back_off(self, *, until: float) -> None:
        def call() -> None:
            if time.monotonic() < until:
                self._record("refused")
                raise Refused
            self._record("accepted")

        while True:
            try:
                return current_job.step("call", call)
            except Refused:
                current_job.wait("back off", NAP)

    def _step(self, page: int, opened_at: float) -> float:
        """Write the page unless an earlier attempt has, and return when it was written."""

        def write() -> float:
            time.sleep(self.seconds)
            self.write(page, opened_at)
            return time.monotonic()

        written_at = current_job.step(f"page {page}", write)
        self._record("checkpoint", page=page)
        return written_at

    def _record(self, event: str, **fields: Any) -> None:
        ledger().record_event(event, label=self.label, **fields)


def _register_waiting(guard: str, *, is_atomic: bool) -> type[Waiting]:
    options: dict[str, Any] = {
        "none": {},
        "capped": {"middleware": Capped.middleware},
        "serial": {"middleware": lambda job: [WithoutOverlapping(job.key).free_during_waits(), RecordAdmission()]},
        "unique": {"unique": True, "unique_id": Unique.unique_id},
        "ordered": {"partition_key": Ordered.partition_key},
    }[guard]
    if is_atomic:
        options |= {"atomic": True, "write": Atomic.write}
    name = waiting_name(guard, is_atomic=is_atomic)
    return jobs.register(name)(type(name.title().replace(".", ""), (Waiting,), options))


def waiting_name(guard: str, *, is_atomic: bool) -> str:
    """Return the registered name of the waiting job with this guard."""
    return f"chaos.waiting.{guard}{'.atomic' if is_atomic else ''}"


WAITING = {
    (guard, is_atomic): _register_waiting(guard, is_atomic=is_atomic) for guard in GUARDS for is_atomic in (False, True)
}


@jobs.register("chaos.poison")
class Poison(Labelled):
    """Kills its worker process."""

    def __init__(self, label: str, attempts: int) -> None:
        super().__init__(label)
        self.max_attempts = attempts

    def work(self) -> None:
        ledger().record_event("fault", kind="poison", pids=[os.getpid()])
        os.kill(os.getpid(), signal.SIGKILL)


@jobs.register("chaos.callback")
class Callback(Labelled):
    """Records the counts of its batch."""

    def work(self) -> dict[str, Any]:
        assert current_job.batch is not None
        state = current_job.batch.state()
        names = ("total", "pending", "done", "failed", "skipped")
        return {"counts": {name: getattr(state, name) for name in names}}


def record_replay_warning(record: logging.LogRecord) -> bool:
    """A logging filter that copies the warnings about a job's record to the ledger."""
    if record.levelno == logging.WARNING and has_app_context() and "chaos" in current_app.extensions:
        ledger().record_event("warned", message=record.getMessage())
    return True


def on_worker_started(app: Flask, **_: Any) -> None:
    app.extensions["chaos"].record_event("worker", is_old=not hasattr(Jobs, "find_jobs"))


def on_job_processing(app: Flask, *, job: Any, job_id: str, attempt: int, **_: Any) -> None:
    app.extensions["chaos"].record_event("taken", label=job.label, id=job_id, attempt=attempt)


def on_job_processed(app: Flask, *, job_id: str, reason: str | None, **_: Any) -> None:
    if reason is not None:
        app.extensions["chaos"].record_event("skipped", id=job_id)


def on_lease_expired(app: Flask, *, job_id: str, charged: bool, **_: Any) -> None:
    app.extensions["chaos"].record_event("reclaimed", id=job_id, charged=charged)


def on_job_released(app: Flask, *, job_id: str, attempt: int, error: BaseException | None, **_: Any) -> None:
    if isinstance(error, ConnectionLost):
        app.extensions["chaos"].record_event("broken", id=job_id, attempt=attempt)
    elif isinstance(error, MalformedEnvelope):
        app.extensions["chaos"].record_event("unverified", id=job_id)


def on_settlement_lost(app: Flask, *, job_id: str, reason: str, **_: Any) -> None:
    app.extensions["chaos"].record_event("settlement-lost", id=job_id, reason=reason)


RECEIVERS: list[tuple[NamedSignal, Callable[..., None]]] = [
    (worker_started, on_worker_started),
    (job_processing, on_job_processing),
    (job_processed, on_job_processed),
    (lease_expired, on_lease_expired),
    (job_released, on_job_released),
    (settlement_lost, on_settlement_lost),
]


def create_app(folder: str | None = None, connection: dict[str, Any] | None = None, *, rotated: bool = False) -> Flask:
    """Create the app in the given folder. Workers read the arguments from the environment."""
    path = Path(folder or os.environ["CHAOS_FOLDER"])
    app = Flask("chaos", instance_path=str(path))
    settings = dict(connection or json.loads(os.environ["CHAOS_CONNECTION"]))
    if settings.pop("uses_app_engine", False):
        app.config["SQLALCHEMY_DATABASE_URI"] = settings.pop("url")
        app.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"pool_pre_ping": True}
        db.init_app(app)
    app.config.update(
        SECRET_KEY="not a secret",
        JOBS_DEFAULT="chaos",
        JOBS_CONNECTIONS={"chaos": settings},
    )
    if rotated or (path / "rotated").exists():
        app.config.update(SECRET_KEY="a new one", SECRET_KEY_FALLBACKS=[app.secret_key])
    app.extensions["chaos"] = Ledger(path / "ledger")
    jobs.init_app(app)
    logging.getLogger("flask_jobs.records.writer").addFilter(record_replay_warning)
    for event_signal, receiver in RECEIVERS:
        event_signal.connect(receiver, app)
    return app
