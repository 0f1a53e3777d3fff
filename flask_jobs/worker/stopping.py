"""Decides when and why a worker stops, including on restart requests and changed source files."""

from __future__ import annotations

import logging
import os
import secrets
import sys
import sysconfig
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import Enum
from pathlib import Path

from .. import clock
from .._internal import log
from ..driver.locks import Store
from .settings import WorkerSettings

logger = logging.getLogger(__name__)


class StopReason(Enum):
    """Why a worker stopped. The scoreboard stores a reason by its index, so the order must not change."""

    SIGNAL = "it was told to stop"
    INTERRUPTED = "it had to stop before its job was done, and interrupted it"
    ONCE = "it was to look once"
    EMPTY = "nothing is due"
    MAX_JOBS = "it has run as many jobs as it was to"
    MAX_TIME = "its time is up"
    STORE_UNAVAILABLE = "the store was away for longer than it was to wait"
    RESTART = "a restart was asked for"
    MEMORY = "it takes more memory than it was to, and a fresh process takes over"
    RECYCLED = "it has run as many jobs as one process was to, and a fresh one takes over"
    TIMED_OUT = "a job was interrupted in it, and a fresh process takes over"
    ORPHANED = "its supervisor is gone"
    CODE_CHANGED = "its code has changed, and a fresh process takes over"
    LEAVE = "an operator has told it to leave"
    DAMAGED = "its jobs have damaged the process, and a fresh one takes over"

    @property
    def index(self) -> int:
        """The number on the scoreboard. A supervisor of an earlier release must be able to read it."""
        return list(StopReason).index(StopReason.RECYCLED if self is StopReason.DAMAGED else self)

    @property
    def description(self) -> str:
        """The description for the log. Signal receivers get the enum's value instead, which is safe to compare."""
        return _DESCRIPTIONS[self]

    @property
    def exit_code(self) -> int:
        """The exit code: 0 unless a job was interrupted or left unsettled, or the store was unavailable."""
        return _EXIT_CODES.get(self, 0)

    @property
    def ends_whole_process(self) -> bool:
        """Whether the other threads of the process must stop as well."""
        return self.needs_new_process or self in (StopReason.STORE_UNAVAILABLE, StopReason.RESTART, StopReason.ORPHANED)

    @property
    def needs_new_process(self) -> bool:
        """Whether a fresh process must take over."""
        return self in _REPLACING


_REPLACING = (StopReason.MEMORY, StopReason.RECYCLED, StopReason.TIMED_OUT, StopReason.CODE_CHANGED, StopReason.DAMAGED)
_EXIT_CODES = {StopReason.INTERRUPTED: 1, StopReason.STORE_UNAVAILABLE: 3}
_DESCRIPTIONS = {
    StopReason.SIGNAL: "a stop signal was received",
    StopReason.INTERRUPTED: "shutdown interrupted a running job",
    StopReason.ONCE: "--once was given",
    StopReason.EMPTY: "no jobs are due",
    StopReason.MAX_JOBS: "--max-jobs was reached",
    StopReason.MAX_TIME: "--max-time was reached",
    StopReason.STORE_UNAVAILABLE: "the store was unavailable for longer than --give-up-after",
    StopReason.RESTART: "a restart was requested",
    StopReason.MEMORY: "the memory limit was exceeded; replacing the process",
    StopReason.RECYCLED: "the per-process job limit was reached; replacing the process",
    StopReason.TIMED_OUT: "a job was interrupted; replacing the process",
    StopReason.ORPHANED: "the supervisor has exited",
    StopReason.CODE_CHANGED: "the code has changed; replacing the process",
    StopReason.LEAVE: "an operator requested shutdown",
    StopReason.DAMAGED: "jobs have damaged the process; replacing it",
}


def reason_to_stop(
    settings: WorkerSettings,
    *,
    signal: StopReason | None = None,
    request: StopReason | None = None,
    jobs: int = 0,
    age: float = 0.0,
    outage: float = 0.0,
    replacement: StopReason | None = None,
    has_fetched: bool = False,
    is_idle: bool = False,
) -> StopReason | None:
    """Return why the worker must stop after its current job, or None if it may continue.

    `signal` is the reason to report after a stop signal. `request` is a stop reason from the process or supervisor.
    `jobs` counts the jobs that the process has run. `age` and `outage` are the seconds since the worker started and
    since the store became unavailable. `replacement` says why a job has left the process unfit for further jobs.
    """
    # A process that exceeds its memory limit from the start would otherwise never run a job.
    is_too_early = request is StopReason.MEMORY and not jobs
    is_finished = settings.once and has_fetched
    reasons = (
        (StopReason.MAX_JOBS, _is_reached(settings.max_jobs, jobs)),
        (StopReason.MAX_TIME, _is_reached(settings.max_time, age)),
        (StopReason.RECYCLED, _is_reached(settings.recycle_after, jobs)),
        (replacement, True),
        (request, not is_too_early),
        (StopReason.STORE_UNAVAILABLE, _is_reached(settings.give_up_after, outage)),
        (StopReason.ONCE, is_finished),
        (StopReason.EMPTY, settings.stop_when_empty and is_idle),
    )
    found = (reason for reason, applies in reasons if applies and reason is not None)
    # With --once, do not ask for a replacement process, because it would fetch a second time.
    return signal or next((reason for reason in found if not (is_finished and reason.needs_new_process)), None)


def _is_reached(limit: float | None, value: float) -> bool:
    return limit is not None and value >= limit


RESTART_KEY = "workers/restart"

# How long a restart marker is kept, in seconds. Ten years is longer than any worker runs.
_MARK_LIFETIME = 10 * 365 * 86_400.0

_MAX_INCREMENT = 1 << 31


def request_restart(store: Store) -> None:
    """Ask all workers that are running now to restart. Workers that start later ignore the request."""
    # The increment is random, so that a new marker differs from an expired one.
    store.tally(RESTART_KEY, 1 + secrets.randbelow(_MAX_INCREMENT), seconds=_MARK_LIFETIME)


def restart_mark(store: Store) -> int:
    """Return the current restart marker, or 0 if there is none. Each restart request changes the marker."""
    return store.tally(RESTART_KEY, 0, seconds=_MARK_LIFETIME).count


def is_restart_requested(store: Store, since: int) -> bool:
    """Whether a restart was requested after the marker `since` was read. An expired marker is not a request."""
    return restart_mark(store) not in (0, since)


# Seconds between checks of the imported files. Each takes a few milliseconds.
_POLL_INTERVAL = 1.0


class ImportedFiles:
    """Tracks the modification times of the modules that this process has imported.

    `with_neighbours` also tracks sibling modules of the application, since other processes may have imported them.
    """

    def __init__(self, *, with_neighbours: bool = False) -> None:
        self._changed_at: dict[str, float] = {}
        self._with_neighbours = with_neighbours

    def find_change(self) -> str | None:
        """Return a file that has changed since the last call or since it was imported, or None if none has."""
        found = None
        files = set(_module_files())
        if self._with_neighbours:
            files |= _neighbours(files)
        for path in files:
            with suppress(OSError, ValueError):  # an editor may be replacing the file right now
                changed_at = os.stat(path).st_mtime
                now = clock.now()  # read after the mtime, because the file may have just changed
                # A file may have changed between its import and the first check. Some files have an mtime in the
                # future.
                before = self._changed_at.get(path, changed_at if not clock.IMPORTED_AT < changed_at <= now else 0.0)
                self._changed_at[path] = changed_at
                found = found if before == changed_at else path
        return found


def code_changed() -> Callable[[], StopReason | None]:
    """Return a function that returns `StopReason.CODE_CHANGED` once an imported file has changed."""
    files = ImportedFiles()
    reason = None

    def check() -> StopReason | None:
        nonlocal reason
        if reason is None and (path := files.find_change()) is not None:
            log.write(logger, logging.INFO, "%s has changed.", path)
            reason = StopReason.CODE_CHANGED
        return reason

    return clock.cached_for(check, every=_POLL_INTERVAL)


def _neighbours(files: Iterable[str]) -> set[str]:
    """Return the modules in the same directories as these files, excluding installed packages."""
    installed = tuple(sysconfig.get_paths().values())
    folders = {os.path.dirname(path) for path in files if not path.startswith(installed)}
    return {str(path) for folder in folders for path in Path(folder).glob("*.py")}


def _module_files() -> Iterator[str]:
    for module in list(sys.modules.values()):
        with suppress(Exception):  # some modules are objects of other classes, whose attributes may raise anything
            if isinstance(path := module.__file__, str):
                yield path
