"""Answers the search terms that name a row or tag from the index, for jobs of every state and tenant."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property

from ...app_state import BoundConnection
from ...driver import Inspectable, KeepsHistory
from ...driver.envelope import Envelope
from ...serializer.index_keys import digests_in_any_scope, row_key, tag_key
from .lookup.finder import FoundJob, JobFinder
from .search import Search, rows_named_by


class SearchTerm:
    """One term of a query. `digests` is empty unless it names a row or tag, and `search` evaluates it on a job."""

    def __init__(self, bound: BoundConnection, text: str, search: Search) -> None:
        self._bound = bound
        self._search = search
        rows = rows_named_by(text, bound.state.registry.model_names())
        keys = [tag_key(text.removeprefix("tag:"))] if text.startswith("tag:") else map(row_key, rows)
        self.names_row = bool(rows)
        self.digests = [digest for key in keys for digest in digests_in_any_scope(key)]

    def find_jobs(self) -> Iterator[FoundJob]:
        """Return the indexed jobs, newest first. Raises `CapabilityMissing` or `SchemaMissing` without a history."""
        return JobFinder(self._bound.state.records, self._bound.require(Inspectable), is_brief=True).find_indexed(
            self.digests
        )

    def matches(self, envelope: Envelope, error: str, *, at: float) -> bool:
        """Whether the term matches a job that another term has found."""
        if self._search.queue is not None:
            return self._search.queue == envelope.queue
        read_fields = self._bound.state.serializer.open_fields
        return self._search.matches(envelope, error, at=at, read_fields=read_fields) or envelope.id in self._ids

    @cached_property
    def _ids(self) -> set[str]:
        driver = self._bound.require(KeepsHistory)
        return {job_id for digest in self.digests for job_id, _ in driver.find_by_digest(digest)}
