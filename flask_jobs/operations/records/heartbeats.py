"""The roster: what each supervisor reports of its workers to the store, and what about them needs an operator."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Any

from ... import clock
from ...background import PeriodicThread, RunsPeriodically
from ...driver import Driver, KeepsNotes
from ...errors import ConnectionLost, StoreRefused
from ...pushes import LONGEST_NOTE
from ...store import Store, Tally
from ...stored import StoredNote
from ..findings import Finding
from ..formatting import duration
from .notes import HEARTBEATS, NoteStore

SILENT_AFTER = 45.0
"""Seconds without a report after which a supervisor counts as gone."""

OLD_CODE_AFTER = 600.0
"""Seconds for which workers may run older code than others, as during a deploy."""

MANY_DEATHS, DEATHS_WITHIN = 3, 600.0
"""How many workers of a host may die within so many seconds before that is a finding."""

LONG_RUN = 60.0
"""Seconds after which a job may be unusually long."""


# Seconds between two reports, and between two looks whether workers have started, ended or paused.
_REPORT_EVERY, _LOOK_EVERY = 10.0, 1.0


READ_REPORTS = 1_000
"""How many reports are read."""

MARK_SECONDS = 60.0
"""How long a queue counts as served, at most, after its last worker was killed."""

# Seconds between two marks, and how long the end of the block waits until the marks are removed.
_MARK_EVERY = MARK_SECONDS / 4

# Two counts of one key end at least `MARK_SECONDS` apart. A store may compute the end of a count again at each call.
_SAME_END = 1.0


@dataclass(frozen=True, slots=True)
class RunningJob:
    """A job that a worker runs, and for how many seconds. `limit` is its time limit in seconds, 0 for none."""

    id: str
    name: str
    queue: str
    attempt: int
    seconds: float
    limit: float = 0.0


@dataclass(frozen=True, slots=True)
class WorkerReport:
    """A worker process. `is_ready` is false while it starts. `is_paused`: it takes no jobs.

    `memory` is the resident memory in bytes, and `done` how many jobs the process has done. They are None if the system
    or an earlier release does not tell them. `is_stopping`: it finishes its jobs and takes no new ones.
    """

    number: int
    pid: int
    is_ready: bool = True
    jobs: tuple[RunningJob, ...] = ()
    is_paused: bool = False
    memory: int | None = None
    done: int | None = None
    is_stopping: bool = False


@dataclass(frozen=True, slots=True)
class WorkerDeath:
    """The unexpected end of a worker process, so many seconds ago."""

    cause: str
    seconds_ago: float


@dataclass(frozen=True, slots=True)
class SupervisorReport:
    """The state of one `flask jobs work`.

    `version` is the app's JOBS_VERSION. `most_workers` is set if the number of workers follows the load. The report was
    written `seconds_ago`; `up_seconds` and the other durations were measured then.
    """

    host: str
    pid: int
    queues: tuple[str, ...]
    up_seconds: float
    name: str | None = None
    version: str | None = None
    is_paused: bool = False
    workers: tuple[WorkerReport, ...] = ()
    deaths: tuple[WorkerDeath, ...] = ()
    most_workers: int | None = None
    seconds_ago: float = 0.0

    @property
    def key(self) -> str:
        """The key of the supervisor in the roster."""
        return supervisor_key(self.host, self.pid)

    @property
    def is_silent(self) -> bool:
        """Whether the supervisor has missed several reports without having said that it ends."""
        return self.seconds_ago > SILENT_AFTER

    @property
    def is_draining(self) -> bool:
        """Whether all workers are shutting down, and some still have a job to finish."""
        return all(worker.is_stopping for worker in self.workers) and any(worker.jobs for worker in self.workers)

    @property
    def started_ago(self) -> float:
        """For how many seconds the supervisor exists."""
        return self.up_seconds + self.seconds_ago


class SupervisorHeartbeat(RunsPeriodically):
    """Within the block, reports the state of a supervisor every ten seconds, and when its workers change.

    The end of the block deletes the report.
    """

    def __init__(self, driver: KeepsNotes, report: Callable[[], SupervisorReport]) -> None:
        self._driver = driver
        self._report = report
        self._key = ""
        self._written: object = None
        self._written_at = float("-inf")
        self._thread = PeriodicThread(
            self._write_if_due,
            every=_LOOK_EVERY,
            name="supervisor-heartbeat",
            problem="Could not report the workers to the store",
            at_once=True,
            at_end=self._delete,
        )

    def _write_if_due(self) -> None:
        report, now = self._report(), clock.monotonic()
        states = [(worker.pid, worker.is_ready, worker.is_paused, worker.is_stopping) for worker in report.workers]
        # That a long job has ended is news, because `status` names it.
        long = [job.id for worker in report.workers for job in worker.jobs if job.seconds >= LONG_RUN]
        changing = (report.is_paused, len(report.deaths), states, long)
        if changing == self._written and now - self._written_at < _REPORT_EVERY:
            return
        # A failed report is repeated after the usual time, because the store may be away for long.
        self._written, self._written_at = changing, now
        if NoteStore(self._driver).write_if_possible(HEARTBEATS, {report.key: _text(report)}):
            self._key = report.key

    def _delete(self) -> None:
        if self._key:
            self._driver.delete_notes(HEARTBEATS.name, [self._key])


def read_heartbeats(source: Driver | NoteStore) -> list[SupervisorReport]:
    """Read the reports of all supervisors, by host. Empty if the driver keeps no notes, or its tables have none yet."""
    notes = NoteStore.of(source).newest(HEARTBEATS, limit=READ_REPORTS)
    reports = [report for note in notes if (report := _parse(note)) is not None]
    return sorted(reports, key=lambda report: (report.host, report.pid))


def check_heartbeats(reports: Sequence[SupervisorReport], *, retry_after: float) -> Iterator[Finding]:
    """Return what about the workers needs an operator. `retry_after` is the length of a lease in seconds."""
    live = [report for report in reports if not report.is_silent]
    for report in sorted(reports, key=lambda report: -report.seconds_ago):
        if report.is_silent and not any(_replaces(other, report) for other in live):
            yield _silence(report, retry_after)
    for host in dict.fromkeys(report.host for report in reports):
        deaths = [
            (death.seconds_ago + report.seconds_ago, death.cause)
            for report in reports
            for death in report.deaths
            if report.host == host and death.seconds_ago + report.seconds_ago <= DEATHS_WITHIN
        ]
        if len(deaths) >= MANY_DEATHS:
            problem = f"Workers on {host} keep dying: {len(deaths)} in ten minutes. The last one {min(deaths)[1]}."
            yield Finding("dying-workers", problem, "The log of `flask jobs work` names the jobs that ran.", host)
    yield from _old_code(live)


def _replaces(new: SupervisorReport, old: SupervisorReport) -> bool:
    """Whether the command was started again on its host after the old supervisor had fallen silent."""
    return (new.host, new.queues) == (old.host, old.queues) and new.started_ago < old.seconds_ago


def _silence(report: SupervisorReport, retry_after: float) -> Finding:
    left = retry_after - report.seconds_ago
    jobs = f"return to their queues within {duration(left)}" if left > 0 else "have returned to their queues"
    problem = (
        f"The workers on {report.host} (supervisor {report.pid}) have not reported for {duration(report.seconds_ago)}. "
        f"The jobs that they ran {jobs}."
    )
    advice = "See whether the host runs and reaches the store, and start `flask jobs work` there again."
    return Finding("silent-host", problem, advice, report.host)


def _old_code(live: Sequence[SupervisorReport]) -> Iterator[Finding]:
    """Compare versions with that of the supervisor that was started last."""
    known = [report for report in live if report.version is not None]
    if not known:
        return
    newest = min(known, key=lambda report: report.started_ago).version
    old = [report for report in known if report.version != newest]
    if not old:
        return
    last_old = min(report.started_ago for report in old)
    since = max(report.started_ago for report in known if report.version == newest and report.started_ago <= last_old)
    if since >= OLD_CODE_AFTER:
        hosts = ", ".join(dict.fromkeys(report.host for report in old))
        problem = (
            f"Workers on {hosts} run version {old[0].version}, while others have run {newest} for {duration(since)}."
        )
        yield Finding("old-code", problem, "Let them start again with `flask jobs restart`.", hosts)


def supervisor_key(host: str, pid: int) -> str:
    """The key of a supervisor in notes: a host's name may be of any length and letters."""
    name = host if host.isascii() and len(host) <= 100 and " " not in host else ""
    return f"{name or hashlib.sha256(host.encode('utf-8', 'replace')).hexdigest()}:{pid}"


def _text(report: SupervisorReport) -> str:
    text = json.dumps(asdict(report))
    if len(text) <= LONGEST_NOTE:
        return text
    # Hundreds of jobs at a time: their number matters more than their names.
    return json.dumps(asdict(replace(report, workers=tuple(replace(worker, jobs=()) for worker in report.workers))))


def _parse(note: StoredNote) -> SupervisorReport | None:
    """Return the report, or None for one that another release has written in a way that this one cannot read."""
    try:
        values: dict[str, Any] = json.loads(note.text)
        return SupervisorReport(
            host=str(values["host"]),
            pid=int(values["pid"]),
            queues=tuple(map(str, values["queues"])),
            up_seconds=float(values["up_seconds"]),
            name=values.get("name"),
            version=values.get("version"),
            is_paused=bool(values.get("is_paused")),
            workers=tuple(map(_worker, values.get("workers", ()))),
            deaths=tuple(
                WorkerDeath(death["cause"], float(death["seconds_ago"])) for death in values.get("deaths", ())
            ),
            most_workers=None if (most := values.get("most_workers")) is None else int(most),
            seconds_ago=max(note.age, 0.0),
        )
    except (ValueError, KeyError, TypeError, AttributeError):
        return None


def _worker(values: dict[str, Any]) -> WorkerReport:
    jobs = tuple(
        RunningJob(
            job["id"],
            job["name"],
            job["queue"],
            int(job["attempt"]),
            float(job["seconds"]),
            float(job.get("limit", 0.0)),
        )
        for job in values.get("jobs", ())
    )
    is_ready, is_paused = bool(values.get("is_ready", True)), bool(values.get("is_paused"))
    memory, done = (None if values.get(key) is None else int(values[key]) for key in ("memory", "done"))
    is_stopping = bool(values.get("is_stopping"))
    return WorkerReport(int(values["number"]), int(values["pid"]), is_ready, jobs, is_paused, memory, done, is_stopping)


class Marks:
    """The marks of one command. Each is an addition to a count, so that they can be taken back without those of others.

    Workers of earlier releases mark the same counts, and do not take their marks back.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        # By key: when the count ends, and how much of it was added here.
        self._added: dict[str, tuple[float, int]] = {}

    def add(self, queue: str) -> None:
        """Mark the queue as served by a living worker."""
        first, second = _keys(queue)
        # The end of a count in the store cannot be postponed, so a second count begins halfway through the first.
        if self._add(first).left < MARK_SECONDS / 2:
            self._add(second)

    def remove(self) -> None:
        """Take the marks back, because the workers have stopped."""
        while self._added:
            key, (ends, added) = self._added.popitem()
            if abs(self._store.tally(key, 0, seconds=MARK_SECONDS).ends - ends) > _SAME_END:
                continue  # the count has expired, and the present one is that of others
            if self._store.tally(key, -added, seconds=MARK_SECONDS).count < 0:
                self._store.clear(key)  # the count has expired between the two calls

    def _add(self, key: str) -> Tally:
        tally = self._store.tally(key, seconds=MARK_SECONDS)
        ends, added = self._added.get(key, (0.0, 0))
        self._added[key] = tally.ends, added + 1 if abs(tally.ends - ends) <= _SAME_END else 1
        return tally


def is_served(store: Store, queue: str) -> bool:
    """Whether a living worker serves the queue, or one was killed within the last minute."""
    return queue in served(store, [queue])


def served(store: Store, queues: Collection[str]) -> set[str]:
    """Return those queues that a living worker serves, or whose last one was killed within the last minute."""
    counts = store.counts([key for queue in queues for key in _keys(queue)])
    return {queue for queue in queues if any(counts[key] > 0 for key in _keys(queue))}


class QueueHeartbeat(RunsPeriodically):
    """Within the block, marks the queues as served, in a thread of its own because the store may answer slowly.

    The marks are removed as soon as `is_serving` returns false.
    """

    def __init__(self, store: Store, queues: Sequence[str], is_serving: Callable[[], bool] = lambda: True) -> None:
        self._is_serving = is_serving
        self._marks = Marks(store)
        self._queues = queues
        self._mark_at = float("-inf")
        self._thread = PeriodicThread(
            self._update,
            every=1.0,
            name="queue-heartbeat",
            problem="Could not mark queues as served",
            at_once=True,
            at_end=self._unmark,
        )

    def _update(self) -> None:
        if not self._is_serving():
            self._mark_at = float("-inf")
            self._unmark()
        elif clock.monotonic() >= self._mark_at:
            self._mark_at = clock.monotonic() + _MARK_EVERY
            self._mark()

    def _mark(self) -> None:
        with suppress(ConnectionLost, StoreRefused):  # the workers log that the store is away
            for queue in self._queues:
                self._marks.add(queue)

    def _unmark(self) -> None:
        with suppress(ConnectionLost, StoreRefused):
            self._marks.remove()


def _keys(queue: str) -> tuple[str, str]:
    return f"workers/serve/1/{queue}", f"workers/serve/2/{queue}"
