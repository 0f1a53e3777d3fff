"""Finds planned jobs: the links and callbacks that their chain or batch has not queued yet."""

from __future__ import annotations

from .._internal.ids import split_part_id
from ..driver import Driver, KeepsHistory, RunsBatches, RunsChains
from ..driver.envelope import Envelope
from ..driver.pushes import BATCH_PARTS, Role
from ..driver.stored import StoredBatch, StoredChain


def find_planned(driver: Driver, job_id: str) -> tuple[Envelope, StoredChain | StoredBatch] | None:
    """Return the planned job with this id and its workflow, unless the workflow has ended without it."""
    workflow_id, number = split_part_id(job_id)
    if isinstance(driver, RunsChains) and (chain := driver.chain(workflow_id)) is not None:
        return next(((job, chain) for job in (*chain.waiting, chain.catch) if job and job.id == job_id), None)
    if (
        number not in BATCH_PARTS.values()
        or not isinstance(driver, RunsBatches)
        or not isinstance(driver, KeepsHistory)
    ):
        return None
    if (batch := driver.batch(workflow_id)) is None:
        return None
    awaits_retry = number == BATCH_PARTS[Role.THEN] and batch.failed and not batch.cancelled_at
    if batch.finished_at is not None and not awaits_retry:
        return None
    return next(((job, batch) for job in driver.planned_callbacks(batch.id) if job.id == job_id), None)
