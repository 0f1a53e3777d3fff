"""Pure functions that compute a pool's process count, and divide it between the supervisors of several hosts."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from ..execution.attempt_log import EndedAttempt
from ..operations.notes.heartbeats import SupervisorReport
from ..worker.settings import PoolRules

UNKNOWN_SECONDS = 1.0
"""The assumed run time of a job whose queue or name has no recorded runs."""

# The weight of the latest run in the moving average.
_SMOOTHING = 0.05

# The minimum fraction of a thread that a job is assumed to need.
_MIN_THREAD_FRACTION = 1e-6

# A run has almost no effect on the average once this many newer runs have been recorded for its queue.
_FORGOTTEN_AFTER = 100


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Backlog:
    """The number of due jobs in one queue, and their mean run time in seconds.

    `waiting` jobs are blocked behind others in their partitions, and `reserved` ones are held by workers.
    """

    jobs: int
    seconds: float = UNKNOWN_SECONDS
    waiting: int = 0
    reserved: int = 0

    @property
    def max_concurrency(self) -> int:
        """How many of the jobs can run concurrently. Each unblocked partition counts as one job."""
        return self.jobs + self.reserved


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class BusyThread:
    """A thread that is running a job, with the elapsed time and the job's usual run time in seconds."""

    seconds: float
    usual: float = UNKNOWN_SECONDS


def desired_processes(
    rules: PoolRules, backlogs: Sequence[Backlog], busy: Iterable[BusyThread] = (), *, threads: int = 1
) -> int:
    """Return the target process count, given `threads` threads per process."""
    load = sum(backlog.jobs * _threads_per_job(rules, backlog.seconds) for backlog in backlogs)
    # These threads will not be free in time to start another job.
    long = sum(max(thread.seconds, thread.usual) > rules.clear_in for thread in busy)
    with_waiting = sum(
        min((backlog.jobs + backlog.waiting) * _threads_per_job(rules, backlog.seconds), backlog.max_concurrency)
        for backlog in backlogs
    )
    # Capped again, because a long job already occupies the one thread that its partition can use.
    usable = min(with_waiting + long, sum(backlog.max_concurrency for backlog in backlogs))
    # Rounded first, because floating-point error can push a sum just past a whole number.
    needed = math.ceil(round(max(load + long, usable) / threads, 6))
    return max(rules.min_processes, min(rules.max_processes, needed))


def saturating_jobs(rules: PoolRules, seconds: float, *, threads: int = 1) -> int:
    """Return the number of due jobs needed to saturate the pool, given their duration."""
    return math.ceil(rules.max_processes * threads / max(_MIN_THREAD_FRACTION, _threads_per_job(rules, seconds)))


def _threads_per_job(rules: PoolRules, seconds: float) -> float:
    """Return the fraction of a thread that a due job of this duration needs."""
    return min(1.0, seconds / rules.clear_in) if rules.jobs_each is None else 1 / rules.jobs_each


def share(total: int, limits: Mapping[str, int]) -> dict[str, int]:
    """Divide `total` processes evenly between supervisors, without exceeding any supervisor's limit.

    The remainder is assigned in key order, so that all supervisors compute the same result.
    """
    shares = dict.fromkeys(sorted(limits), 0)
    while total > 0 and (below_limit := [key for key in shares if shares[key] < limits[key]]):
        each = max(1, total // len(below_limit))
        for key in below_limit[:total]:
            granted = min(each, limits[key] - shares[key])
            shares[key] += granted
            total -= granted
    return shares


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Peers:
    """This supervisor, its process limit, and the live supervisors that share its workload.

    `own` is this supervisor's heartbeat key, and `others` are the other supervisors' reports.
    """

    own: str
    max_processes: int
    others: Sequence[SupervisorReport] = ()

    @property
    def combined_max(self) -> int:
        """The sum of the process limits of this supervisor and its peers."""
        return self.max_processes + sum(report.most_workers or 0 for report in self.others)

    @property
    def busy_threads(self) -> list[BusyThread]:
        """The other supervisors' busy threads."""
        return [BusyThread(job.seconds + report.seconds_ago) for report in self.others for job in report.jobs]

    def share(self, total: int) -> int:
        """Return this supervisor's share of `total` processes."""
        return share(total, self._limits)[self.own]

    def share_of_free(self, total: int, *, running: int) -> int:
        """Return how many more processes this supervisor may start, in addition to the `running` ones.

        Draining workers count as running. Free capacity is divided between the supervisors that are below their share,
        so that no two supervisors claim the same slot.
        """
        runs = {report.key: len(report.workers) for report in self.others} | {self.own: running}
        missing = {key: max(0, part - runs[key]) for key, part in share(total, self._limits).items()}
        return share(total - sum(runs.values()), missing)[self.own]

    @property
    def _limits(self) -> dict[str, int]:
        return {report.key: report.most_workers or 0 for report in self.others} | {self.own: self.max_processes}


class MeanRunTimes:
    """Moving averages of the run times of finished attempts, by queue and by job name."""

    def __init__(self) -> None:
        self._queues: dict[str, float] = {}
        self._names: dict[str, float] = {}
        self._runs: Counter[str] = Counter()
        # Maps a queue and job name to the queue's run count when that job last ran.
        self._latest_runs: dict[tuple[str, str], int] = {}

    def add(self, attempts: Iterable[EndedAttempt]) -> None:
        """Record finished attempts."""
        for attempt in attempts:
            self._runs[attempt.queue] += 1
            self._latest_runs[attempt.queue, attempt.name] = self._runs[attempt.queue]
            for means, key in ((self._queues, attempt.queue), (self._names, attempt.name)):
                before = means.get(key, attempt.seconds)
                means[key] = before + _SMOOTHING * (attempt.seconds - before)

    def of_queue(self, queue: str, names: Collection[str] = ()) -> float:
        """Return the expected run time of a job waiting in this queue, in seconds.

        `names` lists the jobs most recently fetched from the queue. Some may have no recent runs, so the mean does not
        cover them. An equal proportion of the waiting jobs is then assumed to take one second each.
        """
        mean = self._queues.get(queue, UNKNOWN_SECONDS)
        if not names or mean >= UNKNOWN_SECONDS:
            return mean
        new = sum(not self._has_run_recently(queue, name) for name in names)
        return mean + (UNKNOWN_SECONDS - mean) * new / len(names)

    def of_name(self, name: str) -> float:
        """Return the mean run time of jobs with this name, in seconds."""
        return self._names.get(name, UNKNOWN_SECONDS)

    def _has_run_recently(self, queue: str, name: str) -> bool:
        latest = self._latest_runs.get((queue, name))
        return latest is not None and self._runs[queue] - latest < _FORGOTTEN_AFTER
