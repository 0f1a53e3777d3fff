"""Reads what a store has about many jobs at once, so that a list costs as many round trips as one of its rows."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from .._internal.ids import part_id
from .capabilities import Inspectable, KeepsHistory, KeepsRecords, RunsBatches, RunsChains, StoresFailedJobs
from .stored import FailedJob, StoredJob, StoredOutcome, StoredRecord


@dataclass(slots=True, eq=False, repr=False)
class LookupResult:
    """The live jobs and the records for some ids, and the outcomes and remaining workflows of those that are not live.

    Read the stored jobs first, then the failed jobs, then the outcomes. That is the direction in which jobs move, so
    one that moves between two reads is still found.
    """

    jobs: dict[str, StoredJob | FailedJob] = field(default_factory=dict)
    outcomes: dict[str, StoredOutcome] = field(default_factory=dict)
    records: dict[str, StoredRecord] = field(default_factory=dict)
    chains: set[str] = field(default_factory=set)
    batches: set[str] = field(default_factory=set)

    def workflow_of(self, job_id: str) -> str:
        """Return the id that the job's chain or batch has, if the job belongs to one."""
        record = self.records.get(job_id)
        return record.owner if record is not None and record.owner else part_id(job_id, 0)


class FindsManyJobs(Inspectable):
    """Optimizes `look_up_jobs`, which otherwise looks up each id separately."""

    @abstractmethod
    def find_traces(self, job_ids: Sequence[str], known_outcomes: Mapping[str, StoredOutcome]) -> LookupResult:
        """Look up these jobs, without contacting a message broker or reading `known_outcomes` again."""


def look_up_jobs(
    driver: Inspectable, job_ids: Collection[str], known_outcomes: Mapping[str, StoredOutcome] | None = None
) -> LookupResult:
    """Return what is stored about these jobs. `known_outcomes` are those that the caller has already read."""
    if job_ids and isinstance(driver, FindsManyJobs):
        return driver.find_traces(list(job_ids), known_outcomes or {})
    lookup = LookupResult(outcomes=dict(known_outcomes or {}))
    for job_id in job_ids:
        _add_job(lookup, driver, job_id)
    return lookup


def _add_job(lookup: LookupResult, driver: Inspectable, job_id: str) -> None:
    job = driver.find_in_store(job_id) or (driver.find_failed(job_id) if isinstance(driver, StoresFailedJobs) else None)
    if isinstance(driver, KeepsRecords) and (record := driver.find_record(job_id)) and record.job_id == job_id:
        lookup.records[job_id] = record
    if job is not None:
        lookup.jobs[job_id] = job
        return
    if isinstance(driver, KeepsHistory) and (outcome := driver.find_outcome(job_id)) and outcome.job_id == job_id:
        lookup.outcomes.setdefault(job_id, outcome)
    workflow_id = lookup.workflow_of(job_id)
    if isinstance(driver, RunsChains) and driver.chain(workflow_id) is not None:
        lookup.chains.add(workflow_id)
    elif isinstance(driver, RunsBatches) and driver.batch(workflow_id) is not None:
        lookup.batches.add(workflow_id)
