"""Reports the backlog of each limiter, and wakes the jobs whose rate limit has been raised."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import chain

from .. import clock
from ..app_state import BoundConnection
from ..config import MEMORY
from ..driver import Inspectable, KeepsLocks
from ..driver.holds import booked_limits
from ..driver.locks import BookedTurn, InspectableStore, Store
from ..driver.operator_capabilities import Promotable
from ..driver.stored import State, StoredJob
from ..job import Job
from ..middleware import ConcurrencyLimit, FailOnException, RateLimited, Skip, ThrottlesExceptions
from .formatting import iso

logger = logging.getLogger(__name__)

# Seconds between two passes over the backlogs, and seconds of work per call.
_PASS_EVERY, _WORK_FOR = 60.0, 3.0

# Seconds before a backlog is woken again. During a deploy, workers with the old limit put the jobs back.
_WAKE_AGAIN_AFTER = 600.0

# How many of a quota's last turns are tried, to find one whose job is delayed on this connection.
_MAX_SAMPLED = 20


@dataclass(frozen=True, slots=True)
class LimiterBacklog:
    """The number of jobs that have booked a turn under a limiter, and when the last of those turns ends."""

    limiter: str
    jobs: int
    last_job_id: str
    last_turn_ends: float

    def document(self) -> dict[str, object]:
        """Return the backlog as JSON."""
        return {
            "limiter": self.limiter,
            "backlog": self.jobs,
            "last_job": self.last_job_id,
            "last_turn_ends": iso(self.last_turn_ends),
        }


def group_by_limiter(turns: Iterable[BookedTurn]) -> list[LimiterBacklog]:
    """Return the backlog of each limiter, largest first."""
    ends: dict[str, dict[str, float]] = defaultdict(dict)
    for turn in turns:
        by_job = ends[turn.limiter or turn.key.partition("/")[0]]
        # A job books one slice of each limit, and its turn ends with the first of them.
        by_job[turn.job_id] = min(turn.until, by_job.get(turn.job_id, turn.until))
    backlogs = []
    for limiter, by_job in ends.items():
        until, job_id = max((until, job_id) for job_id, until in by_job.items())
        backlogs.append(LimiterBacklog(limiter, len(by_job), job_id, until))
    return sorted(backlogs, key=lambda backlog: (-backlog.jobs, backlog.limiter))


class _Change(Enum):
    RAISED = auto()
    REMOVED = auto()


class RaisedLimitWatch:
    """Wakes jobs that booked their turns under a lower limit. Each call continues where the previous one stopped.

    It never books a turn: the worker does that, so a supervisor with different code cannot exceed a limit.
    """

    def __init__(self, bound: BoundConnection) -> None:
        self._bound = bound
        # A deploy may have changed the limit of only some jobs, so a new supervisor checks all of them once.
        self._steps: Iterator[None] | None = chain(self._check_backlogs(), self._check_backlogs(in_full=True))
        self._next_pass_at = float("-inf")
        self._skipped_until: dict[str, float] = {}

    def __call__(self) -> None:
        if (began := clock.monotonic()) < self._next_pass_at:
            return
        self._steps = self._steps or self._check_backlogs()
        for _ in self._steps:
            if clock.monotonic() >= began + _WORK_FOR:
                return
        self._steps, self._next_pass_at = None, clock.monotonic() + _PASS_EVERY

    def _check_backlogs(self, *, in_full: bool = False) -> Iterator[None]:
        """Check each quota's last job, and the others if its limit was raised or `in_full`. Yields after each job."""
        self._skipped_until = {key: until for key, until in self._skipped_until.items() if until > clock.monotonic()}
        for key, ids in self._read_backlogs().items():
            if key not in self._skipped_until and (in_full or self._find_change(self._find_last(ids))):
                for job_id in ids:
                    if change := self._find_change(self._find_delayed(job_id)):
                        self._wake(job_id, change)
                        self._skipped_until[key] = clock.monotonic() + _WAKE_AGAIN_AFTER
                    yield
            yield

    def _wake(self, job_id: str, change: _Change) -> None:
        if change is _Change.REMOVED:  # no middleware is left to cancel the booking
            for store in self._find_stores():
                store.give_back(job_id)
        if self._bound.require(Promotable).promote(job_id):
            self._bound.events.of_connection.promoted(job_id)

    def _read_backlogs(self) -> dict[str, list[str]]:
        """Return the ids of the jobs that wait for each quota, in the order of their turns."""
        backlogs: dict[str, list[str]] = defaultdict(list)
        for store in self._find_stores():
            for turn in store.all_turns() if isinstance(store, InspectableStore) else ():
                backlogs[turn.key].append(turn.job_id)
        return backlogs

    def _find_stores(self) -> list[Store]:
        state, drivers = self._bound.state, [self._bound.driver]
        if state.config.store not in (None, MEMORY, self._bound.name):
            drivers.append(state.connections.driver(state.config.store))
        return [driver.store for driver in drivers if isinstance(driver, KeepsLocks)]

    def _find_last(self, ids: Sequence[str]) -> StoredJob | None:
        return next(filter(None, map(self._find_delayed, reversed(ids[-_MAX_SAMPLED:]))), None)

    def _find_delayed(self, job_id: str) -> StoredJob | None:
        job = self._bound.require(Inspectable).find(job_id)
        return job if job is not None and job.state is State.DELAYED else None

    def _find_change(self, job: StoredJob | None) -> _Change | None:
        if job is None or (booked := booked_limits(job.history[-1:])) is None:
            return None
        state = self._bound.state
        try:
            with state.isolated_context():
                decoded = state.serializer.decode(job.envelope, restores=True)
                if _has_lost_limiter(decoded, booked.limiter, state.config.middleware):
                    return _Change.REMOVED
                limits = state.registry.limits_of(booked.limiter, decoded)
        except Exception as error:  # application code: its rows may have been deleted, and a limiter may raise anything
            logger.debug("Could not check the rate limit of job %s: %s", job.envelope.id, type(error).__name__)
            return None
        return _Change.RAISED if booked.is_raised_by(map(str, limits)) else None


def _has_lost_limiter(job: Job, limiter: str, shared: Sequence[object]) -> bool:
    """Whether none of the job's middleware can apply the limiter. The app's own middleware may wrap `RateLimited`."""
    try:
        layers = [*shared, *job.middleware()]
    except Exception:  # middleware() may work only in a worker
        return False
    return all(
        isinstance(layer, ConcurrencyLimit | FailOnException | Skip | ThrottlesExceptions)
        or (isinstance(layer, RateLimited) and layer.limiter != limiter)
        for layer in layers
    )
