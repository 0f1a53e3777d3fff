"""Durable waits: steps that make the job yield until a time has come or a condition is met."""

from __future__ import annotations

import datetime as dt
import inspect
import logging
import time
import zlib
from collections.abc import Awaitable, Callable, Generator
from dataclasses import replace
from functools import partial
from itertools import dropwhile, takewhile
from traceback import walk_stack
from types import FrameType
from typing import Any

from .._internal import log
from .._internal.redaction import redact
from ..clock import utc_text
from ..control import ReleaseJob
from ..driver import validation
from ..driver.envelope import instant
from ..errors import InvalidArgument
from ..execution.outcome import Yielded
from ..serializer.records import WAIT_PREFIX, RecordData, StoredWait
from .checkpoints import Checkpoints

logger = logging.getLogger(__name__)

# A webhook may call `run_now` before the job has yielded, so the first checks follow each other closely.
_FIRST_INTERVAL = 1.0

# A job only estimates the store's time. If it wakes up to this many seconds early, it does not yield again.
_CLOCK_MARGIN = 0.05


class _Awaitable:
    """What an async job may await. Testing it without `await` raises, because a coroutine would always be true."""

    def __init__(self, wait: Callable[[], Awaitable[object]], reject: Callable[[], None]) -> None:
        self._wait = wait
        self._reject = reject

    def __await__(self) -> Generator[Any, None, object]:
        return self._wait().__await__()

    def __bool__(self) -> bool:
        self._reject()
        return False


class CheckpointsWithWaits(Checkpoints):
    """Adds `sleep` and `wait_until` to the checkpoints of an attempt."""

    _call_site = 0
    _has_moved_cursor = False
    # The waits that this attempt reached before it moved a cursor. A woken job would reach them again.
    _reachable_sites: frozenset[int] = frozenset()

    def sleep(self, name: str, duration: object) -> object:
        """Return once the sleep is over, and yield until then. Does not pause with the `sync` driver."""
        self._reject_unawaited()
        self._note_call_site()
        if not self._has_completed(name):
            start, deadline = self._begin_wait(name, duration, what="duration")
            if not self._record.acquire().driver.runs_inline:
                self._yield_until(name, start, deadline, every=None)
            self._complete_wait(name, None, None)
        # A needless `await` would otherwise fail only when the job wakes, which may be days later.
        return _Awaitable(_do_nothing, self._reject_unawaited)

    def wait_until(self, name: str, check: object, *, timeout: object, every: object) -> Any:
        """Return the wait's stored value, or call `check`. Yields if its value is falsy and there is time left."""
        if not callable(check):
            self._reject(
                f"The wait {name!r} needs a function, not {type(check).__name__}. Write wait_until({name!r}, lambda: "
                "order.paid, ...)."
            )
        call, interval = partial(check), self._interval(every)
        self._note_call_site()

        def conclude(start: float, deadline: float, value: object) -> object:
            if not (value := value or None):
                self._roll_back_sessions()
                self._writes.reset()
                self._yield_until(name, start, deadline, every=interval)
            self._complete_wait(name, call.func, value)
            return value

        async def await_check() -> object:
            self._unawaited.pop(name, None)
            if self._has_completed(name):
                return self._decode(self._data.steps[name], call.func, f"the wait {name!r}")
            with self._inside_step(name):
                return conclude(*self._begin_wait(name, timeout, what="timeout"), await call())

        if inspect.iscoroutinefunction(call):
            pending = self._expect_await(name, await_check())
            return _Awaitable(lambda: pending, self._reject_unawaited)
        self._reject_unawaited()
        if self._has_completed(name):
            return self._decode(self._data.steps[name], call.func, f"the wait {name!r}")
        with self._inside_step(name):
            return conclude(*self._begin_wait(name, timeout, what="timeout"), call())

    def _checkpoint(self, name: str, data: RecordData, *, advances: bool = True) -> None:
        if name not in data.steps and (advances or name in data.waits):  # a cursor moves, or a wait begins
            self._reject_bypassed_wait()
            self._has_moved_cursor |= advances
        super()._checkpoint(name, data, advances=advances)

    def _finished_with(self, value: object) -> RecordData:
        self._reject_bypassed_wait()
        return super()._finished_with(value)

    def _reject_bypassed_wait(self) -> None:
        """Fail the job if a cursor has made it resume after a wait that it has not finished."""
        for name, wait in self._data.waits.items():
            if wait.follows_cursor and name not in self._data.steps and name not in self._used_names:
                self._reject(
                    f"The job resumed from its cursor and went past the unfinished wait {name!r}. In a loop, wait at "
                    "the top, before the work and cursor.commit(), and include the cursor's value in the wait's name. "
                    "After a loop, put no condition around the wait."
                )

    def _note_call_site(self) -> None:
        self._call_site = _find_call_site()
        if not self._has_moved_cursor:
            self._reachable_sites |= {self._call_site}

    def _interval(self, every: object) -> float:
        try:
            seconds = validation.seconds(every, what="every")
        except InvalidArgument as error:
            self._record.fail(error)
        return seconds or self._record.fail(InvalidArgument("every must be more than 0 seconds."))

    def _begin_wait(self, name: str, length: object, *, what: str) -> tuple[float, float]:
        """Return the start and the deadline of the wait, on the store's clock. A negative `length` has passed."""
        self._yield_if_due()
        if (stored := self._data.waits.get(name)) is not None:
            return stored.start, stored.deadline
        now, seconds = self._run.store_time(), length.total_seconds() if isinstance(length, dt.timedelta) else length
        if isinstance(seconds, int | float) and seconds < 0:
            return now, now
        # Count from the latest time that the store can have, so that a slow fetch does not shorten the wait.
        latest = now + self._run.max_clock_lag if seconds else now
        try:
            return now, instant(validation.when(length, what=what), latest)
        except InvalidArgument as error:
            self._record.fail(error)

    def _yield_until(self, name: str, start: float, deadline: float, *, every: float | None) -> None:
        """Store the wait and end the attempt. Returns only if the deadline has passed."""
        data, is_stored = self._data, name in self._data.waits
        if (left := deadline - self._run.store_time()) <= (_CLOCK_MARGIN if is_stored else 0):
            time.sleep(max(0.0, left))
            return
        if not is_stored or self._run.progress not in (None, data.progress):
            self._end_other_waits(name)
            cursors = {key: value for key, value in data.cursors.items() if not key.startswith(WAIT_PREFIX)}
            new = StoredWait(start, deadline, self._call_site, self._call_site not in self._reachable_sites)
            cursors[WAIT_PREFIX + name] = [*data.waits.get(name, new)]
            self._checkpoint(name, replace(data, cursors=cursors), advances=False)
        now = self._run.store_time()
        delay = max(0.0, deadline - now)
        if every is not None:
            delay = min(delay, every, max(_FIRST_INTERVAL, now - start))
        description = f"waiting for {redact(name)!r} until {utc_text(deadline)}"
        self._record.end(Yielded(delay, description), ReleaseJob(delay, description))

    def _end_other_waits(self, name: str) -> None:
        """Give up any wait that the woken job has not reached, unless this is the same wait under a new name."""
        for other in self._data.waits.keys() - self._data.steps.keys() - {name}:
            if self._data.waits[other].call_site == self._call_site:
                self._reject(
                    f"The wait {other!r} is unfinished, and the same code now waits for {name!r}. A woken job starts "
                    "from the top, and must reach its wait under the same name. Loop over fixed values or a cursor."
                )
            message = "Job %s woke and did not reach its unfinished wait %r, which is therefore over."
            log.write(logger, logging.WARNING, message, self._run.reservation.envelope.id, redact(other))

    def _complete_wait(self, name: str, function: object, value: object) -> None:
        self.steps_run.append(name)
        self._complete_step(name, function, value)


def _find_call_site() -> int:
    """Return a checksum of the lines through which the job's code has called the library."""

    def is_ours(entry: tuple[FrameType, int]) -> bool:
        return str(entry[0].f_globals.get("__name__")).partition(".")[0] == "flask_jobs"

    frames = takewhile(lambda entry: not is_ours(entry), dropwhile(is_ours, walk_stack(inspect.currentframe())))
    return zlib.crc32(repr([(frame.f_code.co_name, line) for frame, line in frames]).encode())


async def _do_nothing() -> None:
    pass
