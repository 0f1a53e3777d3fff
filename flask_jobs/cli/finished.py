"""The output of `list`, `show` and `explain` for finished jobs that are still retained."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

import click

from .. import clock
from ..driver.envelope import Envelope
from ..operations import documents
from ..operations.formatting import iso, relative, short
from ..operations.jobs.checkpoints import summarize_record
from ..operations.jobs.explain import explain_finished
from ..operations.notes.finished import EndedJob, find_finished, finished_body, finished_jobs
from .output import say, show_facts, show_json, show_json_with, show_lines, show_table
from .target import CommandTarget


def list_finished(target: CommandTarget, *, queue: str | None, limit: int, after: str | None, as_json: bool) -> None:
    """Print finished jobs, newest first."""
    last = None if after is None else find_finished(target.driver, after)
    if after is not None and last is None:
        raise click.BadParameter(f"The job {after} is no longer in the list of finished jobs.", param_hint="--after")
    found = islice(finished_jobs(target.driver, queue=queue, after=last), limit)
    if as_json:
        show_json_with({"connection": target.name}, "jobs", map(documents.finished_job, found))
        return
    rows, now = list(found), clock.now()
    if not rows:
        say("No finished jobs are kept." if target.settings.keep_finished else "keep_finished is 0: none are kept.")
        return
    show_table(("ID", "Job", "Queue", "Finished", "Ran", "Host"), [_row(job, now) for job in rows])
    if len(rows) == limit:
        say(f"For more: --after {rows[-1].id}")


def show_finished(target: CommandTarget, job: EndedJob, *, as_json: bool) -> None:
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
    show_facts([*_facts(job, clock.now()), *record.facts()])
    if description is not None:
        show_facts((f"- {name}", value) for name, value in description["fields"].items())


def explain_finished_job(target: CommandTarget, job: EndedJob, *, as_json: bool) -> None:
    """Print when, where and how a job finished."""
    record = summarize_record(target, job.id)
    sentence = explain_finished(job, clock.now(), has_expired=record.end_reason == "expired")
    if as_json:
        show_json(
            {"connection": target.name, **documents.finished_job(job), "explanation": sentence, **record.document()}
        )
    else:
        show_lines([sentence, *record.lines()])


def show_record(target: CommandTarget, job_id: str, *, as_json: bool) -> None:
    """Print the recorded steps and result of a job that is no longer stored, and why it ended."""
    record = summarize_record(target, job_id)
    if as_json:
        document = {"id": job_id, "name": record.name, "state": "ended", "explanation": record.explain_end()}
        show_json({"connection": target.name, **document, **record.document()})
    else:
        say(record.explain_end())
        show_facts([("id", job_id), ("job", record.name or "unknown"), *record.facts()])


def _row(job: EndedJob, now: float) -> tuple[str, ...]:
    return job.id, job.name, job.queue, relative(job.ended_at, now), short(job.run_seconds), job.host


def _facts(job: EndedJob, now: float) -> Iterator[tuple[str, object]]:
    yield "id", job.id
    yield "job", job.name
    yield "queue", job.queue
    yield "state", f"finished {relative(job.ended_at, now)}, {job.outcome}"
    yield "attempts", job.attempts
    yield "started_at", iso(job.started_at)
    yield "ended_at", iso(job.ended_at)
    if job.waited is not None:
        yield "waited", short(job.waited)
    yield "ran", short(job.run_seconds)
    yield "host", job.host
