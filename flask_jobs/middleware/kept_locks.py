"""Acquires the keys of a lock for one attempt, and keeps an exclusive lock for a job that yields.

At a yield, each key passes from the attempt to a holder that is derived from the job's id. The next attempt finds the
key taken by that holder, and takes it back. It does not rely on the job's history, which lacks the yield if the worker
was killed before it had released the job.

A job can end without reaching its lock again, for example if it is cancelled. The next job that the lock blocks then
frees it. In a separate store the holder may belong to any connection or app, so there the lock has to expire.
"""

from __future__ import annotations

from functools import partial

from ..control import LockBackend, PauseKind, Run
from ..driver import Inspectable
from ..driver.envelope import WaitingLine
from ..driver.locks import Held, Holder, Taken
from ..driver.stored import State
from .lock_holders import find_kept_holder, holders_by_key, is_mirror, is_semaphore, kept_holder

KEPT_SECONDS = 600.0
"""How long a job that has yielded keeps its lock. This leaves time for the workers to restart during a deploy."""


class AttemptLock:
    """One attempt's use of a lock.

    `holders` has all keys of the lock, and `acquired` those that this object holds. `was_kept` means that it has taken
    a key back after a yield. `holder_line` is set if the lock is kept by another job, which waits in that line.
    """

    def __init__(self, run: Run, backend: LockBackend, key: str, *, limit: int, seconds: float) -> None:
        reservation = run.reservation
        self._run = run
        self._store = backend.store
        self._shares_connection = backend.shares_connection
        self._key = key
        self._limit = limit
        self._seconds = seconds
        self._job_id = reservation.envelope.id
        holder = Holder(self._job_id, reservation.receipt, reservation if backend.shares_connection else None)
        self.holders = holders_by_key(key, holder, limit)
        self.acquired: dict[str, Holder] = {}
        self.was_kept = False
        self.holder_line: WaitingLine | None = None

    def acquire(self) -> tuple[str, Taken] | None:
        """Acquire the keys until the attempt ends. Return the key that blocks the job, if any."""
        for key, holder in self.holders.items():
            if (self._store, key) in self._run.held_locks:  # by an outer middleware with the same key
                continue
            result = self._acquire_key(key)
            if isinstance(result, Taken):
                result = self._acquire_if_kept(key, result)
            if not isinstance(result, Taken):
                self.acquired[key] = holder
                self._run.held_locks.append((self._store, key))
            elif not (is_mirror(holder.id) and is_semaphore(result.holder)):  # a semaphore is a separate lock
                return key, result
        return None

    def extend(self) -> bool:
        """Extend the acquired keys. Return False if one was lost."""
        return all(self._store.extend(key, holder, seconds=self._seconds) for key, holder in self.acquired.items())

    def _acquire_key(self, key: str) -> Held | Taken:
        result = self._store.acquire(key, self.holders[key], places=self._limit, seconds=self._seconds)
        if not isinstance(result, Taken):
            self._run.cleanups.append(partial(self._keep_or_release, key))
        return result

    def _acquire_if_kept(self, key: str, taken: Taken) -> Held | Taken:
        """Acquire a key that is kept by this job, or by a job that has ended."""
        kept = find_kept_holder(key, taken, shares_connection=self._shares_connection)
        if kept is None:
            return taken
        if kept.job_id == self._job_id:
            return self._take_back(key, kept, taken.until)
        if not self._shares_connection or not isinstance(self._run.driver, Inspectable):
            return taken
        if (job := self._run.driver.find_in_store(kept.job_id)) is None:
            self._store.release(key, kept)
            return self._acquire_key(key)
        self.holder_line = job.envelope.line if job.state is State.WAITING else None
        return taken

    def _take_back(self, key: str, kept: Holder, until: float) -> Held | Taken:
        # Registered first, so that the job keeps the key if the store's reply is lost.
        self._run.cleanups.append(partial(self._keep_or_release, key, until))
        if not self._store.hand_over(key, kept, self.holders[key], seconds=self._seconds):
            self._run.cleanups.pop()
            return self._acquire_key(key)
        self.was_kept = True
        return Held()

    def _keep_or_release(self, key: str, kept_until: float | None = None) -> None:
        if self._limit == 1 and (seconds := self._seconds_to_keep(kept_until)) > 0:
            job = kept_holder(self._job_id, shares_connection=self._shares_connection)
            kept = holders_by_key(self._key, job, 1)[key]
            self._run.undo.append(partial(self._store.release, key, kept))  # the job may yet be stopped or failed
            if self._store.hand_over(key, self.holders[key], kept, seconds=seconds):
                return
        self._store.release(key, self.holders[key])

    def _seconds_to_keep(self, kept_until: float | None) -> float:
        if self._run.pause is PauseKind.YIELD:
            return KEPT_SECONDS
        if kept_until is None or self._run.has_started:
            return 0.0
        # The job has not resumed after all. Its deadline stands, or two jobs could keep each other's locks forever.
        return min(KEPT_SECONDS, kept_until - self._run.store_time())
