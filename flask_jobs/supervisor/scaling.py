"""Decides how many worker processes a pool needs, and divides them between the supervisors of several hosts.

Pure functions of the due jobs, and of what the workers run.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from ..execution.attempt_log import EndedAttempt
from ..operations.notes.heartbeats import SupervisorReport
from ..worker.settings import PoolRules

UNKNOWN_SECONDS = 1.0
"""How long a job is expected to run whose queue or name has not run yet."""

# The weight of the latest run in a mean.
_LATEST = 0.05

# The least part of a thread that a job is expected to need.
_LEAST = 1e-6

# After so many other runs of its queue, a run hardly counts in the mean any more.
_FORGOTTEN_AFTER = 100


@dataclass(frozen=True, slots=True)
class Backlog:
    """The due jobs of one queue, and how long one of them runs on average, in seconds.

    `waiting` jobs are behind others of their partitions, and `reserved` ones are held by workers.
    """

    jobs: int
    seconds: float = UNKNOWN_SECONDS
    waiting: int = 0
    reserved: int = 0

    @property
    def max_concurrency(self) -> int:
        """How many of the jobs can run concurrently: each partition that can proceed has one due or reserved job."""
        return self.jobs + self.reserved


@dataclass(frozen=True, slots=True)
class BusyThread:
    """A thread that runs a job: for how many seconds it has run, and how long jobs of its name usually run."""

    seconds: float
    usual: float = UNKNOWN_SECONDS


def wanted_processes(
    rules: PoolRules, backlogs: Sequence[Backlog], busy: Iterable[BusyThread] = (), *, threads: int = 1
) -> int:
    """Return how many processes of so many threads the pool needs."""
    load = sum(backlog.jobs * _threads_each(rules, backlog.seconds) for backlog in backlogs)
    # These threads start no other job in time.
    long = sum(max(thread.seconds, thread.usual) > rules.clear_in for thread in busy)
    with_waiting = sum(
        min((backlog.jobs + backlog.waiting) * _threads_each(rules, backlog.seconds), backlog.max_concurrency)
        for backlog in backlogs
    )
    # Limited again, because the thread of a long job is also the one that its partition can use.
    usable = min(with_waiting + long, sum(backlog.max_concurrency for backlog in backlogs))
    # Rounded, because sums of fractions can exceed a whole number by a trace.
    needed = math.ceil(round(max(load + long, usable) / threads, 6))
    return max(rules.least, min(rules.most, needed))


def enough_jobs(rules: PoolRules, seconds: float, *, threads: int = 1) -> int:
    """Return how many due jobs of so many seconds need the whole pool: more of them need not be counted."""
    return math.ceil(rules.most * threads / max(_LEAST, _threads_each(rules, seconds)))


def _threads_each(rules: PoolRules, seconds: float) -> float:
    """Return what part of a thread a due job of so many seconds needs."""
    return min(1.0, seconds / rules.clear_in) if rules.jobs_each is None else 1 / rules.jobs_each


def share(total: int, mosts: Mapping[str, int]) -> dict[str, int]:
    """Divide processes between supervisors, each of which may run at most so many.

    The shares are even; what cannot be divided goes to the first. All supervisors come to the same answer.
    """
    shares = dict.fromkeys(sorted(mosts), 0)
    while total > 0 and (able := [key for key in shares if shares[key] < mosts[key]]):
        each = max(1, total // len(able))
        for key in able[:total]:
            given = min(each, mosts[key] - shares[key])
            shares[key] += given
            total -= given
    return shares


@dataclass(frozen=True, slots=True)
class Peers:
    """This supervisor, which may run `most` processes, and the living ones whose pools have the same work.

    `own` is the key of this one in the heartbeats, and `others` are the reports of the others there.
    """

    own: str
    most: int
    others: Sequence[SupervisorReport] = ()

    @property
    def most_together(self) -> int:
        """How many processes all of them may run."""
        return self.most + sum(report.most_workers or 0 for report in self.others)

    @property
    def busy_threads(self) -> list[BusyThread]:
        """The jobs that the others run."""
        jobs = [(job, report.seconds_ago) for report in self.others for worker in report.workers for job in worker.jobs]
        return [BusyThread(job.seconds + ago) for job, ago in jobs]

    def share(self, total: int) -> int:
        """Return this supervisor's part of so many processes."""
        return share(total, self._mosts)[self.own]

    def share_of_free(self, total: int, *, running: int) -> int:
        """Return how many processes this supervisor may start now, while it runs so many.

        A worker that ends after its job still counts. What is free is divided between those that run less than their
        share, so that two of them do not take the same place.
        """
        runs = {report.key: len(report.workers) for report in self.others} | {self.own: running}
        missing = {key: max(0, part - runs[key]) for key, part in share(total, self._mosts).items()}
        return share(total - sum(runs.values()), missing)[self.own]

    @property
    def _mosts(self) -> dict[str, int]:
        return {report.key: report.most_workers or 0 for report in self.others} | {self.own: self.most}


class MeanRunTimes:
    """How long jobs usually run, by queue and by name: moving means of the attempts that have ended."""

    def __init__(self) -> None:
        self._queues: dict[str, float] = {}
        self._names: dict[str, float] = {}
        self._runs: Counter[str] = Counter()
        # By queue and name, which run of the queue was the latest one of this name.
        self._latest_runs: dict[tuple[str, str], int] = {}

    def add(self, attempts: Iterable[EndedAttempt]) -> None:
        """Note attempts that have ended."""
        for attempt in attempts:
            self._runs[attempt.queue] += 1
            self._latest_runs[attempt.queue, attempt.name] = self._runs[attempt.queue]
            for means, key in ((self._queues, attempt.queue), (self._names, attempt.name)):
                before = means.get(key, attempt.seconds)
                means[key] = before + _LATEST * (attempt.seconds - before)

    def of_queue(self, queue: str, names: Collection[str] = ()) -> float:
        """Return how long a waiting job of this queue is expected to run, in seconds.

        `names` are those of the jobs that workers have taken from the queue last. The mean says nothing about names
        that have not run lately: the jobs behind them are likely to be new, too, and count as a second.
        """
        mean = self._queues.get(queue, UNKNOWN_SECONDS)
        if not names or mean >= UNKNOWN_SECONDS:
            return mean
        new = sum(not self._has_run_lately(queue, name) for name in names)
        return mean + (UNKNOWN_SECONDS - mean) * new / len(names)

    def of_name(self, name: str) -> float:
        """Return the mean for a job with this name, in seconds."""
        return self._names.get(name, UNKNOWN_SECONDS)

    def _has_run_lately(self, queue: str, name: str) -> bool:
        latest = self._latest_runs.get((queue, name))
        return latest is not None and self._runs[queue] - latest < _FORGOTTEN_AFTER
