"""The `schedules` command group, which lists, runs, pauses and resumes schedules."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import click

from ..driver.validation import normalized_id
from ..operations import documents
from ..operations import schedules as operations
from ..operations.checks.jobs import check_declared_schedules
from ..operations.health.availability import check_store
from ..operations.jobs.scheduled_runs import RunOutcome, list_open_checks, read_outcomes, summarize_row_jobs
from ..operations.schedules import ScheduleStatus, add_dispatches, check_schedules, read_schedules
from ..scheduling.state import KEPT_TICKS, Tick
from .group import jobs_cli, without_command
from .output import say, show_json, show_lines, why_option
from .target import CommandTarget, with_target

# The number of past ticks in the text output.
_LAST = 3


@jobs_cli.group(invoke_without_command=True)
@without_command
@with_target
def schedules(*, target: CommandTarget, as_json: bool) -> None:
    """List schedules with their upcoming runs and recent results.

    Use the subcommands to run, pause or resume a schedule.
    """
    found = add_dispatches(target.driver, read_schedules(target))
    outcomes = read_outcomes(target, found, last=_LAST)
    findings = [
        *check_schedules(found),
        *check_declared_schedules(target.state),
        *check_store(target.name, target.driver),
    ]
    if as_json:
        document = {"connection": target.name, "findings": [documents.finding(finding) for finding in findings]}
        show_json({**document, "schedules": [documents.schedule(status, outcomes) for status in found]})
        return
    show_lines(f"! {finding}" for finding in findings)
    row_jobs = summarize_row_jobs(target, found)
    for status in found:
        show_lines(_lines(status, outcomes))
        if status.name in row_jobs:
            say(f"  jobs: {row_jobs[status.name]}")
    if not found:
        say(f"There are no schedules on connection {target.name}.")


@schedules.command()
@click.argument("name")
@with_target
def run(*, name: str, target: CommandTarget, as_json: bool) -> None:
    """Dispatch a schedule's job now, without changing its next run."""
    pushed = operations.run_schedule(target, name, by=target.operator)
    message = f"{pushed.id} pushed: the job of {name}."
    if target.state.registry.schedules.by_name[name].rows is not None:
        message += " It dispatches a job for every row."
    if pushed.holder is not None:
        message = f"Nothing was pushed: the job {pushed.holder} holds the unique key."
    target.report({"schedule": name, "id": pushed.id, "holder": pushed.holder}, message, as_json=as_json)


@schedules.command()
@click.argument("name")
@why_option
@with_target
def pause(*, name: str, why: str, target: CommandTarget, as_json: bool) -> None:
    """Pause a schedule. Runs that fall due while it is paused are skipped."""
    _pause(name, target, as_json=as_json, paused=True, why=why)


@schedules.command()
@click.argument("name")
@with_target
def resume(*, name: str, target: CommandTarget, as_json: bool) -> None:
    """Resume a paused schedule from its next run."""
    _pause(name, target, as_json=as_json, paused=False)


def _pause(name: str, target: CommandTarget, *, as_json: bool, paused: bool, why: str = "") -> None:
    has_changed = operations.pause_schedule(target, name, paused=paused, by=target.operator, why=why)
    if has_changed:
        message = f"The schedule {name} is {'paused until it is resumed' if paused else 'resumed'}."
    else:
        message = f"The schedule {name} {'is paused already' if paused else 'was not paused'}."
    target.report({"schedule": name, "paused": paused, "changed": has_changed}, message, as_json=as_json)


def explain_schedule(target: CommandTarget, name: str, *, as_json: bool) -> bool:
    """Print a schedule and its recorded ticks. Return False if no schedule has this name."""
    if normalized_id(name) is not None:
        return False
    found = next((each for each in read_schedules(target) if each.name == name), None)
    if found is None:
        return False
    (found,) = add_dispatches(target.driver, [found])
    outcomes = read_outcomes(target, [found], last=KEPT_TICKS)
    if as_json:
        show_json({"connection": target.name, **documents.schedule(found, outcomes, last=KEPT_TICKS)})
        return True
    show_lines(f"! {finding}" for finding in check_schedules([found]))
    show_lines(_lines(found, outcomes, last=0))
    for tick in found.runs[:KEPT_TICKS]:
        show_lines([f"- {found.local(tick.at)}: {outcomes[tick]} {tick.job_id or ''}".rstrip()])
    return True


def _lines(status: ScheduleStatus, outcomes: Mapping[Tick, RunOutcome], *, last: int = _LAST) -> Iterator[str]:
    """Describe the schedule, its upcoming ticks and its recent outcomes."""
    yield f"{status.name}: {status.words}"
    if status.schedule is None:
        yield "  Not defined in this app's code."
    elif status.is_paused:
        yield "  paused until it is resumed"
    else:
        if status.due_since is not None:
            yield f"  due since {status.local(status.due_since)}"
        upcoming = "as each row says" if status.follows_rows else ", ".join(map(status.local, status.upcoming))
        yield f"  next: {upcoming}"
    if ticks := [f"{status.local(tick.at)} {outcomes[tick]}" for tick in status.runs[:last]]:
        yield f"  last: {', '.join(ticks)}"
    for tick in list_open_checks(status, outcomes, last=_LAST):
        yield f"  check for due rows: {status.local(tick.at)} {outcomes[tick]}"
    for row, reason in status.row_problems.items():
        yield f"  invalid row {str(row)[:200]!r}: {reason}"
