"""The scheduler. It dispatches each due job and advances its schedule in one atomic step."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from .. import clock
from .._internal import log
from .._internal.cron import Timing
from .._internal.ids import derived_id
from .._internal.threads import CallThread, PeriodicThread
from ..driver import PORTION, KeepsSchedules, history
from ..driver.envelope import At
from ..driver.notes import Note, ScheduleStep
from ..driver.pushes import Push, Pushed
from ..driver.stored import StoredNote
from ..errors import SchemaMissing, StoreRefused
from ..events import JobEvents
from ..registry.schedules import Schedule
from .state import ON_TIME, StoredSchedule, Tick, TickResult, next_state

logger = logging.getLogger(__name__)

KIND = "schedule"
"""The note kind under which schedules are stored, keyed by schedule name."""

POLL_INTERVAL = 30.0
"""The maximum polling interval for stored schedules, in seconds."""

CONSTRUCTOR_HANGS = "TimeoutError: the constructor has not returned"
"""The error stored for a schedule once its job's constructor has been running for `_HANGS_AFTER` seconds."""

_HANGS_AFTER = 10.0

# How often to check whether a slow constructor has returned, in seconds.
_CONSTRUCTOR_POLL_INTERVAL = 0.25

# How long a schedule's note is kept, in seconds. It must outlast any downtime, unless the schedule was removed.
_LIFETIME = 10 * 365 * 86_400.0
_LIFETIME_IF_REMOVED = 7 * 86_400.0

# A supervisor may replace a stored timing once no other supervisor has confirmed it for this many seconds.
_UNCLAIMED = 3 * POLL_INTERVAL

# Backoff limits after a constructor error, in seconds.
_MIN_BACKOFF, _MAX_BACKOFF = 5.0, 300.0

# How many times to try a schedule update if supervisors keep modifying the schedule concurrently.
_ATTEMPTS = 20

# Maximum length of a stored error.
_MAX_PROBLEM_LENGTH = 500

# Retry delays after a store error and after a conflict, in seconds.
_AFTER_ERROR = 1.0
_AFTER_CONFLICT = 0.05

# Timeouts in seconds for the first poll at startup, the last poll at shutdown, and signal receivers at shutdown.
_FIRST_POLL_TIMEOUT = 5.0
_LAST_POLL_TIMEOUT = 1.0
_REPORTS_TIMEOUT = 1.0

# How long to wait for a slow constructor before moving on to the other schedules, in seconds.
_CONSTRUCTOR_WAIT = 0.25


class ScheduleKeeper:
    """Fires the schedules of one connection, reloading their state every `read_every` seconds.

    `build` calls application code to create the job for a tick, given its id and the first tick that it replaces.
    `report` is called with each push and its result. `zone` is the default time zone. `missed`
    overrides the schedules' catch-up policy.
    """

    def __init__(
        self,
        schedules: Sequence[Schedule],
        driver: KeepsSchedules,
        *,
        build: Callable[[Schedule, Timing, int, str, int], Push],
        report: Callable[[Push, Pushed], None],
        zone: str,
        missed: str | None = None,
        read_every: float = POLL_INTERVAL,
    ) -> None:
        self._driver = driver
        self._build = build
        self._report = report
        self._missed = missed
        self._read_every = read_every
        self._entries = [_Entry(schedule, schedule.timing(zone)) for schedule in schedules]
        self._started_at = math.inf
        self._read_at = -math.inf
        self._clock_offset = 0.0

    @property
    def is_building(self) -> bool:
        """Whether the job for a due tick is still being constructed."""
        return any(entry.build is not None for entry in self._entries)

    def fire(self, *, timeout: float | None = None) -> bool:
        """Fire all due ticks. Returns False if a concurrent update got in the way and the caller should try again.

        If `timeout` is set, job constructors run in threads. A tick whose constructor times out is fired by a later
        call.
        """
        is_done = False
        try:
            if must_read := clock.monotonic() - self._read_at >= self._read_every:
                self._read()
            now = clock.monotonic() + self._clock_offset
            entries = [entry for entry in self._entries if must_read or not entry.is_idle(now)]
            is_done = self._apply([step for entry in entries for step in self._steps(entry, now, timeout)])
        except Exception:
            for entry in self._entries:
                entry.unclaimed = None  # no supervisor can claim a timing while the store is unavailable
            raise
        finally:
            if not is_done:
                self._read_at = -math.inf
        return is_done

    def wait(self) -> float:
        """Return the seconds until the next tick, at most `POLL_INTERVAL`."""
        due_times = (max(entry.next_tick - self._clock_offset, entry.retry_at) for entry in self._entries)
        return max(0.0, min([POLL_INTERVAL, *(due - clock.monotonic() for due in due_times)]))

    def _read(self) -> None:
        now, notes = read_notes(self._driver)
        self._read_at = clock.monotonic()
        self._clock_offset = now - self._read_at
        self._started_at = min(self._started_at, now)
        for entry in self._entries:
            note = notes.get(entry.schedule.name)
            entry.read(None if note is None else note.text, at=self._read_at)
            entry.expires_soon = note is not None and _expires_soon(note)

    def _steps(self, entry: _Entry, now: float, timeout: float | None) -> Iterator[_Step]:
        """Yield the updates that the schedule currently needs."""
        if clock.monotonic() < entry.retry_at:
            return
        schedule = entry.schedule
        timing = entry.timing
        stored, ticks = next_state(
            entry.stored,
            timing,
            now=now,
            started_at=self._started_at,
            is_unclaimed=entry.unclaimed is not None and clock.monotonic() - entry.unclaimed[1] >= _UNCLAIMED,
            missed=self._missed or schedule.missed,
            grace=schedule.grace,
            begun=() if entry.build is None else entry.build.ticks,
        )
        if entry.build is not None and entry.build.ended.is_set() and not set(ticks) & set(entry.build.ticks):
            entry.build = None  # its ticks were fired elsewhere, paused or missed in the meantime
        if ticks:
            if entry.build is None:
                entry.build = _Build(ticks)
                entry.build.start(
                    lambda at: self._build(
                        schedule, timing, at, _tick_id(schedule.name, at), stored.first_missed or at
                    ),
                    timeout,
                )
            yield from _tick_steps(entry, entry.build, stored, ticks)
        elif stored != entry.stored or entry.expires_soon:
            yield _Step(entry, stored)

    def _apply(self, steps: Sequence[_Step]) -> bool:
        """Apply the steps. Return False if one conflicted with another process."""
        is_done = True
        for start in range(0, len(steps), PORTION):
            chunk = steps[start : start + PORTION]
            texts = {step.entry.schedule.name: step.entry.text for step in chunk}
            changes = []
            for step in chunk:
                name = step.entry.schedule.name
                changes.append(_schedule_step(name, texts[name], step.stored, step.push))
                texts[name] = changes[-1].note.text
            for step, change, result in zip(chunk, changes, self._driver.advance(changes), strict=True):
                is_done = is_done and result is not False
                if result is not False:
                    _log_irregularities(step)
                    step.entry.expires_soon = False
                    step.entry.read(_written_text(change, result), at=self._read_at)
                if step.push is not None and isinstance(result, Pushed):
                    self._report(step.push, result)
        return is_done


class _Build:
    """Constructs the jobs for a schedule's due ticks. `pushes` and `error` are final once `ended` is set."""

    def __init__(self, ticks: Sequence[int]) -> None:
        self.ticks = ticks
        self.pushes: dict[int, Push] = {}
        self.error: BaseException | None = None
        self.ended = threading.Event()
        self.began = clock.monotonic()

    def start(self, make: Callable[[int], Push], timeout: float | None) -> None:
        """Construct the jobs in a thread, waiting up to `timeout` seconds. Without a timeout, construct them inline."""
        if timeout is None:
            self._run(make)
            return
        try:
            threading.Thread(target=self._run, args=(make,), name="schedule-constructor", daemon=True).start()
        except RuntimeError as error:  # the process is out of threads
            self.error = error
            self.ended.set()
        self.ended.wait(timeout)

    def _run(self, make: Callable[[int], Push]) -> None:
        try:
            for tick in self.ticks:
                self.pushes[tick] = make(tick)
        except (Exception, SystemExit) as error:  # a constructor may raise anything; the tick stays due
            self.error = error
        finally:
            self.ended.set()


@dataclass(slots=True, eq=False, repr=False)
class _Entry:
    """A declared schedule and a cached copy of its stored state.

    `unclaimed` pairs the stored `unclaimed_since` with the monotonic time when this process first saw it. `retry_at` is
    the earliest monotonic time for constructing the next job, and `pause` is the last backoff delay. Only one `build`
    runs at a time, so a hung constructor occupies only one thread.
    """

    schedule: Schedule
    timing: Timing
    text: str | None = None
    stored: StoredSchedule | None = None
    unclaimed: tuple[float, float] | None = None
    retry_at: float = 0.0
    pause: float = 0.0
    build: _Build | None = None
    expires_soon: bool = False

    @property
    def next_tick(self) -> float:
        """The time of the next tick, or infinity if the stored timing differs from this process's timing."""
        return self.stored.next if self.stored is not None and self.stored.timing == str(self.timing) else math.inf

    def is_idle(self, now: float) -> bool:
        """Whether the schedule has nothing to do until its next tick."""
        return self.build is None and now < self.next_tick < math.inf

    def read(self, text: str | None, *, at: float) -> None:
        """Update the cached state from a note's text."""
        if text != self.text:
            self.text, self.stored = text, None if text is None else StoredSchedule.load(text)
        since = None if self.stored is None else self.stored.unclaimed_since
        if since is None:
            self.unclaimed = None
        elif self.unclaimed is None or self.unclaimed[0] != since:
            self.unclaimed = since, at

    def back_off(self, error: BaseException) -> str:
        """Log a constructor error, back off, and return the error's summary."""
        self.pause = min(max(_MIN_BACKOFF, 2 * self.pause), _MAX_BACKOFF)
        self.retry_at = clock.monotonic() + self.pause
        message = "The job of the schedule %s cannot be created; trying again in %.0f s."
        log.write(logger, logging.ERROR, message, self.schedule.name, self.pause, error=error)
        return history.summary(error)[:_MAX_PROBLEM_LENGTH]


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class _Step:
    """An update to a schedule: its new state and, optionally, a job to push."""

    entry: _Entry
    stored: StoredSchedule
    push: Push | None = None


def _tick_steps(entry: _Entry, build: _Build, stored: StoredSchedule, ticks: Sequence[int]) -> Iterator[_Step]:
    """Yield a step for each tick whose job was constructed, or a step that records a constructor error or hang."""
    if not build.ended.is_set():
        entry.retry_at = clock.monotonic() + _CONSTRUCTOR_POLL_INTERVAL
        if clock.monotonic() - build.began >= _HANGS_AFTER and stored.problem != CONSTRUCTOR_HANGS:
            yield _Step(entry, replace(stored, problem=CONSTRUCTOR_HANGS))
        return
    entry.build = None
    for tick in ticks:
        if (push := build.pushes.get(tick)) is None:
            error = build.error or RuntimeError("the constructor was interrupted")
            yield _Step(entry, replace(stored, problem=entry.back_off(error)))
            return
        entry.pause = 0.0
        following = stored.next_unfired(entry.timing, tick)
        stored = stored.after(Tick(tick, TickResult.PUSHED, push.envelope.id), next_tick=following)
        yield _Step(entry, stored, push)


def _log_irregularities(step: _Step) -> None:
    """Log a warning or error if this step records a missed tick, a hung constructor or a clock correction."""
    before, after = step.entry.stored, step.stored
    if before is None:
        return
    name = step.entry.schedule.name
    local = step.entry.timing.local
    for tick in after.ticks:
        if tick.result is TickResult.MISSED and tick not in before.ticks and not step.entry.schedule.covers_downtime:
            log.write(logger, logging.WARNING, "The schedule %s missed its tick at %s.", name, local(tick.at))
    if after.problem == CONSTRUCTOR_HANGS != before.problem:
        log.write(logger, logging.ERROR, "The schedule %s is blocked: its job's constructor has not returned.", name)
    if after.timing == before.timing and after.next < before.next:
        message = "The clock was set back; the schedule %s continues at %s."
        log.write(logger, logging.WARNING, message, name, local(after.next))


def report_tick(events: JobEvents, push: Push, result: Pushed) -> None:
    """Emit the same events for a scheduled job as for a manually dispatched job."""
    if result.holder is not None:
        events.discarded_duplicate(push.envelope, holder=result.holder, is_expected=True)
        events.check_duplicate(push.envelope, result.holder)
    elif result.stored:
        events.dispatched(push.envelope)


def read_notes(driver: KeepsSchedules, now: float | None = None) -> tuple[float, Mapping[str, StoredNote]]:
    """Return the store's time and all schedule notes by name. Pass `now` if the store's time is already known."""
    notes: dict[str, StoredNote] = {}
    before: tuple[float, str] | None = None
    while page := driver.notes(KIND, before=before, limit=PORTION):
        notes |= {note.key: note for note in page}
        now = page[-1].at + page[-1].age
        before = (page[-1].at, page[-1].key)
        if len(page) < PORTION:
            break
    return driver.write_notes(()) if now is None else now, notes


def expire_removed(driver: KeepsSchedules, declared: Collection[str]) -> None:
    """Mark overdue schedules that are no longer declared to expire in a week. Paused schedules are kept.

    If a supervisor declares the schedule again within that week, the expiry is cancelled.
    """
    now, notes = read_notes(driver)
    for name, note in notes.items():
        if name in declared or note.age <= ON_TIME or _expires_soon(note):
            continue
        stored = StoredSchedule.load(note.text)
        if stored is None or stored.paused_since is None:
            expiring = Note(KIND, name, note.text, now + _LIFETIME_IF_REMOVED - note.at, At(note.at))
            driver.advance([ScheduleStep(expiring, note.text)])


def _expires_soon(note: StoredNote) -> bool:
    """Whether the note has the one-week lifetime set by `expire_removed` or by an earlier release."""
    return note.until - note.at < _LIFETIME / 2


def change_schedule(
    driver: KeepsSchedules,
    name: str,
    change: Callable[[StoredSchedule | None, float], tuple[StoredSchedule, Push | None]],
) -> Pushed | bool:
    """Update a schedule with optimistic locking. Return the result of the push, if there is one.

    `change` takes the stored schedule and the store's time, and returns the new state and an optional job to push.
    """
    for _ in range(_ATTEMPTS):
        note = driver.find_note(KIND, name)
        now = driver.write_notes(()) if note is None else note.at + note.age
        stored, push = change(None if note is None else StoredSchedule.load(note.text), now)
        (result,) = driver.advance([_schedule_step(name, None if note is None else note.text, stored, push)])
        if result is not False:
            return result
    raise StoreRefused(f"The schedule {name!r} was modified concurrently on every attempt; nothing was written.")


def _schedule_step(name: str, before: str | None, stored: StoredSchedule, push: Push | None = None) -> ScheduleStep:
    """Build a compare-and-swap step that stores the schedule's new state if its note still contains `before`."""
    note = Note(KIND, name, stored.dump(), _LIFETIME, At(stored.next))
    if push is None:
        return ScheduleStep(note, before)
    dropped = replace(stored.ticks[-1], result=TickResult.DROPPED, job_id=None)
    return ScheduleStep(note, before, push, replace(stored, ticks=(*stored.ticks[:-1], dropped)).dump())


def _written_text(step: ScheduleStep, result: Pushed | bool) -> str:
    """Return the text that the step wrote to the note, which depends on whether its job was dropped."""
    is_dropped = isinstance(result, Pushed) and result.holder is not None
    return step.if_held if is_dropped else step.note.text


def _tick_id(name: str, tick: int) -> str:
    """Return a deterministic job id, which makes firing a tick idempotent."""
    return derived_id(f"{name}\0{tick}", milliseconds=tick * 1_000)


class Scheduler:
    """Runs a `ScheduleKeeper` in a thread, so that busy workers never delay a tick.

    `make` creates the `ScheduleKeeper`, given a callback for reporting dispatched jobs.
    """

    def __init__(self, make: Callable[[Callable[[Push, Pushed], None]], ScheduleKeeper], events: JobEvents) -> None:
        self._keeper = make(lambda push, result: self._reports.call(partial(report_tick, events, push, result)))
        self._has_polled = threading.Event()
        self._lacks_tables = False
        # Both threads call application code, which may start subprocesses that would inherit blocked signals.
        self._thread = PeriodicThread(
            self._poll,
            every=POLL_INTERVAL,
            pause_after_error=_AFTER_ERROR,
            at_once=True,
            name="scheduler",
            problem="Schedules could not be fired",
            blocks_signals=False,
        )
        # Signal receivers run in a separate thread, so that a hung receiver cannot delay the next tick.
        self._reports = CallThread("schedule-reports")

    def __enter__(self) -> Scheduler:
        self._reports.start()
        self._thread.start()
        # Wait until overdue jobs are dispatched, or a worker that exits on an empty queue could miss them.
        self._has_polled.wait(_FIRST_POLL_TIMEOUT)
        return self

    def __exit__(self, *exception: object) -> None:
        self._thread.stop(timeout=_LAST_POLL_TIMEOUT)
        self._reports.stop(_REPORTS_TIMEOUT)

    def _poll(self) -> float:
        try:
            wait = self._keeper.wait() if self._keeper.fire(timeout=_CONSTRUCTOR_WAIT) else _AFTER_CONFLICT
        except SchemaMissing as error:  # the tables may be updated while this supervisor is running
            if not self._lacks_tables:
                log.write(logger, logging.WARNING, "Schedules cannot be fired: %s", error)
            self._lacks_tables = True
            return POLL_INTERVAL
        else:
            self._lacks_tables = False
            return wait
        finally:
            if not self._keeper.is_building:
                self._has_polled.set()
