"""What the worker and the app provide to an attempt."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from ..control import MiddlewareServices, Steps
from ..driver import Driver
from ..driver.envelope import Envelope, Reservation
from ..job import Middleware
from ..registry.options import RecordOptions, WorkerDefaults
from ..scoreboard.writer import NullWriter
from .outcome import Outcome, Skipped
from .skipping import Resumer

if TYPE_CHECKING:
    from ..dispatch.results import Batch
    from ..sessions.write_tracker import WriteTracker
    from .pipeline import JobRun


class Timer(Protocol):
    """Calls a function with a time limit. `JobTimeout` and `JobInterrupted` are only raised inside that function."""

    def __call__(self, limit: float, body: Callable[[], None], *, grace: float = 0) -> None:
        """Call `body` and interrupt it after `limit` plus `grace` seconds. A `limit` of 0 means no limit."""


def untimed(limit: float, body: Callable[[], None], *, grace: float = 0) -> None:
    """Call `body` without enforcing a time limit."""
    body()


def never() -> bool:
    """Return False. The default for `is_stopping`."""
    return False


class AttemptRecord(Steps, Protocol):
    """The checkpoints and the result of an attempt. Implemented by `records.checkpoints.Checkpoints`."""

    steps_run: list[str]
    can_dry_run: bool

    @property
    def only(self) -> str | None: ...
    @property
    def is_half_done(self) -> bool: ...
    @property
    def earlier_seconds(self) -> float: ...
    @property
    def has_result(self) -> bool: ...
    def start(self) -> Outcome | None: ...
    def call_body(self, body: Callable[[], object]) -> object: ...
    def reject_running_step(self) -> None: ...
    def body_returned(self, value: object) -> None: ...
    def body_raised(self, error: BaseException) -> None: ...
    def warn(self, kind: str, message: str) -> None: ...
    def conclude(self, outcome: Outcome) -> Outcome: ...
    def has_finished_despite(self, outcome: Outcome) -> bool: ...
    def result(self) -> object: ...


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class WorkerRuntime:
    """The resources that a worker provides to each attempt. `driver` stores the job, batch, unique key and record."""

    driver: Driver
    defaults: WorkerDefaults
    timer: Timer
    is_stopping: Callable[[], bool]
    scoreboard: NullWriter
    can_retry: bool = True


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class AppRuntime:
    """The resources that the app provides to each attempt.

    `middleware` wraps every job, and gets its limiters and stores from `services`. `record_options` looks up
    `keep_result` and `atomic` for a job, and `new_checkpoints` opens the record of an attempt. `remember_skip` stores
    why a job was skipped. `read_stored_meta` returns the metadata of a job whose attempt has ended.
    """

    middleware: Sequence[Middleware]
    services: MiddlewareServices
    find_batch: Callable[[str | None], Batch | None]
    reload_rows: Callable[[Envelope], None]
    track_writes: Callable[[], WriteTracker | None]
    record_options: Callable[[Envelope], RecordOptions | None]
    new_checkpoints: Callable[[JobRun], AttemptRecord]
    resumption: Resumer
    remember_skip: Callable[[JobRun, Skipped], None]
    read_stored_meta: Callable[[Driver, Reservation], Mapping[str, Any]]
