"""Reads the waiting jobs of a row or tag from the index, in an order that is safe to cancel in chunks."""

from __future__ import annotations

from collections.abc import Iterator

from ... import clock
from ..._internal.ids import split_part_id
from ...app_state import BoundConnection
from ...driver import Inspectable, KeepsHistory
from ...driver.digests import digests_in
from ...driver.pushes import BATCH_PARTS
from ...records.info import JobState
from .browsing import find_workflow
from .lookup.finder import FoundJob, JobFinder
from .selection import Selection


def find_indexed_waiting(bound: BoundConnection, selection: Selection) -> Iterator[str]:
    """Yield the id of each waiting job under the selection's digests that was dispatched by `asked_at`.

    Callbacks come before the members of their batch, because cancelling the last member would start them.
    """
    driver = bound.require(KeepsHistory, "find jobs by row or tag")
    finder = JobFinder(bound.state.records, driver, is_brief=True)
    batches = set[str]()
    callbacks = set[str]()
    for found in finder.find_by_digests(selection.digests, ended=False):
        info = found.info
        if info.state is not JobState.WAITING or not _was_dispatched_by(driver, found, selection.asked_at):
            continue
        if info.batch is not None and info.batch not in batches:
            batches.add(info.batch)
            planned = _find_callbacks(driver, info.batch, selection)
            callbacks.update(planned)
            yield from planned
        if info.id not in callbacks:
            yield info.id


def _find_callbacks(driver: KeepsHistory, batch_id: str, selection: Selection) -> list[str]:
    planned = driver.planned_callbacks(batch_id)
    return [job.id for job in planned if not set(selection.digests).isdisjoint(digests_in(job.body))]


def _was_dispatched_by(driver: Inspectable, found: FoundJob, moment: float) -> bool:
    """Whether the job existed at this timestamp. A link or callback dates from the dispatch of its workflow."""
    info, job = found
    if info.dispatched_at is not None and info.dispatched_at <= clock.as_datetime(moment):
        return True
    if job is None or job.envelope.retried_from is not None:
        return False
    is_callback = split_part_id(info.id)[1] in BATCH_PARTS.values()
    workflow_id = info.chain or (info.batch if is_callback else None)
    workflow = None if workflow_id is None else find_workflow(driver, workflow_id)
    return workflow is not None and workflow.created_at <= moment
