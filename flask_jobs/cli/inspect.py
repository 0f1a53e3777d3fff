"""The commands that show jobs: `list`, `show` and `explain`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict
from functools import partial
from typing import Any

import click

from .. import clock
from ..driver import Inspectable
from ..driver.envelope import Hook, Ties
from ..driver.stored import FailedJob, StoredBatch, StoredChain, StoredJob, StoredRecord
from ..driver.validation import normalized_id
from ..operations import documents
from ..operations.formatting import relative
from ..operations.jobs.browsing import AnyJob, stored_jobs
from ..operations.jobs.checkpoints import summarize_record
from ..operations.jobs.explain import explain
from ..operations.jobs.lookup import chain_of, find_stop_request, report_on
from ..operations.notes.audit_log import Action
from ..operations.notes.control_commands import Commands, read_commands
from ..operations.notes.finished import EndedJob
from ..serializer.metadata import named, tick_of, trace_id
from ..serializer.serializer import Description
from . import lookup, parameters, workflows
from .finished import explain_finished_job, list_finished, show_finished, show_record
from .group import jobs_cli
from .output import iso, json_option, say, show_facts, show_json, show_json_with, show_lines, show_table
from .schedules import explain_schedule
from .target import CommandTarget, connection_option


class _StateChoice(click.Choice):  # type: ignore[type-arg]  # click 8.1 has no type argument here
    """A choice of job states. It rejects "failed" with an error that suggests the `failed` command."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Validate the state and return its name."""
        if value == "failed":
            self.fail("Failed jobs are not queued: list them with `flask jobs failed`.", param, ctx)
        return super().convert(value, param, ctx)


_STATES = _StateChoice([*documents.STATES.values(), documents.FINISHED])

_HOOKS = {Hook.PENDING: "has not run yet", Hook.RAN: "has run", Hook.RAISED: "raised an error"}


@jobs_cli.command("list")
@click.option("--queue", type=parameters.queue, help="List only jobs of this queue.")
@click.option("--state", type=_STATES, help="List only jobs in this state.")
@click.option("--limit", type=parameters.LIMIT, default=50, show_default=True, help="List at most this many jobs.")
@click.option("--after", type=parameters.job_id, metavar="ID", help="List the jobs after this one.")
@connection_option
@json_option
def list_jobs(
    *, queue: str | None, state: str | None, limit: int, after: str | None, connection: str | None, as_json: bool
) -> None:
    """List waiting and running jobs, sorted by id, oldest first. --state finished lists recently finished jobs."""
    target = CommandTarget.of(connection)
    driver = target.require(Inspectable)
    target.warn_of_misspelling(queue)
    if state == documents.FINISHED:
        list_finished(target, queue=queue, limit=limit, after=after, as_json=as_json)
        return
    queues = driver.queues() if queue is None else [queue]
    convert = partial(_document if as_json else _row, commands=read_commands(driver))
    wanted = documents.STATES_BY_NAME.get(state or "")
    found = stored_jobs(driver, queues, state=wanted, after=after, limit=limit, convert=convert)
    if as_json:
        show_json_with({"connection": target.name}, "jobs", found)
        return
    rows = list(found)
    if not rows:
        say("No jobs.")
        return
    show_table(("ID", "Job", "Queue", "State"), [tuple(row.values()) for row in rows])
    if len(rows) == limit:
        say(f"For more: --after {rows[-1]['id']}")


@jobs_cli.command()
@click.argument("id_", metavar="ID")
@connection_option
@json_option
def show(*, id_: str, connection: str | None, as_json: bool) -> None:
    """Show all details of a waiting, running or failed job, or what is kept of a finished one.

    Sensitive fields are hidden.

    Shows the links of a chain, or the counts of a batch. For a failed job that was retried, it shows the new job.
    """
    target = CommandTarget.of(connection)
    id_ = _expand_id(target, id_)
    match lookup.find(target, id_):
        case StoredChain() as chain:
            workflows.show_chain(target, chain, as_json=as_json)
        case StoredBatch() as batch:
            workflows.show_batch(target, batch, as_json=as_json)
        case EndedJob() as ended:
            show_finished(target, ended, as_json=as_json)
        case StoredRecord(job_id=job_id):
            show_record(target, job_id, as_json=as_json)
        case job:
            _show_job(target, job, retry_of=_retried_id(id_, job), as_json=as_json)


@jobs_cli.command("explain")
@click.argument("id_", metavar="ID")
@connection_option
@json_option
def explain_job(*, id_: str, connection: str | None, as_json: bool) -> None:
    """Explain why a job, a chain or a batch is waiting, running or failed, and show its history.

    For a failed job that was retried, the command explains the new job. For the name of a schedule it shows the next
    ticks and the results of the last ones.
    """
    target = CommandTarget.of(connection)
    if explain_schedule(target, id_, as_json=as_json):
        return
    id_ = _expand_id(target, id_)
    match lookup.find(target, id_):
        case StoredChain() as chain:
            workflows.explain_chain(target, chain, as_json=as_json)
        case StoredBatch() as batch:
            workflows.explain_batch(target, batch, as_json=as_json)
        case EndedJob() as ended:
            explain_finished_job(target, ended, as_json=as_json)
        case StoredRecord(job_id=job_id):
            show_record(target, job_id, as_json=as_json)
        case job:
            _explain_job(target, job, retry_of=_retried_id(id_, job), as_json=as_json)


def _expand_id(target: CommandTarget, raw_id: str) -> str:
    sources = (lookup.stored_ids, lookup.failed_ids, lookup.batch_ids, lookup.finished_ids)
    return lookup.expand_one_id(target, raw_id, *sources)


def _retried_id(raw_id: str, job: AnyJob) -> str | None:
    """Return the original id if the user asked for a failed job that was retried as `job`. Otherwise return None."""
    id_ = normalized_id(raw_id)
    return None if id_ == job.envelope.id else id_


def _document(job: StoredJob, commands: Commands) -> dict[str, Any]:
    return {**documents.stored_job(job), **documents.stopping(commands.stop_of(job))}


def _row(job: StoredJob, commands: Commands) -> dict[str, Any]:
    return {
        "id": job.envelope.id,
        "name": named(job.envelope),
        "queue": job.envelope.queue,
        "state": documents.state_text(job, clock.now(), commands.stop_of(job)),
    }


def _show_job(target: CommandTarget, job: AnyJob, *, retry_of: str | None, as_json: bool) -> None:
    description, record = target.state.serializer.describe(job.envelope), summarize_record(target, job)
    if as_json:
        stopping = documents.stopping(find_stop_request(target.driver, job))
        show_json(
            {"connection": target.name, **documents.job_details(job, description), **stopping, **record.document()}
        )
        return
    now = clock.now()
    _print_retried(retry_of, job)
    show_facts([*_job_facts(target, job, now), *record.facts(), *_field_facts(description)])
    show_lines(explain(job, now=now).past())


def _print_retried(old_id: str | None, job: AnyJob) -> None:
    if old_id is not None:
        say(f"{old_id} failed and was retried as {job.envelope.id}.")


def _action(action: Action) -> str:
    """Format an audit log entry as a list item."""
    why, refused = f" ({action.why})" if action.why else "", "; refused" if action.refused else ""
    return f"- {relative(action.at, clock.now())}: {action.what} by {action.who}{why}{refused}"


def _explain_job(target: CommandTarget, job: AnyJob, *, retry_of: str | None, as_json: bool) -> None:
    report, record = report_on(target.driver, job), summarize_record(target, job)
    if as_json:
        document = documents.job_explanation(job, report.explanation.sentence)
        show_json({"connection": target.name, **document, **documents.job_report(report), **record.document()})
        return
    _print_retried(retry_of, job)
    show_lines((report.explanation.sentence, *record.lines()))
    show_lines((*map(_action, reversed(report.actions)), *report.explanation.past()))


def _job_facts(target: CommandTarget, job: AnyJob, now: float) -> Iterator[tuple[str, object]]:
    yield "id", job.envelope.id
    yield "job", named(job.envelope)
    yield "queue", job.envelope.queue
    if (tick := tick_of(job.envelope)) is not None:
        yield "schedule", f"{tick.schedule}, for {iso(tick.at)}"
    yield "state", documents.state_text(job, now, find_stop_request(target.driver, job))
    yield from asdict(job.counters).items()
    for name, timestamp in documents.timestamps(job).items():
        if timestamp is not None:
            yield name, f"{iso(timestamp)} ({relative(timestamp, now)})"
    if job.envelope.retried_from is not None:
        yield "retried from", job.envelope.retried_from
    if (trace := trace_id(job.envelope)) is not None:
        yield "trace", target.state.config.url_of_trace(trace) or trace
    if job.envelope.ties is not None:
        yield from _tie_facts(job.envelope.ties, chain_of(target.driver, job))
    yield from _result_facts(job)


def _tie_facts(ties: Ties, chain: StoredChain | None) -> Iterator[tuple[str, object]]:
    """Return the unique key, chain, batch and partition of a job."""
    if ties.key is not None:
        yield "unique key", ties.key.said
    if ties.chain is not None:
        link = f"{ties.link}" if chain is None else f"{ties.link} of {chain.total}"
        yield "chain", ties.chain
        yield "link", "catch" if ties.is_callback else link
    if ties.batch is not None:
        yield ("callback of batch" if ties.is_callback else "batch"), ties.batch
    if ties.partition is not None:
        yield "partition", ties.partition.said
    if ties.line is not None:
        yield "line", ties.line.key


def _result_facts(job: AnyJob) -> Iterator[tuple[str, object]]:
    """Yield the `failed()` hook status and error causes of a failed job, or the progress of a stored job."""
    if isinstance(job, FailedJob):
        if job.hook is not Hook.NONE:
            yield "failed()", _HOOKS[job.hook]
        for cause in job.error.causes:
            yield "cause", cause
    elif job.progress is not None:
        progress = job.progress
        total = "" if progress.total is None else f" of {progress.total:g}"
        yield "progress", f"{progress.done:g}{total} {progress.message}".rstrip()


def _field_facts(description: Description) -> Iterator[tuple[str, object]]:
    if description["version"] is not None:
        yield "version", description["version"]
    if description["tags"]:
        yield "tags", ", ".join(description["tags"])
    if description["problem"] is not None:
        yield "problem", description["problem"]
    for name, value in description["fields"].items():
        yield f"- {name}", value
