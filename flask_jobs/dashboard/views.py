"""The overview, and the pages for queues, schedules, workers, locks and the audit log."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from itertools import groupby
from typing import Any

from flask import Response, request

from .. import clock
from ..driver import Inspectable, KeepsNotes, Pausable, StoresFailedJobs, validation
from ..driver.stored import State, StoredJob
from ..operations import documents
from ..operations.circuits import read_circuits
from ..operations.health.availability import find_problems
from ..operations.health.metrics import metrics_of_all_hosts
from ..operations.health.snapshot import Snapshot
from ..operations.health.status import STATUS_NOTES, read_queue_findings, read_status
from ..operations.jobs.browsing import listed_jobs
from ..operations.jobs.scheduled_runs import list_open_checks, read_outcomes, summarize_row_jobs
from ..operations.jobs.selection import Selection
from ..operations.locks import read_lock_overview
from ..operations.notes.audit_log import read_actions
from ..operations.notes.deploys import READ_DEPLOYS, read_deploys
from ..operations.notes.heartbeats import SupervisorReport, read_heartbeats
from ..operations.notes.kinds import DEPLOYS, NoteAccess, store_time
from ..operations.notes.queue_sizes import last_counted, read_rates
from ..operations.notes.stats import HOUR, read_stats, sum_stats
from ..operations.queues import QueueStatus, active_queues, read_queue, read_queues
from ..operations.schedules import add_dispatches, read_schedules
from ..serializer.index_keys import DISCARDED_TAG
from .charts import Hour
from .job_views import describe_state
from .redaction import redact_action
from .responses import DashboardRequest, wants_json
from .waiting import format_state_counts

_TICKS = 3
"""The number of past ticks shown per schedule."""

_NEXT = 10
"""The number of upcoming jobs shown for a queue."""

_LOCKS = 20
"""The maximum number of entries in the lists of locks and rate-limited jobs. Each entry requires a job lookup."""

_ACTIONS = 50
"""The page size of the audit log."""


def overview(current: DashboardRequest) -> Response:
    """Show the current alerts, followed by the queues."""
    driver = current.bound.require(Inspectable)
    store_findings = find_problems(current.connection, driver)
    notes = NoteAccess(driver, {**STATUS_NOTES, DEPLOYS: READ_DEPLOYS})
    status = read_status(current.bound, store_findings, notes=notes)
    current.last_known.keep(status.queues)
    now = clock.now()
    supervisors = status.supervisors
    minutes = status.minutes
    is_empty = not (
        minutes
        or status.findings
        or status.failed
        or status.discarded
        or supervisors
        or any(map(_has_jobs, status.queues))
    )
    return current.show(
        "overview.html",
        status.document(current.settings),
        counted=last_counted(notes),
        status=status,
        figures=None if status.last_hour is None else documents.stats(status.last_hour),
        hour=Hour.of(minutes, now, deploys=read_deploys(notes)) if minutes else None,
        hours={queue.name: Hour.of(minutes, now, queue=queue.name) for queue in status.queues} if minutes else {},
        late=_late_queues(current, status.queues),
        rates=status.rates,
        workers=_workers(supervisors),
        is_empty=is_empty,
        elsewhere={} if status.findings or wants_json() else current.count_alerts(besides=current.connection),
        discarded_tag=DISCARDED_TAG,
    )


def queues(current: DashboardRequest) -> Response:
    """Show the queues, with buttons that pause and resume them."""
    driver = current.bound.require(Inspectable)
    supervisors = read_heartbeats(driver)
    now = clock.now()
    minutes = read_stats(driver, since=now - HOUR)
    found = read_queues(driver, also=[current.settings.queue, *active_queues(minutes)], supervisors=supervisors)
    current.last_known.keep(found)
    document = {"queues": [documents.queue(queue) for queue in found]}
    return current.show(
        "queues.html",
        document,
        queues=found,
        workers=_workers(supervisors),
        late=_late_queues(current, found),
        rates=read_rates(driver, now=store_time(driver), supervisors=supervisors),
        hours={queue.name: Hour.of(minutes, now, queue=queue.name) for queue in found} if minutes else {},
        can_pause=isinstance(driver, Pausable),
    )


def queue(current: DashboardRequest, queue: str) -> Response:
    """Show a queue's running jobs, upcoming jobs and workers."""
    driver = current.bound.require(Inspectable)
    name = validation.queue_name(queue)
    notes = NoteAccess(driver, {**STATUS_NOTES, DEPLOYS: READ_DEPLOYS})
    supervisors = read_heartbeats(notes)
    status = read_queue(driver, name, supervisors)
    now = clock.now()
    upto = store_time(driver)
    minutes = read_stats(notes, since=now - HOUR)
    waiting = status.size.ready + status.size.delayed + status.size.waiting

    def row(job: StoredJob) -> dict[str, Any]:
        return {
            "id": job.envelope.id,
            "document": current.redact(documents.stored_job(job)),
            "state_text": documents.state_text(job, now),
            **describe_state(job, now),
            "about": current.summary(job.envelope),
        }

    ready = [*listed_jobs(driver, queue=name, state=State.READY, after=None, limit=_NEXT, convert=row)]
    workers = [supervisor for supervisor in supervisors if name in supervisor.queues and not supervisor.is_silent]
    running = [
        (supervisor, worker.pid, job)
        for supervisor in supervisors
        for worker in supervisor.workers
        for job in worker.jobs
        if job.queue == name and not supervisor.is_silent
    ]
    rates = read_rates(driver, now=upto, supervisors=supervisors, backlogs={name: (status.size.ready, status.waiting)})
    late_after = current.state.config.queue_is_late_after
    snapshot = Snapshot(
        connection=current.settings,
        late_after=late_after,
        now=upto,
        host_time=now,
        supervisors=supervisors,
        queues=[status],
        minutes=minutes,
        rates=rates,
    )
    return current.show(
        "queue.html",
        {**documents.queue(status), "next": [{**row["document"], "state_text": row["state_text"]} for row in ready]},
        queue=status,
        findings=read_queue_findings(current.bound, snapshot, notes),
        counts=format_state_counts(driver, [status.size], queue=name),
        is_late=bool(_late_queues(current, [status])),
        rate=rates.get(name),
        figures=documents.stats(sum_stats(minutes.values()).total(queue=name)) if minutes else None,
        hour=Hour.of(minutes, now, queue=name, deploys=read_deploys(notes)) if minutes else None,
        selection=Selection(upto, f"queue:{name}", name, total=waiting) if waiting else None,
        running=running,
        next=ready,
        workers=workers,
        failed=driver.count_failed(queue=name) if isinstance(driver, StoresFailedJobs) else None,
        can_pause=isinstance(driver, Pausable),
    )


def workers(current: DashboardRequest) -> Response:
    """Show the workers by host, with their current jobs."""
    supervisors = read_heartbeats(current.driver)
    hosts = [(host, list(group)) for host, group in groupby(supervisors, key=lambda supervisor: supervisor.host)]
    document = {"supervisors": [asdict(supervisor) for supervisor in supervisors]}
    can_control = isinstance(current.driver, KeepsNotes)
    return current.show("workers.html", document, hosts=hosts, supervisors=supervisors, can_control=can_control)


def schedules(current: DashboardRequest) -> Response:
    """List the schedules, with their upcoming runs and recent outcomes."""
    driver = current.driver
    found = add_dispatches(driver, read_schedules(current.bound, now=store_time(driver)))
    outcomes = read_outcomes(current.bound, found, last=_TICKS)
    document = {"schedules": [documents.schedule(status, outcomes) for status in found]}
    rows = [
        (
            status,
            [(tick, outcomes[tick]) for tick in status.runs[:_TICKS]],
            [(tick, outcomes[tick]) for tick in list_open_checks(status, outcomes, last=_TICKS)],
        )
        for status in found
    ]
    return current.show("schedules.html", document, schedules=rows, row_jobs=summarize_row_jobs(current.bound, found))


def locks(current: DashboardRequest) -> Response:
    """Show the locks, rate limits and open circuits that block jobs."""
    found = read_lock_overview(current.bound, limit=_LOCKS)
    circuits, are_circuits_partial = read_circuits(current.bound, limit=_LOCKS)
    document = {
        "lines": [current.redact(documents.line(line)) for line in found.lines],
        "locks": [current.redact(documents.slot(lock)) for lock in found.locks],
        "waiting": [current.redact(documents.slot(turn)) for turn in found.waiting],
        "limiters": [backlog.document() for backlog in found.limiters],
        "truncated": found.truncated,
        "circuits": [current.redact(circuit.document()) for circuit in circuits],
        "circuits_partial": are_circuits_partial,
    }
    return current.show(
        "locks.html",
        document,
        locks=found.locks,
        lines=found.lines,
        limiters=found.limiters,
        truncated=found.truncated,
        circuits=circuits,
        are_circuits_partial=are_circuits_partial,
    )


def log(current: DashboardRequest) -> Response:
    """Show the audit log, newest first."""
    found = read_actions(current.driver, before=request.args.get("before"), limit=_ACTIONS)
    found = found if current.access.may_act else [*map(redact_action, found)]
    document = {"actions": [documents.action(action) for action in found]}
    last = found[-1].key if len(found) == _ACTIONS else None
    return current.show("log.html", document, actions=found, last=last)


def metrics(current: DashboardRequest) -> Response:
    """Serve the Prometheus metrics of all hosts."""
    response = metrics_of_all_hosts(current.bound)
    return Response(response.text, response.status, content_type=response.content_type)


def _late_queues(current: DashboardRequest, queues: Sequence[QueueStatus]) -> set[str]:
    """Return the names of the queues whose latency exceeds their threshold."""
    late_after = current.state.config.queue_is_late_after
    return {queue.name for queue in queues if queue.waiting > late_after(queue.name)}


def _workers(supervisors: Sequence[SupervisorReport]) -> Counter[str]:
    """Count the active worker processes per queue, according to their heartbeats."""
    live = [supervisor for supervisor in supervisors if not supervisor.is_silent]
    return Counter(queue for one in live for queue in one.queues for worker in one.workers if not worker.is_stopping)


def _has_jobs(queue: QueueStatus) -> bool:
    return bool(queue.size.ready or queue.size.delayed or queue.size.reserved or queue.size.waiting)
