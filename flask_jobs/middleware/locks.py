"""Limits how many jobs run at the same time."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any, Self

from .._internal.redaction import redact
from ..control import LockBackend, Run
from ..driver.locks import Holder, Taken
from ..driver.validation import count
from ..driver.validation import seconds as as_seconds
from ..errors import InvalidArgument
from ..job import Duration
from ..registry.limits import MAX_AMOUNT
from .base import ReleasingMiddleware, current_run, key_text, utc_text

# The fallback delay, in seconds, for when `release_after` is None but the job must not be dropped.
_RELEASE_AFTER = 5


class ConcurrencyLimit(ReleasingMiddleware):
    """Allows at most `limit` jobs with this key to run concurrently.

    Additional jobs are released for `release_after` seconds. With `release_after=None` or `drop` they finish without an
    error instead. Keys are scoped to the job name unless `shared` is set. The lock is freed when the job's reservation
    ends. If the lock is stored on a different connection, the worker extends it while the job runs, and it expires
    within `expire_after` seconds if the worker is killed.
    """

    kind = "concurrency"

    def __init__(
        self,
        key: object,
        limit: int,
        *,
        release_after: Duration | None = 5,
        shared: bool = False,
        expire_after: Duration | None = None,
        drop: bool = False,
        spend_attempt: bool | None = None,
        store: str | None = None,
    ) -> None:
        super().__init__(
            release_after=release_after,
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

    def lock_key(self, name: str) -> str:
        """Return the key under which the lock for jobs of this name is stored."""
        return f"{self.kind}/{self._key}" if self._is_shared else f"{self.kind}/{name}/{self._key}"

    def handle(self, job: Any, call_next: Callable[[], None]) -> None:
        """Acquire a lock, reload the job's model instances and run it. If no lock is free, release or drop the job."""
        run = current_run()
        backend = run.services.lock_backend(self._store)
        key = self.lock_key(run.services.name_of(job))
        holder = _holder(run, backend)
        lock_seconds = backend.lock_seconds if self._expire_after is None else self._expire_after
        result = backend.store.acquire(key, holder, places=self._limit, seconds=lock_seconds)
        if isinstance(result, Taken):
            self._release_or_drop(_RELEASE_AFTER, self._reason(result))
        run.cleanups.append(lambda: backend.store.release(key, holder))
        if not backend.shares_connection:
            run.cleanups.append(_keep_extending(run, backend, key, holder, lock_seconds))
        run.reload_rows()  # the previous lock holder may have changed the job's model instances
        call_next()

    def _reason(self, taken: Taken) -> str:
        held = f"held by job {taken.job_id} until it ends, or until {utc_text(taken.until)} if its worker dies"
        if self._limit == 1:
            return f"the key {self._key!r} is {held}"
        return f"all {self._limit} slots of the key {self._key!r} are in use; one is {held}"


class WithoutOverlapping(ConcurrencyLimit):
    """Allows only one job with this key to run at a time. Additional jobs are released for `release_after` seconds.

    The other options are the same as for `ConcurrencyLimit`. Without a key, one job of each name runs at a time.
    """

    kind = "overlap"

    def __init__(
        self,
        key: object = "all",
        *,
        release_after: Duration | None = 5,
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


def _holder(run: Run, backend: LockBackend) -> Holder:
    reservation = run.reservation
    owner = reservation if backend.shares_connection else None
    return Holder(reservation.envelope.id, reservation.receipt, owner)


def _keep_extending(run: Run, backend: LockBackend, key: str, holder: Holder, seconds: float) -> Callable[[], None]:
    """Extend the lock until the returned function is called."""
    what = f"The lock {redact(key)!r} of job {holder.job_id}"
    return run.services.keep_extending(
        what, lambda: backend.store.extend(key, holder, seconds=seconds), seconds=seconds
    )


def _positive_seconds(seconds: Duration) -> float:
    checked = as_seconds(seconds, what="expire_after")
    if checked <= 0:
        raise InvalidArgument("expire_after must be more than 0 seconds: it is the lifetime of the lock.")
    return checked
