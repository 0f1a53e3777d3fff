"""Looks up the jobs and cancellations that wait for a session's commit, without reading the others."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import TYPE_CHECKING, cast

from ..driver.digests import digests_in
from ..driver.envelope import Envelope
from ..driver.pushes import pushes_in
from ..sessions import transactions
from ..sessions.commit_queue import CommitHandler
from .cancellation import Pending, PendingCancel
from .pusher import leading_pushes, unique_key_of

if TYPE_CHECKING:
    from sqlalchemy.orm import Session


def index_entries(item: Pending) -> Iterator[tuple[Hashable, object]]:
    """Yield the keys and values that `DeferredJobs` needs in the commit queue's index."""
    connection = item.connection.settings.name
    if isinstance(item, PendingCancel):
        yield ("uncancelled", connection, item.result.id), None
        if not item.has_found_running_job:  # a running job keeps its key until it has ended
            yield ("released", connection, item.job_id), True
        return
    if (key := unique_key_of(item.package)) is not None:
        yield ("unique", connection, key.digest), leading_pushes(item.package)[0].envelope
    for envelope in (push.envelope for push in pushes_in(item.package)):
        yield ("id", envelope.id), (connection, envelope)
        yield ("uncancelled", connection, envelope.id), envelope
        for digest in digests_in(envelope.body):
            yield ("digest", connection, digest), envelope


class DeferredJobs:
    """A dispatcher's view of one session's commit queue. Connections are given by name."""

    def __init__(self, session: Session | None, handler: CommitHandler[Pending]) -> None:
        self._index = transactions.index_of(session)
        self._handler = handler

    def find(self, job_id: str) -> tuple[str, Envelope] | None:
        """Return the connection and the envelope of the job with this id, even if its cancellation is pending."""
        found = self._index.find_all(self._handler, [("id", job_id)])
        return cast("tuple[str, Envelope]", found[0]) if found else None

    def find_uncancelled(self, connection: str, job_id: str) -> Envelope | None:
        """Return the job with this id, unless it has been cancelled since its dispatch."""
        return cast("Envelope | None", self._index.find_last(self._handler, ("uncancelled", connection, job_id)))

    def find_by_digests(self, connection: str, digests: Iterable[str]) -> list[Envelope]:
        """Return the jobs under these digests, in dispatch order. A job appears once for each digest that it has."""
        keys = [("digest", connection, digest) for digest in digests]
        return cast("list[Envelope]", self._index.find_all(self._handler, keys))

    def find_key_holder(self, connection: str, digest: str) -> Envelope | None:
        """Return the job that will hold this unique key."""
        # A job is only deferred while its key is free, so all but the last have been cancelled.
        holder = cast("Envelope | None", self._index.find_last(self._handler, ("unique", connection, digest)))
        return None if holder is None or self.releases_key(connection, holder.id) else holder

    def releases_key(self, connection: str, job_id: str) -> bool:
        """Whether the commit will cancel this job and release its unique key."""
        return bool(self._index.find_last(self._handler, ("released", connection, job_id)))
