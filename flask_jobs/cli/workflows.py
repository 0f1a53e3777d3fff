"""The `batches` and `prune` commands, and the output of `show` and `explain` for chains and batches."""

from __future__ import annotations

from collections.abc import Iterator

import click

from .. import clock
from ..driver import PORTION, Inspectable, RunsBatches, StoresFailedJobs
from ..driver.stored import FailedJob, StoredBatch, StoredChain
from ..operations import documents
from ..operations.formatting import format_job_count, relative
from ..operations.jobs.actions import cancel_batch
from ..operations.jobs.batches import BatchReport, report_on_batch, report_on_batches
from ..operations.jobs.browsing import AnyJob, find_stored_job
from ..operations.jobs.labels import NOT_QUEUED
from ..operations.jobs.reports import report_on
from ..operations.jobs.selection import select_failed, select_failed_of_batch
from ..operations.notes.audit_log import Action, record_action
from . import output, parameters
from .failed import RetryRun, flush_failed, show_retried
from .group import jobs_cli, without_command
from .lookup import catch_of
from .output import Interruption, exit_with, force_option, iso, plain, print_error, say, show_json, why_option
from .target import CommandTarget, with_target


@jobs_cli.group(invoke_without_command=True)
@click.option("--limit", type=parameters.LIMIT, default=50, show_default=True, help="List at most this many batches.")
@click.option("--before", metavar="ID", help="List the batches that are older than this one.")
@without_command
@with_target
def batches(*, limit: int, before: str | None, target: CommandTarget, as_json: bool) -> None:
    """List the batches, newest first.

    Use the subcommands to cancel a batch or retry its failed jobs.
    """
    found = report_on_batches(target.driver, target.require(RunsBatches).batches(before=before, limit=limit))
    if as_json:
        show_json({"connection": target.name, "batches": [documents.batch(report) for report in found]})
        return
    now = clock.now()
    columns = ("ID", "Name", "Pending", "Succeeded", "Failed", "Skipped", "State")
    more = f"--before {found[-1].batch.id}" if len(found) == limit else ""
    output.show_page(columns, [_batch_row(report, now) for report in found], empty="No batches.", more=more)


@batches.command("cancel")
@click.argument("id_", type=parameters.job_id, metavar="ID")
@why_option
@force_option
@with_target
def cancel_one(*, id_: str, why: str, force: bool, target: CommandTarget, as_json: bool) -> None:
    """Cancel a batch: members that have not started are skipped."""
    driver = target.require(RunsBatches)
    batch = driver.batch(id_)
    is_open = batch is not None and batch.finished_at is None and batch.cancelled_at is None
    if is_open and not output.confirm(f"cancel the batch {id_}", force=force):
        target.report({"batch": id_, "cancelled": False}, as_json=as_json)
    elif cancel_batch(target, id_, by=target.operator, why=why):
        target.report({"batch": id_, "cancelled": True}, f"The batch {id_} is cancelled.", as_json=as_json)
    else:
        target.report({"batch": id_, "cancelled": False}, as_json=as_json)
        print_error(f"The batch {id_} was not cancelled: it has finished, was already cancelled, or never existed.")
        exit_with(output.ERROR)


@batches.command("retry")
@click.argument("id_", type=parameters.job_id, metavar="ID")
@why_option
@with_target
def retry_one(*, id_: str, why: str, target: CommandTarget, as_json: bool) -> None:
    """Retry the failed jobs of a batch."""
    with Interruption() as interruption:
        run = RetryRun(target, target.require(StoresFailedJobs), interruption, why)
        retried = run.retry_selection(select_failed_of_batch(run.store, id_))
        show_retried(run, retried, is_bulk=True, as_json=as_json)
    exit_with(run.exit_code)


@jobs_cli.command()
@click.option("--hours", type=parameters.hours, default="24", show_default=True, help="The minimum age.")
@click.option("--failed", "only_failed", is_flag=True, help="Delete only failed jobs.")
@click.option("--batches", "only_batches", is_flag=True, help="Delete only finished batches.")
@force_option
@with_target
def prune(
    *, hours: float, only_failed: bool, only_batches: bool, force: bool, target: CommandTarget, as_json: bool
) -> None:
    """Delete old failed jobs and old finished batches.

    A batch is kept as long as one of its callbacks has not run, or one of its failed jobs may still be retried.
    A failed job that stops its partition is kept.
    """
    age = hours * 3600
    failed = None if only_batches and not only_failed else select_failed(target.require(StoresFailedJobs), age=age)
    driver = None if only_failed and not only_batches else target.require(RunsBatches)
    what = " and ".join(word for word, part in (("failed jobs", failed), ("finished batches", driver)) if part)
    cutoff = clock.monotonic() - age
    if not output.confirm_deletion(f"the {what} older than {hours:g} h from connection {target.name!r}", force=force):
        failed = driver = None
    with Interruption() as interruption:
        jobs = 0 if failed is None else flush_failed(target, failed, interruption)
        finished = 0 if driver is None else _prune_batches(driver, cutoff, interruption, by=target.operator)
    document = {"pruned": {"failed": jobs, "batches": finished}, "interrupted": interruption.requested}
    message = f"{format_job_count(jobs, 'failed')} and {finished:,} {'batch' if finished == 1 else 'batches'} deleted."
    target.report(document, message, as_json=as_json)
    exit_with(output.INTERRUPTED if interruption.requested else output.OK)


def show_chain(target: CommandTarget, chain: StoredChain, *, as_json: bool) -> None:
    """Print the state of a chain and its links."""
    job = find_stored_job(target.require(Inspectable), chain.job_id)
    if as_json:
        show_json({"connection": target.name, **documents.chain(chain, job)})
        return
    now = clock.now()
    stopped = "stopped " if isinstance(job, FailedJob) else ""
    facts = {"chain": chain.id, "state": f"{stopped}at link {chain.link} of {chain.total}"}
    output.show_facts([*facts.items(), ("created at", f"{iso(chain.created_at)} ({relative(chain.created_at, now)})")])
    say()
    output.show_table(("Link", "Job", "ID", "State"), _link_rows(target, chain, job, now))


def show_batch(target: CommandTarget, batch: StoredBatch, *, as_json: bool) -> None:
    """Print a batch's state and job counts."""
    report = report_on_batch(target.driver, batch)
    if as_json:
        show_json({"connection": target.name, **documents.batch(report)})
        return
    now = clock.now()
    counts = {
        "total": batch.total,
        "pending": batch.pending,
        "succeeded": batch.done,
        "failed": batch.failed,
        "skipped": batch.skipped,
    }
    facts = {"batch": batch.id, "name": batch.name or "-", "state": report.describe(now), **counts}
    if report.failed_callbacks:
        facts["failed callbacks"] = ", ".join(report.failed_callbacks)
    output.show_facts([*facts.items(), ("created at", f"{iso(batch.created_at)} ({relative(batch.created_at, now)})")])


def explain_chain(target: CommandTarget, chain: StoredChain, *, as_json: bool) -> None:
    """Explain which link a chain has reached, and the state of that link's job."""
    job = find_stored_job(target.require(Inspectable), chain.job_id)
    verb = "has stopped" if isinstance(job, FailedJob) else "is"
    sentence = f"The chain {verb} at link {chain.link} of {chain.total}, the job {chain.job_id}."
    past: Iterator[str] = iter(())
    if job is not None:
        explanation = report_on(target, job).explanation
        sentence = f"{sentence} {explanation.sentence}"
        past = explanation.past()
    document = {**documents.chain(chain, job), "explanation": sentence}
    target.report(document, *map(plain, (sentence, *past)), as_json=as_json)


def explain_batch(target: CommandTarget, batch: StoredBatch, *, as_json: bool) -> None:
    """Print a sentence that says how many of a batch's jobs have finished."""
    report = report_on_batch(target.driver, batch)
    sentence = report.explain(clock.now())
    target.report({**documents.batch(report), "explanation": sentence}, plain(sentence), as_json=as_json)


def _prune_batches(driver: RunsBatches, cutoff: float, interruption: Interruption, *, by: str) -> int:
    total = 0
    while interruption.allows_next_step():
        count = driver.prune_batches(older_than=clock.monotonic() - cutoff)
        total += count
        if count < PORTION:
            break
    if total:
        record_action(driver, Action(by, "prune", f"{total:,} finished batches"))
    return total


def _batch_row(report: BatchReport, now: float) -> tuple[object, ...]:
    batch = report.batch
    counts = (batch.pending, batch.done, batch.failed, batch.skipped)
    return batch.id, batch.name or "-", *counts, report.describe(now)


def _link_rows(
    target: CommandTarget, chain: StoredChain, job: AnyJob | None, now: float
) -> Iterator[tuple[object, ...]]:
    for number in range(1, chain.link):
        yield number, "", "", "ended"  # the store keeps no details of finished links
    yield chain.link, *_job_cells(job, chain.job_id, now)
    has_stopped = isinstance(job, FailedJob)
    for number, envelope in enumerate(chain.waiting, start=chain.link + 1):
        yield number, envelope.name, envelope.id, f"{NOT_QUEUED}, blocked" if has_stopped else NOT_QUEUED
    if chain.catch is not None:
        yield "catch", chain.catch.name, chain.catch.id, NOT_QUEUED
    elif has_stopped:
        catch = catch_of(target, chain)
        yield "catch", *(("", "", "has ended, if any") if catch is None else _job_cells(catch, "", now))


def _job_cells(job: AnyJob | None, job_id: str, now: float) -> tuple[object, ...]:
    if job is None:
        return None, job_id, None
    return job.envelope.name, job.envelope.id, documents.state_text(job, now)
