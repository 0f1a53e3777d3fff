"""The job history in memory."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ..._internal.ids import split_part_id
from ...driver.digests import digests_in
from ...driver.envelope import Envelope
from ...driver.stored import OutcomeSummary, StoredOutcome


class _Entry(NamedTuple):
    at: float
    digests: list[str]
    outcome: StoredOutcome | None


class OutcomeLog:
    """The jobs that have left the store, oldest first. A link or callback that never ran has no outcome."""

    def __init__(self) -> None:
        self._entries: dict[str, _Entry] = {}

    @property
    def start(self) -> float | None:
        """The time of the oldest entry."""
        return next((entry.at for entry in self._entries.values()), None)

    def add(self, job: Envelope, outcome: StoredOutcome) -> None:
        """Record how a job has left the store."""
        self._entries.pop(job.id, None)
        self._entries[job.id] = _Entry(outcome.at, digests_in(job.body), outcome)

    def add_planned(self, jobs: Iterable[Envelope], now: float) -> None:
        """Index links and callbacks, so that they are found even if their workflow ends without them."""
        for job in jobs:
            if digests := digests_in(job.body):
                self._entries.setdefault(job.id, _Entry(now, digests, None))

    def prune(self, *, before: float, limit: int, spare_from: float) -> None:
        """Delete the entries that are too old or too many, unless they are as recent as `spare_from`."""
        while (at := self.start) is not None and at < spare_from and (at < before or len(self._entries) > limit):
            del self._entries[next(iter(self._entries))]

    def find(self, job_id: str) -> StoredOutcome | None:
        """Return the outcome of this job, or else of the nearest earlier part of its workflow."""
        if (own := self._entries.get(job_id)) is not None and own.outcome is not None:
            return own.outcome
        workflow_id = split_part_id(job_id)[0]
        earlier = [id_ for id_, entry in self._entries.items() if workflow_id <= id_ < job_id and entry.outcome]
        return self._entries[max(earlier)].outcome if earlier else None

    def summarize(self, since: float) -> Iterator[OutcomeSummary]:
        """Yield one summary for each outcome from `since` on, newest first."""
        for at, _, stored in reversed(self._entries.values()):
            if at < since:
                return
            if stored is not None and stored.outcome is not None:
                yield OutcomeSummary(
                    name=stored.name or "",
                    queue=stored.queue or "",
                    outcome=stored.outcome,
                    count=1,
                    first_at=at,
                    last_at=at,
                )

    def under(self, digest: str) -> Iterator[tuple[str, StoredOutcome | None]]:
        """Yield the id and outcome of each job with this digest."""
        return ((job_id, entry.outcome) for job_id, entry in self._entries.items() if digest in entry.digests)
