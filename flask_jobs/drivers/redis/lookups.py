"""The Redis driver's implementation of `FindsManyJobs`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ...driver.lookups import FindsManyJobs, LookupResult
from ...driver.stored import StoredOutcome
from .outcomes import RedisOutcomes
from .records import parse_record
from .values import failed_job, stored_job


class RedisLookups(RedisOutcomes, FindsManyJobs):
    """Looks up many jobs by id."""

    def find_traces(self, job_ids: Sequence[str], known_outcomes: Mapping[str, StoredOutcome]) -> LookupResult:
        """Return what is stored about these jobs."""
        stored = [stored_job(*parts) for parts in self._scripts.run_in_chunks("find_jobs", job_ids) if parts]
        lookup = LookupResult({job.envelope.id: job for job in stored}, dict(known_outcomes))
        replies = self._scripts.run_in_chunks("find_traces", job_ids)
        for job_id, (failure, record, has_chain, has_batch) in zip(job_ids, replies, strict=True):
            if failure:
                lookup.jobs.setdefault(job_id, failed_job(job_id.encode(), failure))
            if record:
                lookup.records[job_id] = parse_record(record)
            if has_chain:
                lookup.chains.add(lookup.workflow_of(job_id))
            if has_batch:
                lookup.batches.add(lookup.workflow_of(job_id))
        lookup.outcomes |= self._find_outcomes(set(job_ids).difference(lookup.jobs, known_outcomes))
        return lookup
