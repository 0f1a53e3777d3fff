"""Unique keys, chains and batches in Redis."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from ...driver import PORTION, HoldsKeys, RunsBatches, RunsChains, RunsPartitions
from ...driver.envelope import Reservation
from ...driver.pushes import BatchPush, ChainPush, Push, Pushed, Role, pushes_in
from ...driver.stored import StoredBatch, StoredChain
from ...driver.validation import seconds
from ...errors import ConnectionLost, StoreRefused
from ..transitions import check_names
from .client import Server
from .scripts import Argument, KeyNames, Scripts, member
from .values import decoded, planned_text, push_arguments, split_pushes, stored_batch, stored_chain


class RedisWorkflows(HoldsKeys, RunsChains, RunsBatches, RunsPartitions):
    """Implements unique keys, chains, batches and partitions."""

    _server: Server
    _scripts: Scripts
    _keys: KeyNames

    def holder(self, digest: str) -> str | None:
        """Return the id of the job that holds the unique key, or None."""
        holder = self._scripts.run("holder", digest)
        return None if holder is None else decoded(holder)

    def give_back_key(self, reservation: Reservation) -> bool:
        """Release the unique key of a running job, in one script."""
        job = reservation.envelope
        return bool(self._scripts.run("give_back_key", job.queue, member(reservation.receipt, job.id), job.id))

    def push_chain(self, chain: ChainPush) -> Pushed:
        """Store the chain and push its first link, in one script."""
        check_names(pushes_in(chain))
        links = [planned_text(link) for link in chain.links]
        result = self._scripts.run("push_chain", chain.id, planned_text(chain.catch), len(links), *links)
        return pushed_as(chain.links[0], result)

    def chain(self, chain_id: str) -> StoredChain | None:
        """Return the chain, or None if it has finished."""
        found = self._scripts.run("chain", chain_id)
        return stored_chain(chain_id, dict(zip(found[::2], found[1::2], strict=True)))

    def push_batch(self, batch: BatchPush) -> list[Pushed]:
        """Store the batch and push its members, in chunks. Repeating an interrupted push completes the batch."""
        check_names(batch.callbacks.values())
        callbacks = [planned_text(batch.callbacks.get(role)) for role in (Role.THEN, Role.CATCH, Role.FINALLY)]
        head = [batch.id, batch.name, "" if not batch.allow_failures else "1", *callbacks]
        return push_all(batch.members, partial(self._send_members, "push_batch", head, batch.id)) or []

    def add_to_batch(self, batch_id: str, members: Sequence[Push], *, by: str | None = None) -> list[Pushed] | None:
        """Add members to the batch, unless it has finished. The batch stays open until the last chunk is stored.

        If the last chunk never arrives, the batch stays open until the calling job finishes, but for one lease at most.
        """
        # Outside a job, the first member's id identifies the push in case it is repeated. The `with:` prefix prevents
        # the push from being closed when that member finishes.
        opener = by or f"with:{members[0].envelope.id if members else ''}"
        return push_all(members, partial(self._send_members, "add_to_batch", [batch_id], opener))

    def batch(self, batch_id: str) -> StoredBatch | None:
        """Return the batch, or None."""
        return next(iter(self._read_batches([batch_id])), None)

    def batches(self, *, before: str | None = None, limit: int = 50) -> list[StoredBatch]:
        """Return a page of batches, newest first. Omits batches whose data was deleted by another program."""
        page: list[StoredBatch] = []
        end = "+" if before is None else f"({before}"
        while len(page) < limit and (ids := self._ids_of_batches(end, min(limit - len(page), PORTION))):
            page += self._read_batches(ids)
            end = f"({ids[-1]}"
        return page

    def cancel_batch(self, batch_id: str) -> bool:
        """Cancel a batch, so that it skips its remaining members and stops waiting for new ones."""
        return bool(self._scripts.run("cancel_batch", batch_id))

    def prune_batches(self, *, older_than: float, limit: int = PORTION) -> int:
        """Delete batches that finished over `older_than` seconds ago and have no callbacks or failed members left."""
        age = seconds(older_than, what="older_than")
        return int(self._scripts.run("prune_batches", repr(age), min(limit, PORTION)))

    def _send_members(
        self, script: str, head: Sequence[Argument], opener: str, chunk: list[Argument], is_last: bool
    ) -> PushResults | None:
        """Push a chunk of batch members. The batch stays open until the last chunk with this `opener` id arrives."""
        results: PushResults | None = self._scripts.run(script, *head, opener, "1" if is_last else "", *chunk)
        return results

    def _ids_of_batches(self, end: str, limit: int) -> list[str]:
        found = self._server.run("ZREVRANGEBYLEX", self._keys.key("batches"), end, "-", "LIMIT", 0, limit)
        return [decoded(batch_id) for batch_id in found]

    def _read_batches(self, ids: Sequence[str]) -> list[StoredBatch]:
        found = self._stored_batches(ids)
        open_batches = [batch.id for batch in found if not batch.is_whole]
        # Reading a batch also closes it if the worker that was adding members has died.
        if not any(self._scripts.run("close_batch", batch_id) for batch_id in open_batches):
            return found
        return self._stored_batches(ids)

    def _stored_batches(self, ids: Sequence[str]) -> list[StoredBatch]:
        states = zip(ids, self._scripts.run("batches", len(ids), *ids), strict=True)
        return [batch for batch_id, state in states if (batch := stored_batch(batch_id, state)) is not None]


PushResults = Sequence[int | bytes]
"""For each job: 1 if it was stored, 0 if its id was known, or the id of the job that holds its unique key."""

Send = Callable[[list[Argument], bool], PushResults | None]
"""A callback that stores a chunk of jobs. Its second argument indicates whether this is the last chunk."""


def push_all(pushes: Sequence[Push], send: Send) -> list[Pushed] | None:
    """Send the jobs in chunks, or one empty chunk if there are no jobs. Returns None if the batch has finished.

    Each chunk is stored atomically. If a chunk fails, the error reports how many jobs were already stored.
    """
    check_names(pushes)
    chunks = list(split_pushes(pushes)) or [()]
    pushed: list[Pushed] = []
    for number, chunk in enumerate(chunks, 1):
        arguments = push_arguments(chunk)  # built per chunk, because the arguments include the job bodies
        try:
            results = send(arguments, number == len(chunks))
        except (ConnectionLost, StoreRefused) as error:
            if pushed:
                error.add_note(f"{len(pushed)} of {len(pushes)} jobs were stored before the error.")
            raise
        if results is None:
            return None
        pushed += [pushed_as(push, result) for push, result in zip(chunk, results, strict=True)]
    return pushed


def pushed_as(push: Push, result: int | bytes) -> Pushed:
    """Convert the push script's result for one job to a `Pushed`."""
    holder = None if isinstance(result, int) else decoded(result)
    return Pushed(push.envelope.id, result == 1, holder)
