"""The `workers` command group and the `stop` command."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict

import click

from .. import clock
from ..driver import Inspectable, KeepsNotes
from ..operations.formatting import duration
from ..operations.jobs.actions import stop_jobs
from ..operations.notes import control_commands
from ..operations.notes.control_commands import ControlCommand, StopOutcome
from ..operations.notes.heartbeats import SupervisorReport, WorkerReport, read_heartbeats
from ..operations.notes.kinds import NoteAccess
from ..operations.notes.load_errors import read_load_errors
from . import lookup, output
from .group import jobs_cli, without_command
from .output import exit_with, print_error, say, show_json, show_table, why_option
from .target import CommandTarget, with_target

# The timeout and poll interval of `stop`, in seconds. A supervisor polls for commands every two seconds, and then
# allows a job two more seconds to exit.
_WAIT_SECONDS = 15.0
_POLL_INTERVAL = 0.25

_COMMAND_EFFECTS = {
    ControlCommand.PAUSE: "will take no jobs until they are resumed",
    ControlCommand.RESUME: "will take jobs again",
    ControlCommand.LEAVE: "will shut down after the current job",
}


@jobs_cli.group(invoke_without_command=True)
@without_command
@with_target
def workers(*, target: CommandTarget, as_json: bool) -> None:
    """Show workers on all hosts and their current jobs.

    Use the subcommands to pause, resume or shut them down. ID is a host, a pool, the --name of a worker, or a pid.
    """
    supervisors = read_heartbeats(target.require(KeepsNotes, "list workers"))
    if as_json:
        show_json({"connection": target.name, "supervisors": [asdict(report) for report in supervisors]})
        return
    for error in read_load_errors(NoteAccess(target.driver)):
        say(str(error))
    rows = [row for report in supervisors for row in _worker_rows(report)]
    if not rows:
        say("No workers.")
        return
    show_table(("Host", "Worker", "Queues", "Version", "Runs"), rows)
    restarting = [report for report in supervisors if report.is_restarting and not report.is_silent]
    for host, pid in dict.fromkeys((report.host, report.pid) for report in restarting):
        say(f"Supervisor {pid} on {host} restarts when its long jobs finish. Until then, jobs may run the old code.")


def _worker_rows(report: SupervisorReport) -> Iterator[tuple[str, ...]]:
    """Yield a row per worker process, or a single row for a supervisor that has no workers or is not reporting."""
    common = (",".join(report.queues), report.version or "-")
    if report.is_silent:
        yield report.host, report.name or "-", *common, f"silent for {duration(report.seconds_ago)}"
        return
    if not report.workers and (report.is_closed or report.most_workers is not None):
        state = "stopped" if report.is_closed else "paused" if report.is_paused else "scaled to zero"
        yield report.host, f"{report.name or 'worker'} (pid {report.pid})", *common, state
        return
    is_numbered = len(report.workers) > 1 or report.is_pool or report.position > 0
    for worker in report.workers or (WorkerReport(0, report.pid, is_ready=False),):
        # Use the same name as the log does.
        name = report.name if report.name and not is_numbered else f"{report.name or 'worker'}-{worker.number}"
        yield report.host, f"{name} (pid {worker.pid})", *common, _runs(report, worker)


def _runs(report: SupervisorReport, worker: WorkerReport) -> str:
    if not worker.is_ready:
        return "is starting"
    is_paused = report.is_paused or worker.is_paused
    jobs = [
        f"{job.name} {job.id} for {duration(job.seconds + report.seconds_ago)}{job.lock_wait and f', {job.lock_wait}'}"
        for job in worker.jobs
    ]
    if worker.lock_wait and not any(job.lock_wait for job in worker.jobs):
        jobs.append(worker.lock_wait)
    if worker.is_unresponsive:
        jobs.append("unresponsive")
    if worker.is_stopping:
        jobs.append("shutting down")
    return "; ".join(jobs) or ("paused" if is_paused else "maintenance mode" if worker.is_in_maintenance else "-")


@workers.command()
@click.argument("id_", metavar="ID")
@why_option
@with_target
def pause(*, id_: str, why: str, target: CommandTarget, as_json: bool) -> None:
    """Pause workers so that they fetch no new jobs. Running jobs continue."""
    _send_command(id_, ControlCommand.PAUSE, target, why=why, as_json=as_json)


@workers.command()
@click.argument("id_", metavar="ID")
@with_target
def resume(*, id_: str, target: CommandTarget, as_json: bool) -> None:
    """Resume paused workers."""
    _send_command(id_, ControlCommand.RESUME, target, as_json=as_json)


@workers.command()
@click.argument("id_", metavar="ID")
@why_option
@with_target
def leave(*, id_: str, why: str, target: CommandTarget, as_json: bool) -> None:
    """Shut down workers after their current job.

    For a host or a supervisor the whole `flask jobs work` command exits. A single worker process, or each process of a
    pool, is replaced by a new one.
    """
    _send_command(id_, ControlCommand.LEAVE, target, why=why, as_json=as_json)


def _send_command(id_: str, command: ControlCommand, target: CommandTarget, *, as_json: bool, why: str = "") -> None:
    driver = target.require(KeepsNotes, "control workers remotely")
    chosen = control_commands.choose_workers(driver, id_)
    control_commands.send_command(driver, chosen, command, by=target.operator, why=why)
    each = [{"host": one.supervisor.host, "pid": (one.worker or one.supervisor).pid} for one in chosen]
    lines = [f"{str(one)[0].upper()}{str(one)[1:]} {_COMMAND_EFFECTS[command]}." for one in chosen]
    target.report({"order": command.value, "workers": each}, *lines, as_json=as_json)


@jobs_cli.command()
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@why_option
@with_target
def stop(*, ids: Sequence[str], why: str, target: CommandTarget, as_json: bool) -> None:
    """Stop running jobs. Each is interrupted as if it had timed out, and fails permanently.

    The command waits until the jobs have ended, which takes a few seconds. A stopped job can be retried.
    """
    driver = target.require(Inspectable)
    whole_ids = lookup.expand_ids(target, ids, lookup.stored_ids)
    requested = stop_jobs(target, whole_ids, by=target.operator, why=why)
    outcomes = dict.fromkeys(requested.done, StopOutcome.RUNNING)
    deadline = clock.monotonic() + _WAIT_SECONDS
    while StopOutcome.RUNNING in outcomes.values() and clock.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL)
        running = [job_id for job_id, outcome in outcomes.items() if outcome is StopOutcome.RUNNING]
        outcomes |= {job_id: control_commands.outcome_of_stop(driver, job_id) for job_id in running}
    by_outcome = {
        outcome.value: [job_id for job_id, found in outcomes.items() if found is outcome] for outcome in StopOutcome
    }
    document = {**by_outcome, "waiting": requested.kept, "unknown": requested.unknown}
    target.report(document, *(f"{job_id} stopped" for job_id in by_outcome["stopped"]), as_json=as_json)
    for job_id in by_outcome["ended"]:
        print_error(f"{job_id} ended on its own: nothing was stopped.")
    for job_id in by_outcome["running"]:
        print_error(f"{job_id} is still running or queued. It fails unless its current attempt succeeds.")
    for job_id in requested.kept:
        advice = f"{job_id} is not running. Delete it with `flask jobs cancel {job_id}`."
        print_error(target.qualify(advice))
    for raw_id in requested.unknown:
        print_error(f"No running job has the id {raw_id!r} on connection {target.name!r}.")
    is_complete = len(by_outcome["stopped"]) == len(outcomes) and not requested.kept and not requested.unknown
    exit_with(output.OK if is_complete else output.ERROR)
