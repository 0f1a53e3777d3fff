"""Limits how many jobs run at the same time."""

from __future__ import annotations

import copy
import hashlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Self

from .._internal.redaction import redact
from ..config import Config
from ..control import PauseKind, Run, current_job
from ..driver import history
from ..driver.envelope import LINE_NUMBERS, MAX_LINE_LIMIT, Envelope, WaitingLine
from ..driver.holds import lock_reason
from ..driver.locks import Holder, Store, Taken
from ..driver.validation import count
from ..driver.validation import seconds as as_seconds
from ..errors import InvalidArgument
from ..job import Duration, Middleware
from ..registry.limits import MAX_AMOUNT
from ..registry.options import shown_key
from ..serializer.metadata import options_of
from .base import ReleasingMiddleware, key_text
from .kept_locks import KEPT_SECONDS, AttemptLock
from .lock_holders import CONCURRENCY, OVERLAP


class _Default(int):
    """A default value that can be distinguished from the same number passed explicitly."""


# How often a blocked job tries again if it cannot wait in line, in seconds.
_RELEASE_AFTER = _Default(5)

NEXT = "next"
"""The key prefix and the receipt of a marker lock, with which a blocked head asks to be woken when a slot is free."""

_MARKER_SECONDS = 3_600

_LOST = (
    "It did not keep its lock while it was paused, so another job may have run between its steps. A "
    "yield keeps a lock for up to {minutes:g} minutes. To exclude other jobs until this one ends, use partition_key."
)
_FREED = (
    "It frees its lock while it waits, with its work half done. To exclude other jobs until this one "
    "ends, use partition_key or unique. If they may run meanwhile, add .free_during_waits() to the lock."
)


class ConcurrencyLimit(ReleasingMiddleware):
    """Allows at most `limit` jobs with this key to run concurrently.

    Additional jobs wait in line until a slot is free. If `release_after` is given, they try again at that interval
    instead, and with `release_after=None` or `drop` they finish without an error.

    Keys are scoped to the job name unless `shared` is set. The lock is freed when the job's reservation ends. If the
    lock is stored on a different connection, the worker extends it while the job runs, and it expires within
    `expire_after` seconds if the worker is killed.

    With a limit of 1, a job that yields keeps the lock until it resumes, for up to ten minutes. A wait frees the lock.
    """

    kind = CONCURRENCY
    _is_free_during_waits = False

    def __init__(
        self,
        key: object,
        limit: int,
        *,
        release_after: Duration | None = _RELEASE_AFTER,
        shared: bool = False,
        expire_after: Duration | None = None,
        drop: bool = False,
        spend_attempt: bool | None = None,
        store: str | None = None,
    ) -> None:
        super().__init__(
            release_after=None if release_after is _RELEASE_AFTER else release_after,
            drop=drop or release_after is None,
            spend_attempt=spend_attempt,
            store=store,
        )
        self._key = key_text(key, what=type(self).__name__)
        self._is_shared = shared
        self._limit = count(limit, what="limit")
        self._expire_after: float | None = None
        if not 0 < self._limit <= MAX_AMOUNT:
            raise InvalidArgument(f"limit must be from 1 to {MAX_AMOUNT}.")
        if expire_after is not None:
            self._expire_after = _positive_seconds(expire_after)

    def shared(self) -> Self:
        """Share the key across job classes instead of scoping it to the job name."""
        changed = copy.copy(self)
        changed._is_shared = True
        return changed

    def expire_after(self, seconds: Duration) -> Self:
        """Set how soon a killed worker's lock expires. Applies only to stores other than the job's own connection."""
        changed = copy.copy(self)
        changed._expire_after = _positive_seconds(seconds)
        return changed

    def free_during_waits(self) -> Self:
        """Confirm that other jobs may take the lock while this job sleeps or waits, so that it logs no warning."""
        changed = copy.copy(self)
        changed._is_free_during_waits = True
        return changed

    def lock_key(self, name: str) -> str:
        """Return the key under which the lock for jobs of this name is stored."""
        return f"{self.kind}/{self._key}" if self._is_shared else f"{self.kind}/{name}/{self._key}"

    def handle(self, job: Any, call_next: Callable[[], None]) -> None:
        """Acquire a lock, reload the job's model instances and run it. If no lock is free, release or drop the job."""
        run = current_job.run
        backend = run.services.lock_backend(self._store)
        name, envelope = run.services.name_of(job), run.reservation.envelope
        key = self.lock_key(name)
        lock_seconds = backend.lock_seconds if self._expire_after is None else self._expire_after
        lock = AttemptLock(run, backend, key, limit=self._limit, seconds=lock_seconds)
        blocked = lock.acquire()
        if (lock.acquired or blocked) and not lock.was_kept and self._should_have_kept(run):
            run.warn("lock-lost", _LOST.format(minutes=KEPT_SECONDS / 60))
        may_wait = backend.shares_connection and (blocked is not None or envelope.line is not None)
        line = _line_of(self, name, envelope) if may_wait else None
        is_head = line is not None and envelope.line is not None and line.number == envelope.line.number
        if blocked is not None:
            taken_key, taken = blocked
            if is_head:
                _ask_for_next_slot(envelope.id, backend.store, f"{NEXT}/{taken_key}")
            if line is not None and lock.holder_line is not None and line.number == lock.holder_line.number:
                line = None  # as a head, this job would wait for a holder that waits behind it
            self._release_or_drop(_RELEASE_AFTER, lock_reason(self._key, self._limit, taken), line)
        if is_head:
            run.line_limit = self._limit
            # Cleanups run in reverse order, so this one runs when the attempt's locks are free.
            markers = [f"{NEXT}/{each}" for each in lock.holders]
            run.cleanups.insert(0, partial(_wake_next, run, backend.store, markers))
        if lock.acquired and not backend.shares_connection:
            what = f"The lock {redact(key)!r} of job {envelope.id}"
            run.cleanups.append(run.services.keep_extending(what, lock.extend, seconds=lock_seconds))
        run.reload_rows()  # the previous lock holder may have changed the job's model instances
        try:
            call_next()
        finally:
            if run.pause is PauseKind.WAIT and self._limit == 1 and not self._is_free_during_waits:
                run.warn("lock-freed", _FREED)

    def _should_have_kept(self, run: Run) -> bool:
        """Whether the lock is exclusive and the job resumes after a yield."""
        entries = run.reservation.history
        if self._limit > 1 or not entries:
            return False
        if history.has_paused(entries):
            return run.has_yielded()
        # A full history no longer tells a yield from a wait, so leave out the jobs for which a wait is harmless.
        if len(entries) < history.ENTRIES or self._is_free_during_waits or run.has_only():
            return False
        return run.has_checkpoint(surely=True) and run.has_yielded()


class WithoutOverlapping(ConcurrencyLimit):
    """Allows only one job with this key to run at a time. Additional jobs wait in line.

    The other options are the same as for `ConcurrencyLimit`. Without a key, one job of each name runs at a time.
    It also excludes jobs that have a `ConcurrencyLimit` of 1 with the same key.
    """

    kind = OVERLAP

    def __init__(
        self,
        key: object = "all",
        *,
        release_after: Duration | None = _RELEASE_AFTER,
        shared: bool = False,
        expire_after: Duration | None = None,
        drop: bool = False,
        spend_attempt: bool | None = None,
        store: str | None = None,
    ) -> None:
        super().__init__(
            key,
            1,
            release_after=release_after,
            shared=shared,
            expire_after=expire_after,
            drop=drop,
            spend_attempt=spend_attempt,
            store=store,
        )


def line_at_dispatch(
    layers: Sequence[Middleware], envelope: Envelope, connection: str, config: Config, redact: Callable[[str], str]
) -> WaitingLine | None:
    """Return the line that a job with this middleware joins when it is dispatched, or None.

    A `WithoutOverlapping` key is usually free, so such a job avoids the cost of a line until it is blocked.
    """
    for layer in layers:
        if isinstance(layer, ConcurrencyLimit) and not isinstance(layer, WithoutOverlapping) and _has_static_key(layer):
            spends = config.releases_spend if layer._spend_attempt is None else layer._spend_attempt
            if not spends and (layer._store or config.store or connection) == connection:
                return _line_of(layer, envelope.name, envelope, redact)
    return None


def _has_static_key(limit: ConcurrencyLimit) -> bool:
    """Whether the lock is known without a worker. A subclass's own code may need one, or choose another key there."""
    subclass = type(limit)
    inherits_methods = subclass.lock_key is ConcurrencyLimit.lock_key and subclass.handle is ConcurrencyLimit.handle
    return inherits_methods and isinstance(subclass.kind, str)


def _line_of(
    limit: ConcurrencyLimit, name: str, envelope: Envelope, redact: Callable[[str], str] = redact
) -> WaitingLine | None:
    """Return the job's line, or None if the options require polling or dropping. `front` jobs have their own line."""
    if limit._release_after is not None or limit._drops or limit._limit > MAX_LINE_LIMIT:
        return None
    key, queue = limit.lock_key(name), envelope.queue
    front = "\0front" if options_of(envelope).get("front") else ""
    digest = hashlib.sha256(f"{queue}\0{key}{front}".encode("utf-8", "surrogatepass")).digest()
    return WaitingLine(queue, LINE_NUMBERS[int.from_bytes(digest) % (1 << 41)], shown_key(redact(key)), limit._limit)


def _ask_for_next_slot(job_id: str, store: Store, marker: str) -> None:
    """Leave the job's id in a marker lock. A counter announces the marker, because reading a counter is cheaper."""
    store.acquire(marker, Holder(job_id, NEXT), seconds=_MARKER_SECONDS)
    store.tally(marker, seconds=_MARKER_SECONDS)


def _wake_next(run: Run, store: Store, markers: Sequence[str]) -> None:
    """Wake the heads that have asked for the next free slot. Otherwise, a busy line would starve other lines."""
    for marker, requests in store.counts(markers).items():
        if not requests or not store.clear(marker):
            continue
        # A failed attempt to acquire a lock reports its holder.
        asked = store.acquire(marker, Holder(run.reservation.envelope.id, f"read-{NEXT}"), seconds=0.001)
        if isinstance(asked, Taken) and store.release(marker, Holder(asked.job_id, NEXT)):
            run.promote(asked.job_id)


def _positive_seconds(seconds: Duration) -> float:
    checked = as_seconds(seconds, what="expire_after")
    if checked <= 0:
        raise InvalidArgument("expire_after must be more than 0 seconds: it is the lifetime of the lock.")
    return checked
