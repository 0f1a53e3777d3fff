"""Looks up jobs, chains and batches by their full or shortened ids."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, takewhile
from typing import NoReturn

import click

from ..driver import PORTION, Inspectable, RunsBatches, StoresFailedJobs
from ..driver.stored import State, StoredBatch, StoredChain
from ..driver.validation import did_you_mean, normalized_id, split_short_id
from ..operations.jobs.browsing import AnyJob, failed_jobs, find_stored_job, find_workflow, first_newer, stored_jobs
from ..operations.jobs.reports import UnstoredJob, describe_reach, find_job_to_show, id_of
from ..operations.jobs.search_terms import strip_log_label
from ..operations.notes.finished import finished_jobs
from ..operations.schedules import read_schedules
from . import output
from .output import print_error
from .target import CommandTarget

Found = AnyJob | StoredChain | StoredBatch | UnstoredJob

IdSource = Callable[[CommandTarget, str], Iterable[str]]

_SEARCHED_FAILED_JOBS = 10_000
"""The maximum number of failed jobs to scan for a shortened id. A scan is needed because they are not sorted by id."""

# Dropped jobs leave no trace in the store, so that dropping duplicates stays cheap.
_DROPPED_HINT = (
    " If the job was dropped as a duplicate, the log of flask_jobs.lifecycle (level INFO) names the other job: search "
    "it for [job:{}]."
)


def find_or_exit(target: CommandTarget, raw_id: str) -> Found:
    """Return the job, chain or batch with this id. For a failed job that was retried, return the new job.

    If nothing is found, the command fails.
    """
    id_ = normalized_id(raw_id)
    if id_ is None:
        _exit_with_unknown(target, raw_id, None)
    return find_workflow(target.driver, id_) or find_job_to_show(target, id_) or _exit_with_unknown(target, raw_id, id_)


def catch_of(target: CommandTarget, chain: StoredChain) -> AnyJob | None:
    """Return the `catch` job that was pushed when the chain failed, unless that job has already finished."""
    found = first_newer(target.require(Inspectable), chain.id, lambda job: _is_catch_of(job, chain.id))
    return None if found is None else find_stored_job(target.require(Inspectable), found)


def retry_hint(target: CommandTarget, id_: str | None) -> str:
    """Explain what happened to the job, if known. The text is appended to the "no failed job" error."""
    if id_ is None:
        return ""
    driver = target.require(Inspectable)
    if (latest := find_job_to_show(target, id_)) is not None and id_of(latest) != id_:
        return f": it failed and was retried as {id_of(latest)}"
    job = driver.find(id_)
    is_delayed = job is not None and job.state is State.DELAYED
    hint = f": it is still queued, and `flask jobs run-now {id_}` runs it immediately"
    return target.qualify(hint) if is_delayed else ""


def expand_ids(target: CommandTarget, raw_id: Sequence[str], *sources: IdSource) -> list[str]:
    """Expand shortened ids, and replace ``-`` with the ids on standard input.

    A prefix that matches no id in the given sources is returned unchanged. An ambiguous prefix is a usage error.
    """
    texts = [word for text in raw_id for word in (sys.stdin.read().lstrip("\ufeff").split() if text == "-" else [text])]
    return [_expand_id(target, strip_log_label(text), sources) for text in texts]


def expand_one_id(target: CommandTarget, raw_id: str, *sources: IdSource) -> str:
    """Like `expand_ids`, for a command that takes exactly one id."""
    ids = expand_ids(target, [raw_id], *sources)
    if len(ids) != 1:
        raise click.UsageError(f"Expected one id on standard input, but got {len(ids):,}.")
    return ids[0]


def stored_ids(target: CommandTarget, prefix: str) -> Iterator[str]:
    """Return ids of waiting and running jobs that start with `prefix`."""
    driver = target.driver
    if isinstance(driver, Inspectable):
        for queue in driver.queues():
            # A prefix sorts before all ids that start with it.
            rows = stored_jobs(
                driver, [queue], after=prefix, limit=sys.maxsize, convert=lambda job: {"id": job.envelope.id}, page=100
            )
            yield from takewhile(lambda id_: id_.startswith(prefix), (row["id"] for row in rows))


def failed_ids(target: CommandTarget, prefix: str) -> Iterator[str]:
    """Yield the ids of failed jobs. Raise a usage error after scanning `_SEARCHED_FAILED_JOBS` jobs."""
    store = target.driver
    if not isinstance(store, StoresFailedJobs):
        return
    ids = failed_jobs(store, limit=_SEARCHED_FAILED_JOBS, convert=lambda job: job.envelope.id)
    for count, job_id in enumerate(ids, start=1):
        yield job_id
        if count == _SEARCHED_FAILED_JOBS:
            raise click.BadParameter(f"There are too many failed jobs to search for {prefix!r}: use the full id.")


def finished_ids(target: CommandTarget, prefix: str) -> Iterator[str]:
    """Return the ids of the retained finished jobs."""
    return (job.id for job in finished_jobs(target.driver))


def batch_ids(target: CommandTarget, prefix: str) -> Iterator[str]:
    """Yield batch ids in descending order, beginning with the highest id that starts with `prefix`."""
    if isinstance(target.driver, RunsBatches):
        # "g" sorts after all hexadecimal digits, so this cursor follows every id with the prefix.
        yield from (batch.id for batch in target.driver.batches(before=f"{prefix}g", limit=PORTION))


def _exit_with_unknown(target: CommandTarget, raw_id: str, id_: str | None) -> NoReturn:
    if id_ is None:
        near = did_you_mean(raw_id, [schedule.name for schedule in read_schedules(target)], kind="the schedule ")
        print_error(f"{raw_id!r} is neither an id nor a schedule on connection {target.name!r}.{near}")
    else:
        others = [f"--connection {name}" for name in target.state.job_connections() if name != target.name]
        elsewhere = f" To look elsewhere, add {' or '.join(others)}." if others else ""
        print_error(
            f"There is no job {raw_id!r} on connection {target.name!r}: it has ended, or never existed. "
            f"{describe_reach(target)}{elsewhere}{_DROPPED_HINT.format(id_)}"
        )
    raise click.exceptions.Exit(output.ERROR)


def _is_catch_of(job: AnyJob, chain_id: str) -> bool:
    ties = job.envelope.ties
    return ties is not None and ties.chain == chain_id and ties.is_callback


def _expand_id(target: CommandTarget, raw_id: str, sources: Sequence[IdSource]) -> str:
    if normalized_id(raw_id) is not None or (parts := split_short_id(raw_id)) is None:
        return raw_id
    prefix, end = parts

    def matches(id_: str) -> bool:
        return id_.startswith(prefix) and id_.endswith(end)

    found = sorted({id_ for source in sources for id_ in islice(filter(matches, source(target, prefix)), 2)})
    if len(found) > 1:
        raise click.BadParameter(f"{found[0]} and {found[1]} begin with {raw_id!r}: use a longer prefix.")
    return found[0] if found else raw_id
