"""`flask jobs work` as a supervisor, or as a worker without one: with schedules, records and findings.

The worker processes of a supervisor start faster, because they do not import this module.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from pathlib import Path

import click

from .. import clock, log
from ..cli.parameters import is_given
from ..cli.target import CommandTarget
from ..driver import Inspectable, KeepsLocks, KeepsNotes, KeepsSchedules
from ..errors import ConnectionLost, StoreRefused
from ..events import ConnectionEvents
from ..execution.attempt_log import AttemptLog
from ..operations.findings import Finding
from ..operations.health.checks import check_clock, check_jobs, check_server, check_time_limits, collect_warnings
from ..operations.health.metrics import LatestStatus, metrics, pool_name
from ..operations.health.status import StoreStatus, read_findings
from ..operations.jobs.browsing import group_new
from ..operations.records.deploys import DeployLog
from ..operations.records.heartbeats import Presence, RosterEntry, SupervisorReport
from ..operations.records.queue_sizes import LevelKeeper
from ..operations.records.stats import Figures, fold
from ..portability import can_supervise
from ..scheduling.scheduler import expire_removed
from ..worker import stopping
from ..worker.context import WorkerContext
from ..worker.main import (
    WORKER_NAME,
    create_scheduler,
    create_statement_canceller,
    create_threads,
    maintenance_check,
    memory_limit,
    set_process_title,
)
from ..worker.outage import Outage, sleep
from ..worker.settings import WorkerSettings, WorkSettings
from ..worker.signals import BusyFlag, PauseSignals, SignalReporter
from ..worker.stopping import StopReason
from .leader import Duty, FindingWatch
from .probe_server import answering
from .probes import Probes
from .recorder import Recorder
from .spawn.fork_server import Template
from .supervisor import Supervisor

logger = logging.getLogger(__name__)

# Seconds between two checks for a restart request.
_CHECK_RESTART_EVERY = 2.0

# The same for a request that `flask jobs restart` of an earlier release has made.
_CHECK_OLD_RESTART_EVERY = 10.0

# Seconds between two checks of a database, which compare all its tables. Redis is asked one question in each round.
_CHECK_TABLES_EVERY = 300.0

# Seconds between two searches for schedules that were removed from the code.
_EXPIRE_SCHEDULES_EVERY = 3_600.0


def supervise(
    target: CommandTarget,
    settings: WorkSettings,
    command: Sequence[str] | None,
    template: Template | None,
    *,
    in_process: bool,
    health_port: tuple[str, int] | None,
    heartbeat: Path | None,
) -> int:
    """Prepare the store, run a supervisor or a worker without one, and return the exit code.

    `command` starts the worker processes of the supervisor; None: there is no supervisor.
    """
    if command is None and (health_port or heartbeat):
        raise click.UsageError("--health-port and --heartbeat need a supervisor: leave out --in-process.")
    probes = Probes(sleep=settings.worker.sleep)
    with answering(probes, health_port, heartbeat):
        reason = _prepare_store(target, settings.worker)
        if reason is not None:
            return reason.exit_code
        return _run(target, settings, command, probes, template, in_process=in_process)


def _prepare_store(target: CommandTarget, settings: WorkerSettings) -> StopReason | None:
    """Prepare the store for jobs, and wait for it while it is away. Return a reason to stop if that takes too long.

    An error that the store answers with, such as a missing right to create tables, is raised at once.
    """
    outage, began = Outage(), clock.monotonic()

    def stop_reason() -> StopReason | None:
        if outage.has_lasted(settings.give_up_after):
            return StopReason.STORE_AWAY
        is_late = settings.max_time is not None and clock.monotonic() - began >= settings.max_time
        return StopReason.MAX_TIME if is_late else None

    while (reason := stop_reason()) is None:
        try:
            target.driver.prepare()
        except ConnectionLost as error:
            outage.note_failure(error)
            sleep(outage.next_pause(), until=lambda: stop_reason() is not None)
        else:
            outage.note_answer()
            return None
    if reason is StopReason.STORE_AWAY:
        outage.log_giving_up()
    return reason


def _run(
    target: CommandTarget,
    settings: WorkSettings,
    command: Sequence[str] | None,
    probes: Probes,
    template: Template | None,
    *,
    in_process: bool,
) -> int:
    """Run the supervisor with this command for its workers, or one worker without a supervisor if there is none."""
    if in_process and is_given("preload"):
        raise click.UsageError("--preload needs a supervisor, which forks workers: leave out --in-process.")
    if in_process and settings.reload and is_given("reload"):
        raise click.UsageError("--reload needs a supervisor, which replaces workers: leave out --in-process.")
    if command is None and settings.processes > 1:
        raise click.UsageError(
            "More than one of --processes needs a supervisor: leave out --in-process, and start the command from a "
            "command line."
        )
    _announce(target, settings)
    _warn_of_findings(target, settings)
    if command is not None:
        return _run_supervisor(target, settings, command, probes, template)
    if not can_supervise():
        click.echo("Development worker: this system has no supervision, hard time limits or reloading.", err=True)
    elif not in_process:
        message = "Running jobs in this process, without a supervisor: the command was not started by a command line."
        click.echo(message, err=True)
    return _run_standalone_worker(target, settings)


def _warn_of_findings(target: CommandTarget, settings: WorkSettings) -> None:
    """Log what `flask jobs check` finds in the settings, the jobs, the time limits and the clock."""
    state, driver = target.state, target.driver
    findings = [*check_jobs(state), *collect_warnings(state)]
    grace = None if is_given("grace") else settings.grace
    findings += check_time_limits(state, target.settings, driver, timeout=settings.worker.defaults.timeout, grace=grace)
    with suppress(ConnectionLost, StoreRefused):  # the workers log that the store is away
        findings += check_clock(target.name, driver)
        target.warn_of_misspelling(*settings.worker.queues)
    for finding in findings:
        log.write(logger, logging.WARNING, "%s", finding)


def _announce(target: CommandTarget, settings: WorkSettings) -> None:
    name = "" if settings.name is None else f" {settings.name!r}"
    worker = settings.worker
    shares = [f":{share}" for share in worker.shares] or [""] * len(worker.queues)
    queues = ", ".join(f"{queue}{share}" for queue, share in zip(worker.queues, shares, strict=True))
    processes, threads, pool = settings.processes, settings.threads, settings.pool
    sizes = [f"{processes} processes"] if processes > 1 else []
    sizes = sizes if pool is None else [f"{pool.least} to {pool.most} processes"]
    sizes += [f"{threads} threads each" if sizes else f"{threads} threads"] if threads > 1 else []
    size = f", {' of '.join(sizes)}" if sizes else ""
    click.echo(f"Worker{name} (pid {os.getpid()}) on connection {target.name}, queues {queues}{size}.", err=True)


def _run_supervisor(
    target: CommandTarget,
    settings: WorkSettings,
    command: Sequence[str],
    probes: Probes,
    template: Template | None = None,
) -> int:
    """Start workers with this command or from the template, supervise them until a stop, and return the exit code."""
    set_process_title(f"flask jobs: supervisor of {target.name}")
    events = target.state.events(target.name)
    recorder = _recorder(target)
    supervisor = Supervisor(
        target.driver,
        events,
        settings,
        command=command,
        # `flask jobs restart` of this release also gives an order, which the supervisor reads sooner.
        stop_reason=_restart_request(target, every=_CHECK_OLD_RESTART_EVERY),
        probes=probes,
        record=_dropped if recorder is None else recorder.add,
        template=template,
        cancel_statements=create_statement_canceller(target).cancel_backends,
    )
    status = LatestStatus()
    probes.metrics = lambda: metrics(
        Figures() if recorder is None else recorder.totals,
        {pool_name(settings.name, settings.worker.queues): probes.wanted_processes},
        status.read(),
    )
    report = partial(supervisor.report, host=socket.gethostname(), version=target.state.config.version)
    with (
        _presence(target, settings, lambda: not report().is_draining),
        _roster_entry(target, report),
        nullcontext() if settings.reload else create_scheduler(target),  # see `run_supervised_worker`
        _duty(target, on_status=status.note),
        recorder or nullcontext(),
    ):
        return supervisor.run()


def _run_standalone_worker(target: CommandTarget, settings: WorkSettings) -> int:
    """Run jobs in this process without a supervisor, and return the exit code."""
    flags = [BusyFlag() for _ in range(settings.threads)]
    events = ConnectionEvents(target.state.app, target.name)
    reporter = SignalReporter(events, settings.worker.queues, running=lambda: sum(flag.is_busy for flag in flags))
    recorder = _recorder(target)
    attempt_log = None if recorder is None else AttemptLog(recorder.add, keep_fields=target.settings.keep_fields)
    memory, restart, maintenance = memory_limit(settings), _restart_request(target), maintenance_check(target, settings)
    with (
        PauseSignals(reporter.report_pause) as pauses,
        _presence(target, settings, lambda: restart() is None),
        create_scheduler(target),
        _duty(target),
        recorder or nullcontext(),
    ):
        contexts = [
            WorkerContext(
                flag,
                stop_reason=lambda: restart() or memory(),
                is_paused=lambda: pauses.is_paused() or maintenance(),
                on_stop_signal=reporter.report_stop,
                attempt_log=attempt_log,
            )
            for flag in flags
        ]
        with create_threads(target, settings, contexts) as threads:
            stop = threads.run(settings.name or WORKER_NAME)
    reporter.finish()
    return stop.exit_code


def _presence(
    target: CommandTarget, settings: WorkSettings, is_serving: Callable[[], bool]
) -> AbstractContextManager[object]:
    """Let `status` and `explain` know which queues are served, if the driver can store that."""
    driver = target.driver
    return (
        Presence(driver.store, settings.worker.queues, is_serving) if isinstance(driver, KeepsLocks) else nullcontext()
    )


def _roster_entry(target: CommandTarget, report: Callable[[], SupervisorReport]) -> AbstractContextManager[object]:
    """Let `workers` and `status` know of this command and its workers, if the driver can store that."""
    return RosterEntry(target.driver, report) if isinstance(target.driver, KeepsNotes) else nullcontext()


def _recorder(target: CommandTarget) -> Recorder | None:
    """Return what records how jobs have ended, if the driver can store that."""
    driver, settings = target.driver, target.settings
    if not isinstance(driver, KeepsNotes):
        return None
    return Recorder(
        driver, host=socket.gethostname(), keep_finished=settings.keep_finished, keep_fields=settings.keep_fields
    )


def _duty(
    target: CommandTarget, on_status: Callable[[StoreStatus], None] = lambda status: None
) -> AbstractContextManager[object]:
    """Do what one command does for all of its connection, while no other one does. `on_status` gets what it reads."""
    driver = target.driver
    if not (isinstance(driver, KeepsNotes) and isinstance(driver, KeepsLocks)):
        return nullcontext()
    tasks: list[Callable[[], object]] = [partial(_add_up, driver)]
    if isinstance(driver, Inspectable):
        deploys = DeployLog(driver)

        def note(status: StoreStatus) -> None:
            on_status(status)
            deploys.note(status.supervisors)

        tasks.append(LevelKeeper(driver))
        events = ConnectionEvents(target.state.app, target.name)
        tasks.append(_in_context(target, FindingWatch(driver, events, _findings(target, driver, note))))
    if isinstance(driver, KeepsSchedules):
        declared = {schedule.name for schedule in target.state.schedules(target.name)}
        tasks.append(clock.cached_for(partial(expire_removed, driver, declared), every=_EXPIRE_SCHEDULES_EVERY))
    return Duty(driver, tasks, last=partial(_add_up, driver))


def _add_up(driver: KeepsNotes) -> None:
    """Add up the figures of all supervisors, and group the latest failed jobs."""
    fold(driver)
    group_new(driver)


def _in_context(target: CommandTarget, call: Callable[[], object]) -> Callable[[], None]:
    """Return a function that makes the call in an app context, which receivers of signals may need."""

    def called() -> None:
        with target.state.isolated_context():
            call()

    return called


def _findings(
    target: CommandTarget, driver: Inspectable, on_status: Callable[[StoreStatus], None]
) -> Callable[[], Sequence[Finding]]:
    """Return a function that reads what needs an operator."""
    state, settings = target.state, target.settings
    every = 0.0 if settings.driver == "redis" else _CHECK_TABLES_EVERY
    of_store, check_at = list[Finding](), float("-inf")

    def read() -> Sequence[Finding]:
        nonlocal of_store, check_at
        if of_store or clock.monotonic() >= check_at:  # that a problem is over is told as soon as any other news
            of_store, check_at = check_server(settings.name, driver), clock.monotonic() + every
        status = read_findings(state, settings, driver, of_store)
        on_status(status)
        return status.findings

    return read


def _dropped(message: bytes) -> bool:
    return True


def _restart_request(target: CommandTarget, every: float = _CHECK_RESTART_EVERY) -> Callable[[], StopReason | None]:
    """Return a function that says whether a restart was requested since now. Never, if the driver cannot store that."""
    driver = target.driver
    if not isinstance(driver, KeepsLocks):
        return lambda: None
    store, before = driver.store, None

    def check() -> StopReason | None:
        nonlocal before
        try:
            if before is None:
                before = stopping.restart_mark(store)
            return StopReason.RESTART if stopping.is_restart_requested(store, before) else None
        except (ConnectionLost, StoreRefused):  # fetching jobs meets the same error, and logs it
            return None

    check()  # earlier requests were for earlier workers
    return clock.cached_for(check, every=every if isinstance(driver, KeepsNotes) else _CHECK_RESTART_EVERY)
