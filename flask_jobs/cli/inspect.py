"""The commands that show jobs: `list`, `show` and `explain`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from functools import partial
from itertools import islice
from typing import Any

import click

from .. import clock
from ..driver import Inspectable
from ..driver.envelope import Envelope, Hook, Ties
from ..driver.stored import FailedJob, StoredBatch, StoredChain, StoredJob
from ..driver.validation import normalized_id
from ..operations import documents
from ..operations.formatting import relative, short
from ..operations.jobs.browsing import AnyJob, chain_of, find_stored_job, find_workflow, stored_jobs
from ..operations.jobs.checkpoints import summarize_record
from ..operations.jobs.explain import explain
from ..operations.jobs.labels import label_status
from ..operations.jobs.reports import UnstoredJob, find_stop_request, report_on
from ..operations.notes.audit_log import Action
from ..operations.notes.control_commands import Commands, read_commands
from ..operations.notes.finished import EndedJob, find_finished, finished_body, finished_jobs
from ..serializer.metadata import named, tick_of, trace_id
from ..serializer.serializer import Description
from . import indexed, lookup, parameters, workflows
from .group import jobs_cli
from .output import iso, plain, say, show_facts, show_json, show_json_with, show_lines, show_page
from .queue_option import queue_filter, split_queues
from .schedules import explain_schedule
from .target import CommandTarget, with_target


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
@queue_filter("List only jobs of these queues.")
@click.option(
    "--state",
    type=_STATES,
    help="List only jobs in this state. 'waiting' selects the jobs shown as in line. 'delayed' includes those shown as "
    "retrying, held back or waiting. 'finished' selects succeeded, skipped and expired jobs.",
)
@click.option("--limit", type=parameters.LIMIT, default=50, show_default=True, help="List at most this many jobs.")
@click.option("--after", type=parameters.job_id, metavar="ID", help="List the jobs after this one.")
@click.option("--row", metavar="MODEL:KEY", help="List the jobs that were given this row, such as order:1234.")
@click.option("--tag", help="List the jobs with this tag.")
@click.option("--scope", multiple=True, metavar="NAME=VALUE", help="Limit --row or --tag to one tenant.")
@with_target
def list_jobs(
    *,
    queue: str | None,
    state: str | None,
    limit: int,
    after: str | None,
    row: str | None,
    tag: str | None,
    scope: Sequence[str],
    target: CommandTarget,
    as_json: bool,
) -> None:
    """List queued and running jobs, sorted by id, oldest first. --state finished lists recently finished jobs.

    --row and --tag list jobs in any state, newest first.
    """
    driver = target.require(Inspectable)
    queues = split_queues(queue)
    target.warn_of_misspelling(*queues)
    if row is not None or tag is not None or scope:
        digests = indexed.select_digests(target, row=row, tag=tag, scope=scope)
        indexed.list_indexed(target, digests, queues=queues, state=state, limit=limit, after=after, as_json=as_json)
        return
    if state == documents.FINISHED:
        _list_finished(target, queues=queues, limit=limit, after=after, as_json=as_json)
        return
    convert = partial(_document if as_json else _row, commands=read_commands(driver))
    wanted = documents.STATES_BY_NAME.get(state or "")
    found = stored_jobs(driver, queues or driver.queues(), state=wanted, after=after, limit=limit, convert=convert)
    if as_json:
        show_json_with({"connection": target.name}, "jobs", found)
        return
    rows = list(found)
    more = f"--after {rows[-1]['id']}" if len(rows) == limit else ""
    show_page(("ID", "Job", "Queue", "State"), [tuple(row.values()) for row in rows], empty="No jobs.", more=more)


@jobs_cli.command()
@click.argument("id_", metavar="ID")
@with_target
def show(*, id_: str, target: CommandTarget, as_json: bool) -> None:
    """Show all details of a queued, running or failed job, or what is kept of a finished one.

    Sensitive fields are hidden.

    Shows the links of a chain, or the counts of a batch. For a failed job that was retried, it shows the new job.
    """
    id_ = _expand_id(target, id_)
    match _find(target, id_, is_quiet=as_json):
        case StoredChain() as chain:
            workflows.show_chain(target, chain, as_json=as_json)
        case StoredBatch() as batch:
            workflows.show_batch(target, batch, as_json=as_json)
        case UnstoredJob(finished=EndedJob() as ended):
            _show_finished(target, ended, as_json=as_json)
        case UnstoredJob() as unstored:
            _show_unstored(target, unstored, as_json=as_json)
        case job:
            _show_job(target, job, as_json=as_json)


@jobs_cli.command("explain")
@click.argument("id_", metavar="ID")
@with_target
def explain_job(*, id_: str, target: CommandTarget, as_json: bool) -> None:
    """Explain why a job, a chain or a batch is queued, running or failed, and show its history.

    For a failed job that was retried, the command explains the new job. For the name of a schedule it shows the next
    ticks and the results of the last ones.
    """
    if explain_schedule(target, id_, as_json=as_json):
        return
    id_ = _expand_id(target, id_)
    match _find(target, id_, is_quiet=as_json):
        case StoredChain() as chain:
            workflows.explain_chain(target, chain, as_json=as_json)
        case StoredBatch() as batch:
            workflows.explain_batch(target, batch, as_json=as_json)
        case UnstoredJob(finished=EndedJob() as ended, sentence=sentence):
            _explain_finished_job(target, ended, sentence, as_json=as_json)
        case UnstoredJob() as unstored:
            _show_unstored(target, unstored, as_json=as_json)
        case job:
            _explain_job(target, job, as_json=as_json)


def _expand_id(target: CommandTarget, raw_id: str) -> str:
    sources = (lookup.stored_ids, lookup.failed_ids, lookup.batch_ids, lookup.finished_ids)
    return lookup.expand_one_id(target, raw_id, *sources)


def _document(job: StoredJob, commands: Commands) -> dict[str, Any]:
    return {**documents.stored_job(job), **documents.stopping(commands.stop_of(job))}


def _row(job: StoredJob, commands: Commands) -> dict[str, Any]:
    return {
        "id": job.envelope.id,
        "name": named(job.envelope),
        "queue": job.envelope.queue,
        "state": documents.state_text(job, clock.now(), commands.stop_of(job)),
    }


def _show_job(target: CommandTarget, job: AnyJob, *, as_json: bool) -> None:
    description = target.state.serializer.describe(job.envelope)
    record = summarize_record(target, job)
    if as_json:
        stopping = documents.stopping(find_stop_request(target.driver, job))
        show_json(
            {"connection": target.name, **documents.job_details(job, description), **stopping, **record.document()}
        )
        return
    now = clock.now()
    show_facts([*_job_facts(target, job, now), *record.facts(), *_field_facts(description)])
    show_lines(explain(job, now=now).past())


def _find(target: CommandTarget, raw_id: str, *, is_quiet: bool) -> lookup.Found:
    """Look up an id. If it leads to the retry of a failed job, say so."""
    found = lookup.find_or_exit(target, raw_id)
    if not is_quiet and not isinstance(found, StoredChain | StoredBatch):
        new_id = found.info.id if isinstance(found, UnstoredJob) else found.envelope.id
        if (old_id := normalized_id(raw_id)) != new_id:
            say(f"{old_id} failed and was retried as {new_id}.")
    return found


def _action(action: Action) -> str:
    """Format an audit log entry as a list item."""
    why = f" ({action.why})" if action.why else ""
    refused = "; refused" if action.refused else ""
    return f"- {relative(action.at, clock.now())}: {action.what} by {action.who}{why}{refused}"


def _explain_job(target: CommandTarget, job: AnyJob, *, as_json: bool) -> None:
    report = report_on(target, job)
    record = summarize_record(target, job)
    if as_json:
        document = documents.job_explanation(job, report.explanation.sentence)
        show_json({"connection": target.name, **document, **documents.job_report(report), **record.document()})
        return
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


def _list_finished(
    target: CommandTarget, *, queues: Sequence[str], limit: int, after: str | None, as_json: bool
) -> None:
    """Print finished jobs, newest first."""
    last = None if after is None else find_finished(target.driver, after)
    if after is not None and last is None:
        raise click.BadParameter(f"The job {after} is no longer in the list of finished jobs.", param_hint="--after")
    finished = finished_jobs(target.driver, after=last)
    found = islice((job for job in finished if not queues or job.queue in queues), limit)
    if as_json:
        show_json_with({"connection": target.name}, "jobs", map(documents.finished_job, found))
        return
    rows = list(found)
    now = clock.now()
    empty = "No finished jobs are kept." if target.settings.keep_finished else "keep_finished is 0: none are kept."
    more = f"--after {rows[-1].id}" if len(rows) == limit else ""
    columns = ("ID", "Job", "Queue", "Ended", "Ran", "Host")
    show_page(columns, [_finished_row(job, now) for job in rows], empty=empty, more=more)


def _show_finished(target: CommandTarget, job: EndedJob, *, as_json: bool) -> None:
    """Print the retained details of a finished job."""
    body = finished_body(target.driver, job.id)
    description = (
        None if body is None else target.state.serializer.describe(Envelope(job.id, job.name, job.queue, body))
    )
    record = summarize_record(target, job.id)
    if as_json:
        fields = {} if description is None else {"tags": description["tags"], "fields": description["fields"]}
        show_json({"connection": target.name, **documents.finished_job(job), **fields, **record.document()})
        return
    show_facts([*_finished_facts(job, clock.now()), *record.facts()])
    if description is not None:
        show_facts((f"- {name}", value) for name, value in description["fields"].items())


def _explain_finished_job(target: CommandTarget, job: EndedJob, sentence: str, *, as_json: bool) -> None:
    """Print when, where and how a job finished."""
    record = summarize_record(target, job.id)
    document = {**documents.finished_job(job), "explanation": sentence, **record.document()}
    target.report(document, *map(plain, (sentence, *record.lines())), as_json=as_json)


def _show_unstored(target: CommandTarget, job: UnstoredJob, *, as_json: bool) -> None:
    """Print how a job has ended, with its steps and result, or what it waits for if it is not queued yet."""
    info = job.info
    record = summarize_record(target, job.info.id)
    document = {**record.document(), **documents.unstored_job(job)}
    if as_json:
        chain = find_workflow(target.driver, info.chain) if info.chain and not info.has_ended else None
        if isinstance(chain, StoredChain):
            document |= documents.chain(chain, find_stored_job(target.require(Inspectable), chain.job_id))
        show_json({"connection": target.name, **document})
        return
    status = "outcome" if info.has_ended else "state", label_status(info)
    keys = ("queue", "attempts", "ended_at", "chain", "batch", "blocked_by")
    known = [(key, document[key]) for key in keys if document[key]]
    say(job.sentence)
    show_facts([("id", info.id), ("job", info.name or "unknown"), status, *known, *record.facts()])


def _finished_row(job: EndedJob, now: float) -> tuple[str, ...]:
    return job.id, job.name, job.queue, relative(job.ended_at, now), short(job.run_seconds), job.host


def _finished_facts(job: EndedJob, now: float) -> Iterator[tuple[str, object]]:
    yield "id", job.id
    yield "job", job.name
    yield "queue", job.queue
    yield "state", f"{job.label} {relative(job.ended_at, now)}"
    yield "attempts", job.attempts
    yield "started_at", iso(job.started_at)
    yield "ended_at", iso(job.ended_at)
    if job.waited is not None:
        yield "waited", short(job.waited)
    yield "ran", short(job.run_seconds)
    yield "host", job.host
