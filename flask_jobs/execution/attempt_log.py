"""Reports attempt outcomes to the supervisor, which builds its records, statistics and job lists from them."""

from __future__ import annotations

import marshal
import threading
from collections.abc import Iterable, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from ..driver import history
from ..driver.causes import cause_of
from ..driver.envelope import Ack, Event, Fail, Settled, Settlement
from ..driver.holds import held_entries
from ..driver.notes import LONGEST_NOTE
from .executor import AttemptAndSettlement, AttemptResult

DONE, SKIPPED, FAILED, RETRIED, RELEASED = OUTCOMES = ("done", "skipped", "failed", "retried", "released")
"""The outcomes of an attempt. The first three are final. `retried` means that the job runs again after an error."""

_ERRORS = {Event.ERROR, Event.TIMED_OUT, Event.WORKER_DIED}

# The marshal format version, supported by all Python versions. marshal is safe, as both processes run as the same user.
_FORMAT = 4


class EndedAttempt(NamedTuple):
    """An attempt that the store has settled.

    `due` and `started` are timestamps on the store's clock. `due` is 0 if unknown. `seconds` is the duration. `cause`
    is set for a permanent failure. `body` is empty unless the connection keeps job arguments.
    `earlier_seconds` is the run time of the attempts that a resumed job continues. `postponed` is set if the job failed
    or was held back, and will run again: it says since when that has been happening, and when the job is due.
    `has_expired` is set if the job was skipped because of `expires`.
    """

    id: str
    name: str
    queue: str
    outcome: str
    attempt: int
    due: float
    started: float
    seconds: float
    cause: str = ""
    body: str = ""
    earlier_seconds: float = 0.0
    postponed: tuple[float, float] | None = None
    has_expired: bool = False


# Equivalent to `EndedAttempt._make`, but twice as fast.
_as_ended_attempt = partial(tuple.__new__, EndedAttempt)

_FIELD_COUNT = len(EndedAttempt._fields)
_BODY = EndedAttempt._fields.index("body")


class SendMessage(Protocol):
    """Implemented by `MessageRing.write` in a supervised worker, and by `Recorder.add` elsewhere."""

    def __call__(self, message: bytes, /) -> bool:
        """Send the message without blocking. Return False if there is no room for it."""


class AttemptLog:
    """Sends finished attempts to the supervisor, with one message per group of settlements. Thread-safe.

    Unsent attempts are counted and dropped.
    """

    def __init__(self, send: SendMessage, *, keep_fields: bool = False) -> None:
        self._send = send
        self._keep_fields = keep_fields
        self._lock = threading.Lock()
        self._lost = 0

    def add(self, ended: Iterable[AttemptAndSettlement], settled: Settled) -> None:
        """Send the attempts that the store has settled."""
        if settled.stale:
            stale = {settlement.reservation.receipt for settlement in settled.stale}
            ended = [one for one in ended if one[1].reservation.receipt not in stale]
        rows = [_row(result, settlement, self._keep_fields) for result, settlement in ended]
        if not rows:
            return
        with self._lock:
            # If the message is too large, retry without the job bodies before dropping any attempts.
            without_bodies = ((*row[:_BODY], "", *row[_BODY + 1 :]) for row in rows)
            if self._send_rows(rows) or (self._keep_fields and self._send_rows([*without_bodies])):
                self._lost = 0
            else:
                self._lost += len(rows)

    def _send_rows(self, rows: list[tuple[object, ...]]) -> bool:
        return self._send(marshal.dumps((self._lost, rows), _FORMAT))


def read_attempts(message: bytes) -> tuple[int, Sequence[EndedAttempt]]:
    """Parse a message into the number of attempts dropped for lack of space and the list of new attempts."""
    lost, rows, *_ = marshal.loads(message)
    if {*map(len, rows)} != {_FIELD_COUNT}:  # from a worker of another release
        return lost, [EndedAttempt(*row[:_FIELD_COUNT]) for row in rows]
    return lost, list(map(_as_ended_attempt, rows))


def count_done(message: bytes) -> int:
    """Return how many jobs in a message succeeded."""
    return sum(row[3] == DONE for row in marshal.loads(message)[1])


def _row(result: AttemptResult, settlement: Settlement, keep_fields: bool) -> tuple[object, ...]:
    held = settlement.reservation
    job = held.envelope
    cause = ""
    postponed = None
    has_expired = False
    match settlement:
        case Ack():
            if settlement.skipped:
                outcome = SKIPPED
                has_expired = settlement.has_expired
            else:
                outcome = DONE
        case Fail():
            outcome = FAILED
            cause = cause_of(job.name, settlement.error)
        case _:
            outcome = RETRIED if settlement.entry.event in _ERRORS else RELEASED
            entries = [*held.history, settlement.entry]
            if since := history.failing_since(entries) or next((entry.at for entry in held_entries(entries)), None):
                postponed = since, settlement.entry.until or settlement.entry.at
    return (
        job.id,
        job.name,
        job.queue,
        outcome,
        held.counters.attempts,
        held.due_since,
        result.started_at,
        result.seconds,
        cause,
        job.body if keep_fields and len(job.body) <= LONGEST_NOTE else "",
        0.0 if result.checkpoints is None else result.checkpoints.earlier_seconds,
        postponed,
        has_expired,
    )
