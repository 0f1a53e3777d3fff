"""Chain storage. The next link is stored in the same transaction that finishes the current link."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import sqlalchemy as sa

from ..._internal import log
from ..._internal.ids import split_part_id
from ...driver.envelope import Ack, Envelope, Fail, Followed, Ties
from ...driver.pushes import ChainPush, Push, Pushed, Role
from ...driver.stored import StoredChain
from ..transitions import End, has_failed_before
from .compiler import Compiler, column_parameters, constant, parameter, update_columns
from .push import JobInserter, join_partitions
from .rows import dump_push, load_push, load_ties
from .schema import DROPPED, chains, planned
from .statements import Transaction

logger = logging.getLogger(__name__)


_CHAIN = chains.c.id == parameter("chain", sa.String)


class Chains:
    """Pushes, advances and finishes chains."""

    def __init__(self, compile_: Compiler, inserter: JobInserter, planned: PlannedJobs) -> None:
        self._inserter = inserter
        self._planned = planned
        self._find = compile_(_find())
        self._lock = compile_(compile_.dialect.for_update(sa.select(chains.c.total, chains.c.link).where(_CHAIN)))
        new = column_parameters(chains, "id", "total", "job_id")
        self._insert = compile_(sa.insert(chains).values(**new, link=constant(1), created_at=compile_.now))
        self._advance = compile_(update_columns(chains, "link", "job_id").where(_CHAIN))
        self._shorten = compile_(update_columns(chains, "total").where(_CHAIN))
        self._end = compile_(sa.delete(chains).where(_CHAIN))

    def push(self, transaction: Transaction, chain: ChainPush) -> Pushed:
        """Store the chain and push its first link. If the link is skipped, the chain is not stored either."""
        (result,) = self._inserter.store(transaction, chain.links[:1])
        if not result.stored:
            return result
        row = {"id": chain.id, "total": len(chain.links), "job_id": result.id}
        transaction.run(self._insert, row)
        pushes = [(Role.LINK, place, push) for place, push in enumerate(chain.links[1:], start=2)]
        if chain.catch is not None:
            pushes.append((Role.CATCH, 0, chain.catch))
        self._planned.keep(transaction, chain.id, pushes)
        return result

    def find(self, transaction: Transaction, chain_id: str) -> StoredChain | None:
        """Return the chain, or None if it has finished."""
        rows = transaction.rows(self._find, {"chain": chain_id})
        if not rows:
            return None
        rows = sorted(rows, key=lambda row: row[-1] or 0)
        kept = [(role, push.envelope) for *_, role, text, _ in rows if (push := load_push(text)) is not None]
        waiting = tuple(envelope for role, envelope in kept if role == Role.LINK.value)
        catch = next((envelope for role, envelope in kept if role == Role.CATCH.value), None)
        total, link, job_id, created_at, *_ = rows[0]
        return StoredChain(
            id=chain_id, total=total, link=link, job_id=job_id, created_at=created_at, waiting=waiting, catch=catch
        )

    def handle_end(self, transaction: Transaction, chain_id: str, ended: JobEnd) -> Followed | None:
        """Advance the chain after a link has finished. Return the follow-up job that was pushed or dropped, if any."""
        rows = transaction.rows(self._lock, {"chain": chain_id})
        if not rows or rows[0][1] != ended.ties.link:
            return None
        total, link = rows[0]
        match ended.end:
            case End.FAILED:
                return self._planned.push_planned(transaction, chain_id, Role.CATCH)
            case End.DONE | End.SKIPPED if link < total:
                return self._push_link(transaction, chain_id, link + 1)
            case End.DONE | End.SKIPPED:
                if unused := list(self._planned.callbacks(transaction, chain_id).values()):
                    self._inserter.outcome_writer.record_unqueued(transaction, unused, "skipped")
        self._end_chain(transaction, chain_id)
        return None

    def remove_planned(self, transaction: Transaction, job_id: str) -> Envelope | None:
        """Remove and return a catch job or a link that is not queued yet. Later links are removed with it."""
        chain_id, link = split_part_id(job_id)
        if not transaction.rows(self._lock, {"chain": chain_id}) or (chain := self.find(transaction, chain_id)) is None:
            return None
        if chain.catch is not None and chain.catch.id == job_id:
            return chain.catch if self._planned.discard(transaction, chain_id, Role.CATCH) else None
        job = next((job for job in chain.waiting if job.id == job_id), None)
        if job is None or not self._planned.discard(transaction, chain_id, Role.LINK, link):
            return None
        self._planned.drop_links(transaction, chain_id, link)
        transaction.run(self._shorten, {"chain": chain_id, "total_now": link - 1})
        return job

    def replace_failed_link(self, transaction: Transaction, ties: Ties, new_id: str) -> None:
        """Record which job has replaced a chain's failed link."""
        if ties.chain is not None and not ties.is_callback:
            transaction.run(self._advance, {"chain": ties.chain, "link_now": ties.link, "job_id_now": new_id})

    def _push_link(self, transaction: Transaction, chain_id: str, link: int) -> Followed | None:
        followed = self._planned.push_planned(transaction, chain_id, Role.LINK, link)
        if followed is None or followed.holder is not None:
            self._end_chain(transaction, chain_id)
        else:
            advanced = {"chain": chain_id, "link_now": link, "job_id_now": followed.envelope.id}
            transaction.run(self._advance, advanced)
        return followed

    def _end_chain(self, transaction: Transaction, chain_id: str) -> None:
        transaction.run(self._end, {"chain": chain_id})
        self._planned.drop(transaction, [chain_id])


def _find() -> sa.Select[Any]:
    """Select the chain joined with its planned pushes, if any, in one consistent read."""
    of_chain = (chains.c.total, chains.c.link, chains.c.job_id, chains.c.created_at)
    both = chains.outerjoin(planned, planned.c.owner == chains.c.id)
    kept = (planned.c.role, planned.c.push, planned.c.place)
    return sa.select(*of_chain, *kept).select_from(both).where(_CHAIN)


_OWNER = planned.c.owner == parameter("owner", sa.String)

_ROLE = planned.c.role == parameter("role", sa.String)

_PLACE = planned.c.place == parameter("place", sa.Integer)


class PlannedJobs:
    """Stores later chain links and callbacks until they are due, and pushes each only once.

    The caller must have locked the chain's or batch's row. The transaction that pushes a job also deletes its planned
    row.
    """

    def __init__(self, compile_: Compiler, inserter: JobInserter) -> None:
        self._inserter = inserter
        self._keep = compile_(sa.insert(planned).values(column_parameters(planned, "owner", "role", "place", "push")))
        # The chain or batch may be newer than the snapshot of the app's transaction.
        self._find = compile_(compile_.dialect.latest_committed(sa.select(planned.c.push).where(_OWNER, _ROLE, _PLACE)))
        self._take = compile_(sa.delete(planned).where(_OWNER, _ROLE, _PLACE))
        self._drop = compile_(sa.delete(planned).where(_OWNER))
        is_later = planned.c.place >= parameter("place", sa.Integer)
        self._drop_links = compile_(sa.delete(planned).where(_OWNER, _ROLE, is_later))
        self._callbacks = compile_(sa.select(planned.c.role, planned.c.push).where(_OWNER, _PLACE))
        self._places = compile_(compile_.dialect.latest_committed(sa.select(planned.c.place).where(_OWNER, _ROLE)))

    def keep(self, transaction: Transaction, owner: str, pushes: Sequence[tuple[Role, int, Push]]) -> None:
        """Store these pushes, keyed by owner, role and position."""
        rows = []
        for role, place, push in pushes:
            text = dump_push(push)
            self._inserter.check_size(push.envelope, text)
            rows.append({"owner": owner, "role": role.value, "place": place, "push": text})
        if rows:
            transaction.run_many(self._keep, rows)
            self._inserter.outcome_writer.index(transaction, [push.envelope for _, _, push in pushes])

    def callbacks(self, transaction: Transaction, owner: str) -> dict[Role, Envelope]:
        """Return the readable callbacks that are not queued yet."""
        rows = transaction.rows(self._callbacks, {"owner": owner, "place": 0})
        return {Role(role): push.envelope for role, text in rows if (push := load_push(text)) is not None}

    def count_dropped(self, transaction: Transaction, batch_id: str) -> None:
        """Record that the batch has lost one more callback."""
        row = {"owner": batch_id, "role": DROPPED, "push": ""}
        transaction.run(self._keep, {**row, "place": len(transaction.rows(self._places, row)) + 1})

    def drop_links(self, transaction: Transaction, chain_id: str, first: int) -> None:
        """Delete the chain's links from this position on."""
        transaction.run(self._drop_links, {"owner": chain_id, "role": Role.LINK.value, "place": first})

    def push_planned(self, transaction: Transaction, owner: str, role: Role, place: int = 0) -> Followed | None:
        """Push the planned job at this position. Return None if it is missing or unreadable."""
        at = {"owner": owner, "role": role.value, "place": place}
        rows = transaction.rows(self._find, at)
        if not rows:
            return None
        transaction.run(self._take, at)
        push = load_push(rows[0][0])
        if push is None:
            message = "Dropped the %s job of %s: its row in flask_jobs_planned cannot be read."
            log.write(logger, logging.ERROR, message, role.value, owner)
            return None
        (result,) = self._inserter.store_chunk(transaction, [push])
        join_partitions(transaction, [push])
        if result.holder is not None:
            self._inserter.outcome_writer.record_unqueued(transaction, [push.envelope], "skipped")
        return Followed(push.envelope, result.holder)

    def discard(self, transaction: Transaction, owner: str, role: Role, place: int = 0) -> bool:
        """Delete a planned job, so that it never runs. Return False if it is gone, which a snapshot may not show."""
        return bool(transaction.run(self._take, {"owner": owner, "role": role.value, "place": place}))

    def drop(self, transaction: Transaction, owners: Sequence[str]) -> None:
        """Delete all later links and callbacks stored for these chains or batches."""
        transaction.run_many(self._drop, [{"owner": owner} for owner in owners])


@dataclass(frozen=True, slots=True)
class JobEnd:
    """The outcome of a job with ties. `again` means that its batch has already counted it as failed."""

    ties: Ties
    end: End
    again: bool = False
    is_flushed: bool = False

    @classmethod
    def of_settlement(cls, settlement: Ack | Fail) -> JobEnd | None:
        """Return the `JobEnd` for this settlement, or None if the job has no ties."""
        envelope = settlement.reservation.envelope
        if envelope.ties is None:
            return None
        return cls(envelope.ties, End.of(settlement), has_failed_before(envelope))


def ends_of_removed(rows: Sequence[tuple[Any, ...]]) -> list[JobEnd]:
    """Return a `JobEnd` for each deleted waiting job with ties, from rows of (id, ties, retried_from)."""
    return [
        JobEnd(ties, End.REMOVED, again=retried_from is not None)
        for job_id, text, retried_from in rows
        if (ties := load_ties(text, job_id=job_id)) is not None
    ]


def ends_of_forgotten(rows: Sequence[tuple[Any, ...]], *, is_flushed: bool) -> list[JobEnd]:
    """Return a `JobEnd` for each deleted failed job with ties, from rows of (id, ties)."""
    found = [load_ties(text, job_id=job_id) for job_id, text in rows]
    return [JobEnd(ties, End.REMOVED, again=True, is_flushed=is_flushed) for ties in found if ties is not None]
