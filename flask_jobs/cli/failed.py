"""The commands for failed jobs: `failed`, `retry`, `forget` and `flush`."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, takewhile
from typing import Any

import click

from .. import clock
from ..driver import StoresFailedJobs
from ..driver.causes import place_of
from ..driver.envelope import ErrorRecord
from ..driver.operator_capabilities import FindsStoppedPartitions
from ..driver.stored import FailedJob, FailureCause
from ..driver.validation import normalized_id
from ..errors import KeyHeld, SchemaMissing
from ..operations import documents
from ..operations.formatting import relative
from ..operations.jobs.actions import ActionResult, forget_jobs, retry_jobs
from ..operations.jobs.browsing import failed_jobs_in, read_causes, resolve_cause
from ..operations.jobs.bulk import forget_selected, once, retry_selected
from ..operations.jobs.checkpoints import discarding_checkpoints
from ..operations.jobs.edit import retry_edited
from ..operations.jobs.selection import Selection, select_failed
from ..operations.jobs.stopped import mention_stopped
from ..serializer.metadata import named
from . import lookup, output, parameters
from .fields import read_fields
from .group import jobs_cli
from .output import Interruption, exit_with, format_job_count, print_error, say, show_json, show_json_with, show_table
from .queue_option import list_selected, queue_filter, split_queues
from .target import CommandTarget, connection_option, with_target

IdPair = tuple[str, str]
"""The id of a failed job, and the new id under which it was retried."""


@jobs_cli.command()
@queue_filter("List only jobs of these queues.")
@click.option("--name", help="List only jobs with this name.")
@click.option("--cause", type=parameters.cause, metavar="CAUSE", help="List only jobs with this cause.")
@click.option("--by-cause", is_flag=True, help="List the causes with their job counts.")
@click.option("--limit", type=parameters.LIMIT, default=50, show_default=True, help="List at most this many jobs.")
@click.option("--before", type=parameters.POSITION, metavar="POSITION", help="List the jobs before this position.")
@connection_option
@output.json_option
def failed(
    *,
    queue: str | None,
    name: str | None,
    cause: str | None,
    by_cause: bool,
    limit: int,
    before: int | None,
    connection: str | None,
    as_json: bool,
) -> None:
    """List the failed jobs, newest first.

    Jobs have the same cause if they have the same name, and the same type of error at the same code location.
    """
    if by_cause and (queue, name, cause, before) != (None, None, None, None):
        raise click.UsageError("--by-cause lists the causes of all failed jobs: it can only be combined with --limit.")
    target = CommandTarget.of(connection)
    store = target.require(StoresFailedJobs)
    if by_cause:
        _show_causes(target, limit, as_json=as_json)
        return
    cause = resolve_cause(store, cause)
    queues = split_queues(queue)
    target.warn_of_misspelling(*queues)
    read = partial(failed_jobs_in, store, queues, name=name, cause=cause, before=before, limit=limit)
    if as_json:
        show_json_with({"connection": target.name}, "failed", read(convert=documents.failed_job))
        return
    rows = list(read(convert=partial(_row, now=clock.now())))
    if not rows:
        say("No failed jobs.")
        return
    show_table(("ID", "Job", "Failed", "Error"), [cells for cells, _ in rows])
    if output.is_terminal(sys.stdout):
        advice = "See what happened with `flask jobs explain ID`, and run a job again with `flask jobs retry ID`."
        say(target.qualify(advice))
    if len(rows) == limit:
        say(f"For more: --before {rows[-1][1]}")


def _show_causes(target: CommandTarget, limit: int, *, as_json: bool) -> None:
    causes = read_causes(target.driver, limit=limit)
    now = clock.now()
    if as_json:
        show_json({"connection": target.name, "causes": [documents.failure_cause(cause) for cause in causes]})
        return
    rows = [_cause_row(cause, now) for cause in causes]
    output.show_page(("Cause", "Job", "Failed", "Since", "Last", "Error"), rows, empty="No failed jobs.")


def _cause_row(cause: FailureCause, now: float) -> tuple[str, ...]:
    location = place_of(cause.error)
    error = _error_text(cause.error)
    since = relative(cause.first_at, now)
    last = relative(cause.last_at, now)
    return cause.key, cause.name, f"{cause.count:,}", since, last, f"{error} ({location})" if location else error


@jobs_cli.command()
@click.argument("ids", nargs=-1, metavar="[ID...|all]")
@click.option("--all", "everything", is_flag=True, help="Retry all failed jobs; the same as the argument 'all'.")
@queue_filter("Retry all failed jobs of these queues.")
@click.option("--name", help="Retry all failed jobs with this name.")
@click.option("--cause", type=parameters.cause, metavar="CAUSE", help="Retry all failed jobs with this cause.")
@click.option(
    "--spread", type=parameters.seconds, metavar="TIME", help="Spread the retries over this duration, such as 10m."
)
@click.option("--field", "pairs", multiple=True, metavar="KEY=VALUE", help="Change this field of the job.")
@click.option("--json-fields", metavar="JSON", help="Change fields of the job from one JSON object.")
@click.option("--from-start", is_flag=True, help="Discard completed steps and cursors instead of resuming.")
@output.why_option
@connection_option
@output.json_option
def retry(
    *,
    ids: Sequence[str],
    everything: bool,
    queue: str | None,
    name: str | None,
    cause: str | None,
    spread: float | None,
    pairs: Sequence[str],
    json_fields: str | None,
    from_start: bool,
    why: str,
    connection: str | None,
    as_json: bool,
) -> None:
    """Requeue failed jobs under new ids.

    Pass job ids, --all, or --queue, --name and --cause. `failed --by-cause` lists the causes. Jobs that fail while the
    command runs are not retried. Ctrl-C stops the command after the current chunk; run the command again to retry the
    rest.

    A single job can be retried with different field values. A job with steps or cursors resumes at its last checkpoint;
    --from-start repeats all of its work, including writes that it has committed.
    """
    if everything:
        ids = (*ids, "all") if "all" not in ids else ids
    _check_selection(ids, queue, name, cause)
    is_bulk = not ids or list(ids) == ["all"]
    if spread is not None and not is_bulk:
        raise click.UsageError("--spread applies to bulk retries: use it with --all, --queue, --name or --cause.")
    has_changes = bool(pairs) or json_fields is not None
    if has_changes and (is_bulk or len(ids) != 1):
        raise click.UsageError("--field changes one job: pass a single id.")
    if from_start and is_bulk:
        raise click.UsageError("--from-start repeats committed work, so it requires job ids.")
    target = CommandTarget.of(connection)
    store = target.require(StoresFailedJobs)
    queues = split_queues(queue)
    target.warn_of_misspelling(*queues)
    if has_changes:
        ids = [lookup.expand_one_id(target, ids[0], lookup.failed_ids)]
    ids = lookup.expand_ids(target, ids, lookup.failed_ids)
    with Interruption() as interruption, ExitStack() as stack:
        if from_start:
            why = f"{why}; from the start" if why else "from the start"
            for job_id in set(filter(None, map(normalized_id, ids))):
                stack.enter_context(discarding_checkpoints(store, job_id))
        run = RetryRun(target, store, interruption, why)
        if has_changes:
            retried_ids = run.retry_edited(ids[0], read_fields(target.state, pairs, json_fields))
        elif is_bulk:
            select = partial(select_failed, store, name=name, cause=cause, spread=spread or 0.0)
            selections = [select(queue=each) for each in list_selected(queues)]
            retried_ids = chain.from_iterable(map(run.retry_selection, selections))
        else:
            retried_ids = run.retry_ids(ids)
        show_retried(run, retried_ids, is_bulk=is_bulk, as_json=as_json)
    for reason in run.result.reasons.values():
        print_error(reason)
    for raw_id in run.result.unknown:
        note = lookup.retry_hint(target, normalized_id(raw_id))
        print_error(f"No failed job has the id {raw_id!r} on connection {target.name!r}{note}.")
    exit_with(run.exit_code)


@jobs_cli.command()
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@output.force_option
@with_target
def forget(*, ids: Sequence[str], force: bool, target: CommandTarget, as_json: bool) -> None:
    """Delete failed jobs by their ids."""
    store = target.require(StoresFailedJobs)
    known: list[str] = []
    unknown: list[str] = []
    for raw_id in lookup.expand_ids(target, ids, lookup.failed_ids):
        job_id = normalized_id(raw_id)
        if job_id is not None and store.find_failed(job_id) is not None:
            known.append(job_id)
        else:
            unknown.append(raw_id)
    jobs = format_job_count(len(known), "failed")
    if known and not output.confirm_deletion(f"{jobs} from connection {target.name!r}", force=force):
        known = []
    result = forget_jobs(target, known, by=target.operator)
    unknown += result.unknown
    lines = [f"{job_id} forgotten" for job_id in result.done]
    target.report({"forgotten": result.done, "unknown": unknown}, *lines, as_json=as_json)
    for raw_id in unknown:
        print_error(f"No failed job has the id {raw_id!r} on connection {target.name!r}.")
    exit_with(output.ERROR if unknown else output.OK)


@jobs_cli.command()
@click.option("--hours", type=parameters.hours, help="Delete only jobs that failed at least this many hours ago.")
@click.option("--older-than", type=parameters.seconds, metavar="SECONDS", help="Like --hours, but in seconds.")
@queue_filter("Delete only jobs of these queues.")
@click.option("--cause", type=parameters.cause, metavar="CAUSE", help="Delete only jobs with this cause.")
@output.force_option
@with_target
def flush(
    *,
    hours: float | None,
    older_than: float | None,
    queue: str | None,
    cause: str | None,
    force: bool,
    target: CommandTarget,
    as_json: bool,
) -> None:
    """Delete all failed jobs, or only the older ones.

    With --hours or --older-than, a failed job that stops its partition is kept.
    """
    store = target.require(StoresFailedJobs)
    if hours is not None and older_than is not None:
        raise click.UsageError("--hours and --older-than are equivalent: pass only one of them.")
    queues = split_queues(queue)
    target.warn_of_misspelling(*queues)
    age = older_than if hours is None else hours * 3600
    selections = [select_failed(store, queue=each, cause=cause, age=age) for each in list_selected(queues)]
    jobs = _selection(age, queues, cause)
    confirmed = output.confirm_deletion(f"{jobs} from connection {target.name!r}", force=force)
    with Interruption() as interruption:
        count = 0
        for selection in selections if confirmed else ():
            count += flush_failed(target, selection, interruption)
            if interruption.requested:
                break
    document = {"flushed": count, "interrupted": interruption.requested}
    target.report(document, f"{format_job_count(count, 'failed')} deleted.", as_json=as_json)
    exit_with(output.INTERRUPTED if interruption.requested else output.OK)


def flush_failed(target: CommandTarget, selection: Selection, interruption: Interruption) -> int:
    """Delete the selected failed jobs in chunks and return the count. Jobs that fail in the meantime are kept."""
    should_continue = interruption.with_progress("deleted", "failed")
    count = forget_selected(target, selection, should_continue=should_continue, by=target.operator).done
    driver = target.driver
    age = selection.older_than
    if age is not None and selection.cause is None and isinstance(driver, FindsStoppedPartitions):
        _report_kept(driver, selection.queue, before=selection.asked_at - age)
    return count


def _report_kept(driver: FindsStoppedPartitions, queue: str | None, *, before: float) -> None:
    """Report on stderr any old failed jobs that were kept because they block a partition with waiting jobs."""
    with suppress(SchemaMissing):  # an older schema has no partition support
        old = (one for one in driver.stopped_partitions() if one.failed_at <= before)
        if waiting := [one.waiting for one in old if queue in (None, one.queue)]:
            blocked = f"{format_job_count(len(waiting), 'failed')} blocking {format_job_count(sum(waiting), 'queued')}"
            click.echo(f"Kept {blocked}. See `flask jobs status` for the stopped partitions.", err=True)


@dataclass(slots=True)
class RetryRun:
    """A single run of the `retry` command. The `retry_*` methods lazily retry jobs and yield their old and new ids."""

    target: CommandTarget
    store: StoresFailedJobs
    interruption: Interruption
    why: str = ""
    result: ActionResult = field(default_factory=ActionResult)

    def retry_ids(self, ids: Sequence[str]) -> Iterator[IdPair]:
        """Retry the jobs with these ids."""
        target = self.target
        result = self.result
        pending = takewhile(lambda raw_id: not self.interruption.requested, ids)
        try:
            retry_jobs(target, pending, by=target.operator, why=self.why, result=result)
        finally:  # report partial progress before an error propagates
            yield from zip(result.done, result.new_ids, strict=True)

    def retry_edited(self, raw_id: str, fields: Mapping[str, object]) -> Iterator[IdPair]:
        """Retry a job with new values for the given fields."""
        target = self.target
        job_id = normalized_id(raw_id)
        job = None if job_id is None else self.store.find_failed(job_id)
        if job is None:
            self.result.unknown.append(raw_id)
            return
        try:
            new_id = retry_edited(target, job, fields, by=target.operator, why=self.why)
        except KeyHeld as error:
            self.result.keep(job.envelope.id, str(error))
        else:
            yield job.envelope.id, new_id

    def retry_selection(self, selection: Selection) -> Iterator[IdPair]:
        """Retry the selected jobs in chunks."""
        target = self.target
        stopped_before = self.result.stopped
        while not selection.is_over and self.interruption.allows_next_step():
            selection, chunk = retry_selected(target, selection, should_continue=once, by=target.operator, why=self.why)
            self.result.stopped = stopped_before + selection.stopped
            yield from chunk
            if chunk and selection.done < (selection.total or 0):
                output.progress(f"{selection.done:,} of {selection.total:,} failed jobs retried")

    def summary(self) -> Iterator[tuple[str, Any]]:
        """Yield the trailing entries of the JSON document, which are only known after the last retry."""
        yield "unknown", self.result.unknown
        yield "held", self.result.kept
        yield "interrupted", self.interruption.requested
        if self.result.stopped:
            yield "stopped", self.result.stopped

    @property
    def exit_code(self) -> int:
        """The exit code of the command."""
        if self.interruption.requested:
            return output.INTERRUPTED
        return output.ERROR if self.result.unknown or self.result.kept else output.OK


def _check_selection(ids: Sequence[str], queue: str | None, name: str | None, cause: str | None) -> None:
    is_filtered = (queue, name, cause) != (None, None, None)
    if not ids and not is_filtered:
        raise click.UsageError("Choose the jobs to retry: give ids, --all, --queue, --name or --cause.")
    if "all" in ids and len(ids) > 1:
        raise click.UsageError("Pass either ids or --all.")
    if ids and "all" not in ids and is_filtered:
        raise click.UsageError("Give either ids, or --queue, --name and --cause.")


def show_retried(run: RetryRun, pairs: Iterator[IdPair], *, is_bulk: bool, as_json: bool) -> None:
    """Print the old and new ids while the jobs are retried."""
    if as_json:
        retried = ({"id": old, "new_id": new} for old, new in pairs)
        show_json_with({"connection": run.target.name}, "retried", retried, run.summary())
        return
    count = 0
    for old, new in pairs:
        say(f"{old} -> {new}")
        count += 1
    if count:
        say(mention_stopped(f"{count:,} retried.", run.result.stopped))
    elif is_bulk:  # when ids were passed explicitly, the error messages are enough
        say("No failed job matches.")


def _selection(age: float | None, queues: Sequence[str], cause: str | None) -> str:
    jobs = "all failed jobs" if age is None else f"the failed jobs older than {age:g} s"
    if queues:
        jobs = f"{jobs} of {'queue' if len(queues) == 1 else 'queues'} {', '.join(map(repr, queues))}"
    return jobs if cause is None else f"{jobs} with the cause {cause}"


def _row(job: FailedJob, now: float) -> tuple[tuple[str, ...], int]:
    """Return the cells of the job's table row, and its position."""
    return (job.envelope.id, named(job.envelope), relative(job.failed_at, now), _error_text(job.error)), job.position


def _error_text(error: ErrorRecord) -> str:
    return documents.shortened(f"{error.type.rpartition('.')[2]}: {error.message}", 200)
