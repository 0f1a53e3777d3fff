"""Scales the number of worker processes with the load, between a minimum and a maximum."""

from __future__ import annotations

import logging
import math
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from statistics import median_low

from .. import clock
from .._internal import log
from .._internal.threads import CallThread
from ..driver import Driver, Pausable
from ..driver.operator_capabilities import MeasuresQueues
from ..errors import ConnectionLost, StoreRefused
from ..execution.attempt_log import EndedAttempt, read_attempts
from ..operations.notes.heartbeats import SupervisorReport, read_heartbeats
from ..scoreboard.layout import HeldEntry, ThreadView
from ..worker.settings import PoolRules, WorkSettings
from ..worker.wildcard import wait_for_jobs
from .slots import ProcessSlot

logger = logging.getLogger(__name__)

SCALE_DOWN_AFTER = 60
"""How long the pool must be larger than needed before idle workers are stopped, in seconds."""

# Seconds between backlog checks while all threads are busy.
_POLL_INTERVAL = 1.0

# The interval between heartbeat reads, and the initial delay, in seconds. The delay applies if processes are limited
# across hosts, and gives supervisors that started together time to send their heartbeats.
_READ_HEARTBEATS_EVERY = 5.0
_READ_HEARTBEATS_AFTER = 3.0

UNKNOWN_SECONDS = 1.0
"""The assumed run time of a job whose queue or name has no recorded runs."""

# The weight of the latest run in the moving average.
_SMOOTHING = 0.05

# The minimum fraction of a thread that a job is assumed to need.
_MIN_THREAD_FRACTION = 1e-6

# A run has almost no effect on the average once this many newer runs have been recorded for its queue.
_FORGOTTEN_AFTER = 100


class Autoscaler:
    """Activates and deactivates a supervisor's slots. An inactive slot starts no process.

    If the scoreboards show an idle thread, the pool is large enough. Due jobs are counted only while all threads are
    busy or there is no worker, and in a background thread, because the store may be slow.

    Pools with the same name on several hosts share the load. `key` identifies this supervisor in the heartbeats.
    """

    def __init__(
        self, settings: WorkSettings, rules: PoolRules, driver: Driver, slots: Sequence[ProcessSlot], *, key: str
    ) -> None:
        self._settings = settings
        self._rules = rules
        self._driver = driver
        self._slots = slots
        self._key = key
        self._peers = Peers(key, rules.max_processes)
        self._peers_expire_at = -math.inf
        self._run_times = MeanRunTimes()
        self._poller = CallThread("pool", blocks_signals=True)
        self._is_polling = False
        self._is_stopped = False
        self._has_been_idle = False
        self._desired = rules.min_processes
        # Two limits on active slots: this supervisor's share of the total, and the capacity that its peers leave free.
        self._share = self._room = rules.max_processes if rules.total is None else 0
        self._next_poll = -math.inf
        self._next_heartbeats = math.inf
        if rules.total is not None:
            self._next_poll = self._next_heartbeats = clock.monotonic() + _READ_HEARTBEATS_AFTER
        # The number of processes needed in each recent second.
        self._needed: deque[int] = deque(maxlen=SCALE_DOWN_AFTER)
        self._next_second = 0.0
        for slot in slots[min(rules.min_processes, self._room) :]:
            slot.is_inactive = True

    def start(self) -> None:
        """Start the thread that counts due jobs."""
        self._poller.start()

    def stop(self) -> None:
        """Stop counting due jobs."""
        self._is_stopped = True

    def record_attempts(self, message: bytes) -> None:
        """Update the mean run times from a worker's message."""
        self._run_times.add(read_attempts(message)[1])

    def adjust(self) -> None:
        """Scale up if the workers cannot keep up, and scale down if there are more than needed."""
        now = clock.monotonic()
        active_slots = self._active_slots()
        views = [view for slot in active_slots if slot.process and slot.process.is_ready for view in slot.views()]
        busy = [view for view in views if view.has_work]
        self._record_demand(math.ceil(len(busy) / self._settings.threads), now)
        # Between two short jobs a busy thread looks idle for a moment.
        is_idle = len(busy) < len(views)
        if is_idle and self._has_been_idle:
            self._desired = 0
        self._has_been_idle = is_idle
        must_count = not is_idle and bool(views or not active_slots) and now >= self._next_poll
        if (must_count or now >= self._next_heartbeats) and not self._is_polling:
            self._is_polling = True
            busy_threads = [self._busy_thread(view, now) for view in busy] if must_count else None
            held = [job for view in busy for job in view.unsettled]
            self._poller.call(partial(self._poll, busy_threads, held, must_wait=not active_slots))
        started = sum(slot.process is not None or slot.not_before > now for slot in active_slots)
        target = min(max(self._rules.min_processes, self._desired), self._share, self._room)
        self._resize(max(started, target), active_slots, now)
        self._scale_down(started)

    def _active_slots(self) -> list[ProcessSlot]:
        return [slot for slot in self._slots if slot.needs_worker]

    def _record_demand(self, needed: int, now: float) -> None:
        if now >= self._next_second:
            self._next_second = now + 1.0
            self._needed.append(needed)
        elif self._needed:
            self._needed[-1] = max(self._needed[-1], needed)

    def _busy_thread(self, view: ThreadView, now: float) -> BusyThread:
        job = view.current_job
        running = view.running
        if job is None:
            return BusyThread(0.0)
        elapsed = 0.0 if running is None else now - running.began
        return BusyThread(elapsed, self._run_times.of_name(job.name), queue=job.queue, name=job.name)

    def _poll(self, busy_threads: Sequence[BusyThread] | None, held: Sequence[HeldEntry], *, must_wait: bool) -> None:
        """Read the peers' heartbeats when due. If `busy_threads` is given, also update the desired process count."""
        began = clock.monotonic()
        try:
            with suppress(ConnectionLost, StoreRefused):  # keep the pool size; the workers log the error
                if began >= min(self._peers_expire_at, self._next_heartbeats):
                    self._peers = self._read_peers()
                    self._peers_expire_at = began + _READ_HEARTBEATS_EVERY
                if busy_threads is not None:
                    self._desired = self._decide(self._peers, busy_threads, held, must_wait=must_wait)
        finally:
            # After an idle period, allow two polls in quick succession: the first often sees only the start of a burst.
            self._next_poll = max(self._next_poll, began - _POLL_INTERVAL) + _POLL_INTERVAL
            if self._rules.total is not None and began >= self._next_heartbeats:
                self._next_heartbeats = began + _READ_HEARTBEATS_EVERY
            self._is_polling = False

    def _read_peers(self) -> Peers:
        """Find peers in the heartbeats. Unnamed pools are peers if they serve the same queues."""
        work = (self._settings.name, self._settings.worker.queues)
        total = self._rules.total
        others = [
            report
            for report in read_heartbeats(self._driver)
            if report.most_workers is not None
            and not report.is_silent
            and (report.name, report.configured_queues) == work
            and report.key != self._key
        ]
        peers = Peers(self._key, self._rules.max_processes, others)
        if total is not None:
            running = sum(slot.process is not None for slot in self._slots)
            self._share = peers.share(total)
            self._room = len(self._active_slots()) + peers.share_of_free(total, running=running)
        return peers

    def _decide(
        self, peers: Peers, busy_threads: Sequence[BusyThread], held: Sequence[HeldEntry], *, must_wait: bool
    ) -> int:
        """Count the due jobs, and return this supervisor's share of the required processes."""
        limit = min(peers.combined_max, self._rules.total or peers.combined_max)
        combined = replace(self._rules, min_processes=0, max_processes=limit)
        backlogs = self._backlogs(combined, held, busy_threads)
        if must_wait and not any(backlog.jobs for backlog in backlogs):
            worker = self._settings.worker
            timeout = min(worker.sleep, _READ_HEARTBEATS_EVERY)
            wait_for_jobs(
                self._driver, worker.queues, worker.wildcard, timeout=timeout, stopping=lambda: self._is_stopped
            )
            backlogs = self._backlogs(combined, held, busy_threads)
        busy_threads = [*busy_threads, *peers.busy_threads]
        return peers.share(desired_processes(combined, backlogs, busy_threads, threads=self._settings.threads))

    def _backlogs(self, rules: PoolRules, held: Sequence[HeldEntry], busy: Sequence[BusyThread]) -> list[Backlog]:
        """Count each queue's due jobs, stopping at the number that would saturate the pool."""
        driver = self._driver
        names = defaultdict[str, list[str]](list)
        for job in held:
            names[job.queue].append(job.name)
        paused = driver.paused() if isinstance(driver, Pausable) else {}
        queues = [queue for queue in self._settings.worker.find_queues() if queue not in paused]
        elapsed = self._run_times.estimate_from_running(busy)
        seconds = {
            queue: max(self._run_times.of_queue(queue, names[queue]), elapsed.get(queue, 0.0)) for queue in queues
        }
        if isinstance(driver, MeasuresQueues) and queues:
            count_limit = saturating_jobs(rules, min(seconds.values()), threads=self._settings.threads)
            sizes = {queue: levels.sizes for queue, levels in driver.levels_of(queues, upto=count_limit).items()}
        else:
            sizes = {queue: driver.size(queue) for queue in queues}
        return [Backlog(size.ready, seconds[queue], size.waiting, size.reserved) for queue, size in sizes.items()]

    def _resize(self, target: int, active_slots: Sequence[ProcessSlot], now: float) -> None:
        """Activate slots, or deactivate empty ones, until `target` are active."""
        if target > len(active_slots):
            self._needed.clear()
            inactive = [slot for slot in self._slots if slot.is_inactive and not slot.is_closed]
            # A worker that is shutting down still occupies its slot.
            inactive.sort(key=lambda slot: slot.process is not None)
            for slot in inactive[: target - len(active_slots)]:
                slot.is_inactive = False
        # A slot stays active after its worker dies, so that no other slot bypasses the restart delay.
        unused = [slot for slot in reversed(active_slots) if slot.process is None and slot.not_before <= now]
        for slot in unused[: max(0, len(active_slots) - target)]:
            slot.is_inactive = True

    def _scale_down(self, started: int) -> None:
        """Stop workers that exceed this supervisor's share, and idle workers that were not needed for a minute.

        The newest workers are stopped first. A busy worker finishes its job.
        """
        has_full_window = len(self._needed) == SCALE_DOWN_AFTER
        surplus = started - max(self._rules.min_processes, *self._needed) if has_full_window else 0
        excess = started - self._share
        if surplus <= 0 and excess <= 0:
            return
        processes = [(slot, slot.process) for slot in self._active_slots() if slot.process is not None]
        idle = [pair for pair in processes if pair[1].is_ready and not any(view.has_work for view in pair[0].views())]
        others = [pair for pair in processes if pair not in idle]
        for group in (idle, others):
            group.sort(key=lambda pair: (pair[1].started_at, pair[0].number), reverse=True)
        leaving = idle[: max(surplus, excess)]
        for slot, process in leaving + others[: max(0, excess - len(leaving))]:
            log.write(logger, logging.INFO, "Worker %d is stopping: scaling down.", slot.number)
            slot.is_inactive = True
            # A job that the worker has just fetched still runs to completion.
            process.stop()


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
    queue: str = ""
    name: str = ""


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
        for ended in attempts:
            self._runs[ended.queue] += 1
            self._latest_runs[ended.queue, ended.name] = self._runs[ended.queue]
            for means, key in ((self._queues, ended.queue), (self._names, ended.name)):
                before = means.get(key, ended.seconds)
                means[key] = before + _SMOOTHING * (ended.seconds - before)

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

    def estimate_from_running(self, busy: Sequence[BusyThread]) -> dict[str, float]:
        """Return the median elapsed time of each queue's running jobs, in seconds. The means do not cover them yet.

        A job without recent runs is assumed to take as long as the oldest running job of its name. The median keeps one
        long job among short ones from inflating the estimate.
        """
        longest: dict[str, float] = defaultdict(float)
        for thread in busy:
            longest[thread.name] = max(longest[thread.name], thread.seconds)
        elapsed: dict[str, list[float]] = defaultdict(list)
        for thread in busy:
            is_known = self._has_run_recently(thread.queue, thread.name)
            elapsed[thread.queue].append(thread.seconds if is_known else longest[thread.name])
        return {queue: median_low(seconds) for queue, seconds in elapsed.items()}

    def _has_run_recently(self, queue: str, name: str) -> bool:
        latest = self._latest_runs.get((queue, name))
        return latest is not None and self._runs[queue] - latest < _FORGOTTEN_AFTER
