"""Unique keys, chains and batches in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from ..._internal.ids import split_part_id
from ...driver import PORTION, HoldsKeys, RunsBatches, RunsChains, validation
from ...driver.envelope import Envelope, Followed, Ties
from ...driver.pushes import BatchPush, ChainPush, Push, Pushed, Role, pushes_in
from ...driver.stored import StoredBatch, StoredChain
from ..transitions import End, callbacks_due, check_names, counted, has_failed_before, with_members
from .storage import JobRecord, MemoryBase


@dataclass(slots=True, eq=False, repr=False)
class _Chain:
    """An unfinished chain. `job_id` is its current link, which is waiting, running or failed."""

    plan: ChainPush
    link: int
    job_id: str
    created_at: float
    catch: Push | None

    def remove_planned(self, job_id: str) -> Push | None:
        if (catch := self.catch) is not None and catch.envelope.id == job_id:
            self.catch = None
            return catch
        for index, push in enumerate(self.plan.links):
            if index >= self.link and push.envelope.id == job_id:
                self.plan = replace(self.plan, links=self.plan.links[:index])
                return push
        return None

    def to_stored(self) -> StoredChain:
        return StoredChain(
            id=self.plan.id,
            total=len(self.plan.links),
            link=self.link,
            job_id=self.job_id,
            created_at=self.created_at,
            waiting=tuple(push.envelope for push in self.plan.links[self.link :]),
            catch=None if self.catch is None else self.catch.envelope,
        )


@dataclass(slots=True, eq=False, repr=False)
class _Batch:
    """A batch and its pending callbacks."""

    stored: StoredBatch
    callbacks: dict[Role, Push]

    def count_dropped(self, callbacks: int) -> None:
        self.stored = replace(self.stored, dropped_callbacks=self.stored.dropped_callbacks + callbacks)

    def remove_planned(self, job_id: str) -> Push | None:
        for role, push in self.callbacks.items():
            if push.envelope.id == job_id:
                self.count_dropped(role is not Role.CATCH)
                return self.callbacks.pop(role)
        return None


class Workflows(MemoryBase, HoldsKeys, RunsChains, RunsBatches):
    """Stores chains and batches, and updates them when jobs finish."""

    def __init__(self, now: Callable[[], float], *, remember_ids: float) -> None:
        super().__init__(now, remember_ids=remember_ids)
        self._chains: dict[str, _Chain] = {}
        self._batches: dict[str, _Batch] = {}

    def push_chain(self, chain: ChainPush) -> Pushed:
        """Store the chain and push its first link."""
        check_names(pushes_in(chain))
        with self.lock:
            first = chain.links[0]
            result = self.store_push(first)
            if result.stored:
                self._chains[chain.id] = _Chain(chain, 1, first.envelope.id, self.now(), chain.catch)
                self.outcome_log().add_planned((push.envelope for push in pushes_in(chain)[1:]), self.now())
            return result

    def chain(self, chain_id: str) -> StoredChain | None:
        """Return the chain, or None if it has finished."""
        with self.lock:
            chain = self._chains.get(chain_id)
            return None if chain is None else chain.to_stored()

    def push_batch(self, batch: BatchPush) -> list[Pushed]:
        """Store the batch and push its members."""
        check_names(pushes_in(batch))
        with self.lock:
            if batch.id in self._batches:
                return [Pushed(push.envelope.id, stored=False) for push in batch.members]
            new = StoredBatch(
                id=batch.id,
                name=batch.name,
                total=0,
                pending=0,
                done=0,
                failed=0,
                skipped=0,
                allow_failures=batch.allow_failures,
                created_at=self.now(),
            )
            self._batches[batch.id] = _Batch(new, dict(batch.callbacks))
            self.outcome_log().add_planned(self.planned_callbacks(batch.id), self.now())
            results = self._add_members(batch.id, batch.members)
            self._push_callbacks(batch.id)
            return results

    def add_to_batch(self, batch_id: str, members: Sequence[Push], *, by: str | None = None) -> list[Pushed] | None:
        """Add members to the batch, unless it has finished."""
        check_names(members)
        with self.lock:
            batch = self._batches.get(batch_id)
            if batch is None or batch.stored.finished_at is not None:
                return None
            return self._add_members(batch_id, members)

    def batch(self, batch_id: str) -> StoredBatch | None:
        """Return the batch, or None."""
        with self.lock:
            batch = self._batches.get(batch_id)
            return None if batch is None else batch.stored

    def batches(self, *, before: str | None = None, limit: int = 50) -> list[StoredBatch]:
        """Return a page of batches ordered by id, newest first."""
        with self.lock:
            ids = sorted((id_ for id_ in self._batches if before is None or id_ < before), reverse=True)
            return [self._batches[id_].stored for id_ in ids[:limit]]

    def cancel_batch(self, batch_id: str) -> bool:
        """Cancel a batch, so that its remaining members are skipped."""
        with self.lock:
            batch = self._batches.get(batch_id)
            if batch is None or batch.stored.cancelled_at is not None or batch.stored.finished_at is not None:
                return False
            batch.stored = replace(batch.stored, cancelled_at=self.now())
            return True

    def prune_batches(self, *, older_than: float, limit: int = PORTION) -> int:
        """Delete batches that finished over `older_than` seconds ago and have no callbacks or failed members left."""
        age = validation.seconds(older_than, what="older_than")
        with self.lock:
            latest = self.now() - age
            old = [id_ for id_, batch in self._batches.items() if _is_prunable(batch.stored, latest)]
            pruned = old[: min(limit, PORTION)]
            for id_ in pruned:
                del self._batches[id_]
            return len(pruned)

    def planned_callbacks(self, batch_id: str) -> list[Envelope]:
        """Return the callbacks that the batch has not queued."""
        with self.lock:
            batch = self._batches.get(batch_id)
            return [] if batch is None else [push.envelope for push in batch.callbacks.values()]

    def planned_jobs(self) -> Iterator[Envelope]:
        """Yield all links and callbacks that are not queued yet."""
        for chain in map(_Chain.to_stored, self._chains.values()):
            yield from filter(None, (*chain.waiting, chain.catch))
        for batch_id in self._batches:
            yield from self.planned_callbacks(batch_id)

    def cancel_planned(self, job_id: str) -> bool:
        """Cancel a link or callback that is not queued yet."""
        with self.lock:
            workflow_id = split_part_id(job_id)[0]
            workflow = self._chains.get(workflow_id) or self._batches.get(workflow_id)
            if workflow is None or (push := workflow.remove_planned(job_id)) is None:
                return False
            self.record_outcome(push.envelope, "cancelled")
            return True

    def job_ended(self, envelope: Envelope, end: End, line_limit: int | None = None) -> list[Followed]:
        """Update a finished job's partition, line, chain and batch. Returns the follow-up jobs, even dropped ones."""
        ties = envelope.ties
        if ties is None:
            return []
        if ties.partition is not None:
            self.advance_partition(ties.partition)
        elif ties.line is not None:
            self.advance_line(ties.line, line_limit)
        followed: list[Followed] = []
        if ties.chain is not None and not ties.is_callback:
            followed += self._advance_chain(ties.chain, ties.link, end)
        if ties.batch is not None:
            followed += self._update_batch(envelope, ties.batch, ties, end)
        return followed

    def replace_link(self, job: JobRecord) -> None:
        """Make the retried job the current link of its chain."""
        ties = job.envelope.ties
        if ties is not None and ties.chain in self._chains and not ties.is_callback:
            self._chains[ties.chain].job_id = job.envelope.id

    def delete_chain(self, envelope: Envelope) -> None:
        """Delete the chain that a failed job belongs to. Called when the job will not be retried."""
        ties = envelope.ties
        chain = None if ties is None or ties.chain is None else self._chains.get(ties.chain)
        if chain is not None and chain.job_id == envelope.id:
            del self._chains[chain.plan.id]

    def _advance_chain(self, chain_id: str, link: int, end: End) -> Iterator[Followed]:
        chain = self._chains.get(chain_id)
        if chain is None or chain.link != link:
            return
        match end:
            case End.REMOVED:
                del self._chains[chain_id]
            case End.FAILED:
                catch = chain.catch
                chain.catch = None
                if catch is not None:
                    yield self._push_planned(catch)
            case End.DONE | End.SKIPPED if link == len(chain.plan.links):
                if chain.catch is not None:
                    self.record_outcome(chain.catch.envelope, "skipped")
                del self._chains[chain_id]
            case End.DONE | End.SKIPPED:
                following = self._push_planned(chain.plan.links[link])
                chain.link = link + 1
                chain.job_id = following.envelope.id
                if following.holder is not None:
                    del self._chains[chain_id]
                yield following

    def _update_batch(self, envelope: Envelope, batch_id: str, ties: Ties, end: End) -> list[Followed]:
        batch = self._batches.get(batch_id)
        if batch is None:
            return []
        if ties.is_callback:
            # A failed callback may be retried, and must still find its batch.
            if end is not End.FAILED:
                batch.stored = replace(batch.stored, callbacks=batch.stored.callbacks - 1)
            batch.count_dropped(end is End.REMOVED)
            return []
        batch.stored = counted(batch.stored, end, again=has_failed_before(envelope), now=self.now())
        return self._push_callbacks(batch_id)

    def forget_failed(self, envelope: Envelope, *, is_flushed: bool) -> None:
        """Update the partition, chain and batch of a failed job that will not be retried."""
        ties = envelope.ties
        if ties is None:
            return
        if ties.partition is not None:
            self.advance_partition(ties.partition)
        if ties.batch in self._batches and not ties.is_callback:
            batch = self._batches[ties.batch]
            if is_flushed:
                batch.callbacks.pop(Role.THEN, None)
            batch.stored = counted(batch.stored, End.REMOVED, again=True, now=self.now())
            self._push_callbacks(ties.batch)
        else:
            self.job_ended(envelope, End.REMOVED)

    def _add_members(self, batch_id: str, members: Sequence[Push]) -> list[Pushed]:
        results = [self.store_push(push) for push in members]
        # Remember the ids of skipped members, so that each is counted once.
        for push, result in zip(members, results, strict=True):
            if result.holder is not None:
                self.record_outcome(push.envelope, "skipped")
                self.ended[result.id] = self.now() + self.remember_ids
                self.end_times[result.id] = self.now()
        batch = self._batches[batch_id]
        batch.stored = with_members(batch.stored, results)
        return results

    def _push_callbacks(self, batch_id: str) -> list[Followed]:
        batch = self._batches[batch_id]
        due = callbacks_due(batch.stored)
        if Role.FINALLY in due and batch.stored.finished_at is None:
            batch.stored = replace(batch.stored, finished_at=self.now())
        pushes = [batch.callbacks.pop(role) for role in due if role in batch.callbacks]
        followed = [self._push_planned(push) for push in pushes]
        pushed = sum(one.holder is None for one in followed)
        batch.stored = replace(batch.stored, callbacks=batch.stored.callbacks + pushed)
        batch.count_dropped(len(followed) - pushed)
        return followed

    def _push_planned(self, push: Push) -> Followed:
        if (holder := self.store_push(push).holder) is not None:
            self.record_outcome(push.envelope, "skipped")
        return Followed(push.envelope, holder)


def _is_prunable(batch: StoredBatch, latest: float) -> bool:
    has_finished = batch.finished_at is not None and batch.finished_at <= latest
    return has_finished and not batch.callbacks and not batch.failed
