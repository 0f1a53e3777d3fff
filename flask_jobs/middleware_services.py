"""Provides middleware with the app's limiters, and with stores for locks and limits."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from . import clock
from ._internal import log
from ._internal.app_warnings import warn
from ._internal.threads import start_with_signals_blocked
from .config import MEMORY
from .driver import KeepsLocks, Transactional
from .driver.locks import Store
from .drivers.memory.lock_backend import MemoryLockBackend
from .errors import ConfigurationError, ConnectionLost, StoreRefused
from .job import Job
from .registry.limits import Limit, LockBackend
from .resources import AppResources
from .sessions.transactions import holds_write_lock

logger = logging.getLogger("flask_jobs.middleware.services")


class MiddlewareServices:
    """The limiters, lock backends and job names available to the middleware of one connection.

    `local` is shared by all connections of the app. In a test, `test_backend` returns a substitute for the named store.
    """

    def __init__(
        self,
        resources: AppResources,
        connection: str,
        *,
        local: LocalServices,
        test_backend: Callable[[str], Store] | None,
    ) -> None:
        self.global_middleware = resources.config.middleware
        self.releases_spend_attempts = resources.config.releases_spend
        self.timezone = resources.config.timezone
        self._resources = resources
        self._connection = connection
        self._local = local
        self._test_backend = test_backend
        self.is_test = test_backend is not None

    def lock_backend(self, name: str | None) -> LockBackend:
        """Return the named store (a connection, or "memory"), or the JOBS_STORE default if `name` is None."""
        lock_seconds = self._resources.connections.settings(self._connection).retry_after
        store = self._resources.config.store if name is None else name
        connection = self._connection if store is None else store
        if store is not None and store != MEMORY:
            self._resources.connections.settings(store)  # rejects an unknown name, even in a test
        if self._test_backend is not None:
            found = self._test_backend(connection)
            return LockBackend(found, lock_seconds, shares_connection=found is self._test_backend(self._connection))
        if store == MEMORY:
            return LockBackend(self._local.named_backend(), lock_seconds, shares_connection=False)
        driver = self._resources.connections.driver(connection)
        if isinstance(driver, KeepsLocks):
            return LockBackend(driver.store, lock_seconds, shares_connection=connection == self._connection)
        if driver.runs_inline and connection == self._connection:
            return LockBackend(self._local.store, lock_seconds, shares_connection=False)
        raise ConfigurationError(
            f"The connection {connection!r} cannot store locks and limits ({type(driver).__name__}). Set JOBS_STORE, "
            f"or store= of the middleware, to a connection on a database or on Redis, or to {MEMORY!r} for a single "
            "process."
        )

    def write_lock_check(self, name: str | None) -> Callable[[], None]:
        """Return a function that raises, in any thread, while the job's transaction locks the named SQLite store."""
        connection = name or self._resources.config.store or self._connection
        driver = None if self.is_test or connection == MEMORY else self._resources.connections.driver(connection)
        if not isinstance(driver, Transactional) or not driver.has_one_writer:
            return lambda: None
        session = self._resources.sessions.current() if self._resources.sessions.engines() else None

        def check() -> None:
            if session is not None and holds_write_lock(session, driver.shares):
                raise StoreRefused(
                    "The rate limit is kept in the app's SQLite file, and the job's transaction holds its write lock. "
                    "Commit before the call, or set JOBS_STORE to another connection."
                )

        return check

    def limits(self, limiter: str, job: object) -> Sequence[Limit]:
        """Return the rate limits that the named limiter applies to the job."""
        return self._resources.registry.limits_of(limiter, job)

    def name_of(self, job: object) -> str:
        """Return the job's registered name, even if the job was stored under an alias."""
        assert isinstance(job, Job)
        return self._resources.registry.name_of(job)

    def keep_extending(self, what: str, extend: Callable[[], bool], *, seconds: float) -> Callable[[], None]:
        """Call `extend` at intervals shorter than `seconds`. Returns a function that stops the calls."""
        return self._local.extender.keep_extending(what, extend, seconds=seconds)


class LocalServices:
    """The in-memory store and the lock renewal thread, shared by all connections of an app."""

    def __init__(self) -> None:
        self.store = MemoryLockBackend()
        self.extender = LockExtender()

    def named_backend(self) -> MemoryLockBackend:
        """Return the in-memory store, for use when a setting specifies it. Warns once that it is per process."""
        message = (
            "JOBS_STORE or a middleware keeps locks and limits in this process's memory: they do not limit jobs of "
            "other processes."
        )
        warn(logger, "memory-locks", message, once=True)
        return self.store


# A lock is extended three times per lifetime, so that one failed renewal is harmless.
_RENEWALS_PER_LIFETIME = 3

# A failed renewal is retried after a tenth of the usual interval.
_RETRY_DIVISOR = 10


@dataclass(eq=False, slots=True)
class _ExtendedLock:
    """A lock that is extended at intervals of `every` seconds. `due` is the monotonic time of the next renewal."""

    what: str
    extend: Callable[[], bool]
    every: float
    due: float


class LockExtender:
    """Extends locks from one thread, which starts with the first lock and exits after being idle for a second."""

    def __init__(self) -> None:
        self._locks: set[_ExtendedLock] = set()
        self._changed = threading.Condition()
        self._process: int | None = None

    def keep_extending(self, what: str, extend: Callable[[], bool], *, seconds: float) -> Callable[[], None]:
        """Call `extend` at intervals shorter than `seconds`. Returns a function that stops the calls.

        If `extend` returns false, the lock was lost, so this is logged and the calls stop. `what` names the lock.
        """
        every = seconds / _RENEWALS_PER_LIFETIME
        lock = _ExtendedLock(what, extend, every, clock.monotonic() + every)
        with self._changed:
            if self._process != os.getpid():  # a thread does not survive a fork
                self._process = os.getpid()
                self._locks = set()
                start_with_signals_blocked(threading.Thread(target=self._run, name="locks", daemon=True))
            self._locks.add(lock)
            self._changed.notify()
        return lambda: self._remove(lock)

    def _remove(self, lock: _ExtendedLock) -> None:
        with self._changed:
            self._locks.discard(lock)
            self._changed.notify()

    def _run(self) -> None:
        while True:
            with self._changed:
                next_due = min((lock.due for lock in self._locks), default=None)
                if next_due is None or next_due > clock.monotonic():
                    is_notified = self._changed.wait(1.0 if next_due is None else next_due - clock.monotonic())
                    if next_due is None and not is_notified and not self._locks:
                        self._process = None  # the next lock starts a new thread
                        return
                    continue
                now = clock.monotonic()
                due = [lock for lock in self._locks if lock.due <= now]
            for lock in due:
                self._extend(lock)

    def _extend(self, lock: _ExtendedLock) -> None:
        sent = clock.monotonic()
        try:
            is_held = lock.extend()
        except Exception as error:  # an error for one lock must not stop the renewal of the others
            lock.due = sent + lock.every / _RETRY_DIVISOR
            if not isinstance(error, ConnectionLost | StoreRefused):
                log.exception(logger, "Could not extend %s; trying again.", lock.what)
            return
        lock.due = sent + lock.every
        with self._changed:
            was_in_use = lock in self._locks
            if not is_held:
                self._locks.discard(lock)
        if was_in_use and not is_held:
            message = "%s expired while its job was running; another job may hold the lock now."
            log.write(logger, logging.WARNING, message, lock.what)
