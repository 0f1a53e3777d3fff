"""Heartbeats, in which each supervisor reports on its workers."""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import takewhile
from typing import Any

from ... import clock
from ..._internal.threads import PeriodicThread, RunsPeriodically
from ...driver import Driver, KeepsNotes
from ...driver.notes import LONGEST_NOTE
from ...driver.stored import StoredNote
from ..findings import Finding
from ..formatting import duration
from .kinds import HEARTBEATS, NoteAccess

SILENT_AFTER = 45.0
"""Seconds without a heartbeat after which a supervisor is presumed dead."""

OLD_CODE_AFTER = 600.0
"""How long workers may run outdated code before an alert is raised, in seconds. This allows time for a deploy."""

MANY_DEATHS, DEATHS_WITHIN = 3, 600.0
"""An alert is raised if `MANY_DEATHS` workers die on one host within `DEATHS_WITHIN` seconds."""

LONG_RUN = 60.0
"""The minimum run time, in seconds, before a job can be reported as unusually long."""


# Seconds between heartbeats, and between checks for changed workers.
_REPORT_INTERVAL = 10.0
_POLL_INTERVAL = 1.0


READ_REPORTS = 1_000
"""The number of heartbeats read in one round trip."""

DATABASE_LOCK_ADVICE = "Commit or end the database transaction that holds the lock."


def describe_lock_wait(blocking_session: int | None) -> str:
    """Return the phrase for a wait for a database lock."""
    blocker = f" behind session {blocking_session}" if blocking_session else ""
    return f"waiting for a database lock{blocker}"


@dataclass(frozen=True, slots=True)
class RunningJob:
    """A running job. `seconds` is its run time so far. `limit` is its timeout in seconds, where 0 means no timeout.

    `progressed_ago` is the seconds since its supervisor saw new progress or a new checkpoint, if it ever has.
    `blocking_session` is the database's id of the session whose lock the job waits for, if the server names it.
    """

    id: str
    name: str
    queue: str
    attempt: int
    seconds: float
    limit: float = 0.0
    progressed_ago: float | None = None
    waits_for_database_lock: bool = False
    blocking_session: int | None = None

    @property
    def quiet_seconds(self) -> float:
        """The seconds since the job started or last made progress."""
        return self.seconds if self.progressed_ago is None else self.progressed_ago

    @property
    def lock_wait(self) -> str:
        """A phrase that describes the job's wait for a database lock. It is empty if no wait is known."""
        return describe_lock_wait(self.blocking_session) if self.waits_for_database_lock else ""


@dataclass(frozen=True, slots=True)
class WorkerReport:
    """A worker process. `is_ready` is false during startup, and `is_stopping` is true during graceful shutdown.

    `memory` is its resident size in bytes, and `done` is its job count. Either is None if it was not reported.
    `is_in_maintenance` means that the worker fetches no jobs because of JOBS_MAINTENANCE, and `is_unresponsive` that it
    is frozen or blocked outside a job. `lock_wait` describes a thread's wait for a database lock, in a job or not.
    """

    number: int
    pid: int
    is_ready: bool = True
    jobs: tuple[RunningJob, ...] = ()
    is_paused: bool = False
    memory: int | None = None
    done: int | None = None
    is_stopping: bool = False
    is_in_maintenance: bool = False
    is_unresponsive: bool = False
    lock_wait: str = ""


@dataclass(frozen=True, slots=True)
class WorkerDeath:
    """An unexpected exit of a worker process, and the names of the jobs that it was running.

    `was_blocked` means that it was killed while it waited for a database lock, which `cause` then describes.
    """

    cause: str
    seconds_ago: float
    job_names: tuple[str, ...] = ()
    was_blocked: bool = False


@dataclass(frozen=True, slots=True)
class SupervisorReport:
    """The heartbeat of one pool of a `flask jobs work` command. `seconds_ago` is the age of the durations it contains.

    `version` is the app's `JOBS_VERSION`. `most_workers` is set if the pool autoscales. If `is_pool`, `name` is a key
    of `JOBS_POOLS`. `position` numbers a command's heartbeats. `is_restarting` means that a restart is pending.
    `is_closed` means that the pool has no workers and will start none, while other pools are still running.
    If the pool serves ``*``, `queues` has the current matches, and `queue_pattern` the list as it was configured.
    `is_exiting_soon` means that the command is stopping, and will wait at most a minute for its jobs.
    `threads` per process, and an autoscaling pool's `min_workers`, are None if they were not reported.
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
    is_pool: bool = False
    position: int = 0
    is_restarting: bool = False
    is_closed: bool = False
    queue_pattern: tuple[str, ...] = ()
    is_exiting_soon: bool = False
    threads: int | None = None
    min_workers: int | None = None

    @property
    def configured_queues(self) -> tuple[str, ...]:
        """The queues with ``*`` unexpanded. Unlike `queues`, they are the same on every host and at any time."""
        return self.queue_pattern or self.queues

    @property
    def key(self) -> str:
        """The key of the supervisor's heartbeat."""
        return supervisor_key(self.host, self.pid, self.position)

    @property
    def is_silent(self) -> bool:
        """Whether the supervisor has missed several heartbeats."""
        return self.seconds_ago > SILENT_AFTER

    @property
    def jobs(self) -> list[RunningJob]:
        """The jobs that the workers are running."""
        return [job for worker in self.workers for job in worker.jobs]

    @property
    def is_draining(self) -> bool:
        """Whether all workers are shutting down, and the command is waiting for jobs to finish."""
        return self.is_closed or (bool(self.jobs) and all(worker.is_stopping for worker in self.workers))

    @property
    def started_ago(self) -> float:
        """Seconds since the supervisor started."""
        return self.up_seconds + self.seconds_ago


class SupervisorHeartbeat(RunsPeriodically):
    """Writes a heartbeat every ten seconds and whenever the workers change. Deletes the heartbeat on exit.

    `unlisted_queues` are the queues that the last write left out, because they did not fit or the write failed.
    """

    def __init__(self, driver: KeepsNotes, report: Callable[[], SupervisorReport]) -> None:
        self._driver = driver
        self._report = report
        self.unlisted_queues: Sequence[str] = ()
        self._key = ""
        self._written: object = None
        self._written_at = float("-inf")
        self._thread = PeriodicThread(
            self._write_if_due,
            every=_POLL_INTERVAL,
            name="supervisor-heartbeat",
            problem="Could not write the heartbeat",
            at_once=True,
            at_end=self._delete,
        )

    def _write_if_due(self) -> None:
        report = self._report()
        now = clock.monotonic()
        states = [replace(worker, jobs=(), memory=None, done=None) for worker in report.workers]
        # Report the end of a long job promptly, because `status` alerts on it.
        long = [job.id for job in report.jobs if job.seconds >= LONG_RUN]
        changing = (
            report.is_paused,
            report.is_restarting,
            report.is_closed,
            report.is_exiting_soon,
            [job.id for job in report.jobs if job.waits_for_database_lock],
            len(report.deaths),
            states,
            long,
            report.queues,
        )
        if changing == self._written and now - self._written_at < _REPORT_INTERVAL:
            return
        # A failed write is retried at the normal interval, because the outage may be a long one.
        self._written = changing
        self._written_at = now
        self._write(report)

    def _write(self, report: SupervisorReport) -> None:
        text = _text(report)
        listed = 0
        try:
            if NoteAccess(self._driver).write_if_possible(HEARTBEATS, {report.key: text}):
                self._key = report.key
                listed = len(json.loads(text)["queues"])
        finally:
            self.unlisted_queues = report.queues[listed:]

    def _delete(self) -> None:
        if self._key:
            self._driver.delete_notes(HEARTBEATS.name, [self._key])


def _read_notes(store: NoteAccess) -> Sequence[StoredNote]:
    first = store.newest(HEARTBEATS, limit=READ_REPORTS)
    if len(first) < READ_REPORTS:
        return first
    older = list(store.scan(HEARTBEATS, page_size=READ_REPORTS, before=(first[-1].at, first[-1].key)))
    # A heartbeat that was rewritten between two pages has moved to the front.
    rewritten = takewhile(lambda note: note.at >= first[0].at, store.scan(HEARTBEATS, page_size=READ_REPORTS))
    return list({note.key: note for note in (*first, *older, *rewritten)}.values())


def read_heartbeats(source: Driver | NoteAccess) -> list[SupervisorReport]:
    """Return the latest heartbeat of every supervisor, sorted by host."""
    notes = _read_notes(NoteAccess.of(source))
    reports = [report for note in notes if (report := _parse(note)) is not None]
    return sorted(reports, key=lambda report: (report.host, report.pid, report.position))


def running_since(driver: Driver, job_id: str) -> float | None:
    """Return the start of the job's running attempt, or None if no heartbeat reports it."""
    reports = read_heartbeats(driver)
    ages = (job.seconds + report.seconds_ago for report in reports for job in report.jobs if job.id == job_id)
    return next((clock.now() - age for age in ages), None)


def check_heartbeats(
    reports: Sequence[SupervisorReport], *, retry_after: float, has_late_jobs: Callable[[SupervisorReport], bool]
) -> Iterator[Finding]:
    """Yield alerts for silent hosts, crashing workers and outdated code. `retry_after` is the lease in seconds."""
    live = [report for report in reports if not report.is_silent]
    for report in sorted((one for one in reports if one.is_silent), key=lambda report: -report.seconds_ago):
        is_replaced = any(_replaces(other, report) for other in live)
        if not is_replaced and report.position == 0:
            yield _silence(report, retry_after)
        elif is_replaced and report.seconds_ago < retry_after and has_late_jobs(report):
            advice = "It has been replaced. To recover jobs sooner, lower the connection's retry_after."
            yield replace(_silence(report, retry_after), advice=advice)
    for host in dict.fromkeys(report.host for report in reports):
        deaths = [
            replace(death, seconds_ago=death.seconds_ago + report.seconds_ago)
            for report in reports
            for death in report.deaths
            if report.host == host and death.seconds_ago + report.seconds_ago <= DEATHS_WITHIN
        ]
        if len(deaths) >= MANY_DEATHS:
            yield _describe_deaths(host, deaths)
    yield from _old_code(live)


def _describe_deaths(host: str, deaths: Sequence[WorkerDeath]) -> Finding:
    title = f"Workers on {host} keep crashing"
    last = min(deaths, key=lambda death: death.seconds_ago)
    problem = f"{title}: {len(deaths)} have died in ten minutes. The last one {last.cause}."
    advice = "Check the log of `flask jobs work` for the jobs they were running."
    if blocked := sum(death.was_blocked for death in deaths):
        problem += f" {blocked} of them had to be killed while waiting for a database lock."
    if 2 * blocked > len(deaths):
        advice = (
            f"{DATABASE_LOCK_ADVICE} If it is a migration, let it finish. With a lock timeout on the app's "
            "connections, such a wait ends without a kill."
        )
    for name, count in Counter(name for death in deaths for name in death.job_names).most_common(1):
        if 2 * count > len(deaths):
            problem += f" {count} of them were running {name}."
            return Finding("dying-workers", problem, advice, host, title=title, job_name=name)
    return Finding("dying-workers", problem, advice, host, title=title)


def _replaces(new: SupervisorReport, old: SupervisorReport) -> bool:
    """Whether `new` was started on the same host and queues after `old` went silent."""
    is_same_pool = (new.host, new.configured_queues) == (old.host, old.configured_queues)
    return is_same_pool and new.started_ago < old.seconds_ago


def _silence(report: SupervisorReport, retry_after: float) -> Finding:
    left = retry_after - report.seconds_ago
    jobs = f"will be requeued within {duration(left)}" if left > 0 else "have been requeued"
    title = f"Host {report.host} is not reporting"
    silence = duration(report.seconds_ago)
    problem = f"{title}: supervisor {report.pid} sent its last heartbeat {silence} ago. Its jobs {jobs}."
    advice = "Check that the host is up and can reach the store, then restart `flask jobs work` on it."
    return Finding("silent-host", problem, advice, report.host, title=title)


def _old_code(live: Sequence[SupervisorReport]) -> Iterator[Finding]:
    """Yield an alert if workers keep running a different version than the most recently started supervisor."""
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
        yield Finding("old-code", problem, "Restart them with `flask jobs restart`.", hosts)


def supervisor_key(host: str, pid: int, position: int = 0) -> str:
    """Return the supervisor's note key. Host names that are not valid in a key are hashed."""
    name = host if host.isascii() and len(host) <= 100 and " " not in host else ""
    suffix = f":{position}" if position else ""
    return f"{name or hashlib.sha256(host.encode('utf-8', 'replace')).hexdigest()}:{pid}{suffix}"


def _text(report: SupervisorReport) -> str:
    text = json.dumps(asdict(report))
    if len(text) <= LONGEST_NOTE:
        return text
    # With hundreds of concurrent jobs the report does not fit into a note, so omit the jobs.
    report = replace(report, workers=tuple(replace(worker, jobs=()) for worker in report.workers))
    # `*` may match thousands of queues. Those that are omitted still count as served, because they are marked.
    while len(text := json.dumps(asdict(report))) > LONGEST_NOTE and report.queue_pattern and report.queues:
        report = replace(report, queues=report.queues[: len(report.queues) // 2])
    return text


def _parse(note: StoredNote) -> SupervisorReport | None:
    """Return the heartbeat, or None if its format is unknown."""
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
            deaths=tuple(map(_death, values.get("deaths", ()))),
            most_workers=None if (most := values.get("most_workers")) is None else int(most),
            min_workers=None if (fewest := values.get("min_workers")) is None else int(fewest),
            threads=None if (threads := values.get("threads")) is None else int(threads),
            seconds_ago=max(note.age, 0.0),
            is_pool=bool(values.get("is_pool")),
            position=int(values.get("position", 0)),
            is_restarting=bool(values.get("is_restarting")),
            is_exiting_soon=bool(values.get("is_exiting_soon")),
            is_closed=bool(values.get("is_closed")),
            queue_pattern=tuple(map(str, values.get("queue_pattern", ()))),
        )
    except (ValueError, KeyError, TypeError, AttributeError):
        return None


def _death(values: dict[str, Any]) -> WorkerDeath:
    job_names = tuple(values.get("job_names", ()))
    return WorkerDeath(values["cause"], float(values["seconds_ago"]), job_names, bool(values.get("was_blocked")))


def _worker(values: dict[str, Any]) -> WorkerReport:
    jobs = tuple(
        RunningJob(
            id=job["id"],
            name=job["name"],
            queue=job["queue"],
            attempt=int(job["attempt"]),
            seconds=float(job["seconds"]),
            limit=float(job.get("limit", 0.0)),
            progressed_ago=None if job.get("progressed_ago") is None else float(job["progressed_ago"]),
            waits_for_database_lock=bool(job.get("waits_for_database_lock")),
            blocking_session=job.get("blocking_session"),
        )
        for job in values.get("jobs", ())
    )
    is_ready = bool(values.get("is_ready", True))
    is_paused = bool(values.get("is_paused"))
    memory, done = (None if values.get(key) is None else int(values[key]) for key in ("memory", "done"))
    return WorkerReport(
        number=int(values["number"]),
        pid=int(values["pid"]),
        is_ready=is_ready,
        jobs=jobs,
        is_paused=is_paused,
        memory=memory,
        done=done,
        is_stopping=bool(values.get("is_stopping")),
        is_in_maintenance=bool(values.get("is_in_maintenance")),
        is_unresponsive=bool(values.get("is_unresponsive")),
        lock_wait=str(values.get("lock_wait", "")),
    )
