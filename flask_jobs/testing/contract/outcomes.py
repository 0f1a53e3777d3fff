"""Tests of the job history: every way to leave the store is recorded, and jobs are found by their digests."""

from __future__ import annotations

from dataclasses import replace
from typing import cast

import pytest

from ..._internal.ids import MAX_PART, new_id, new_workflow_id, part_id
from ...driver import Clearable, Driver, KeepsHistory, RunsBatches, RunsChains
from ...driver.digests import MAX_DIGESTS, REFS, digest_of
from ...driver.envelope import NOW, Ack, After, Key, Ties
from ...driver.operator_capabilities import RetriesInPlace
from ...driver.pushes import BATCH_PARTS, BatchPush, ChainPush, Push, Role
from .arranging import existing, prefetch, push_and_fail, skip_unless
from .support import Advance, Contract, envelope, fail, pop, pop_one, release

_ROW = digest_of("row:order:1234")
_OTHER_ROW = digest_of("row:order:1235")
_KEY = Key("k" * 64, "invoice:7")


class _FullHistory(KeepsHistory, RetriesInPlace, Clearable, RunsChains, RunsBatches):
    """A driver with a history, and with every way in which a job can end."""


def _job(*digests: str, id_: str | None = None, ties: Ties | None = None) -> Push:
    plain = envelope(id_=id_, ties=ties)
    return Push(replace(plain, body=f'{REFS}{",".join(digests or [_ROW])}",{plain.body[1:]}'), is_named=True)


def _push_chain(driver: RunsChains, *, second_key: Key | None = None) -> list[str]:
    """Push a chain, and return the ids of its three links and of its catch job."""
    id_ = new_workflow_id()
    links = tuple(
        _job(id_=part_id(id_, link), ties=Ties(chain=id_, link=link, key=second_key if link == 2 else None))
        for link in (1, 2, 3)
    )
    catch = _job(id_=part_id(id_, MAX_PART), ties=Ties(chain=id_, is_callback=True))
    driver.push_chain(ChainPush(id_, links, catch))
    return [push.envelope.id for push in (*links, catch)]


def _push_batch(driver: RunsBatches, *, then_key: Key | None = None) -> tuple[str, str]:
    """Push a batch with one member, and return its id and that of its `then` callback."""
    id_ = new_workflow_id()
    then = _job(id_=part_id(id_, BATCH_PARTS[Role.THEN]), ties=Ties(batch=id_, is_callback=True, key=then_key))
    driver.push_batch(BatchPush(id_, (_job(_OTHER_ROW, ties=Ties(batch=id_)),), callbacks={Role.THEN: then}))
    return id_, then.envelope.id


def _hold_key(driver: Driver) -> None:
    driver.push([Push(envelope(queue="other", ties=Ties(key=_KEY)))])


def _outcome(driver: KeepsHistory, job_id: str) -> str | None:
    stored = driver.find_outcome(job_id)
    return stored.outcome if stored is not None and stored.job_id == job_id else None


def _found(driver: KeepsHistory, digest: str = _ROW, *, ended: bool = True) -> list[str]:
    return [job_id for job_id, _ in driver.find_by_digest(digest, ended=ended)]


class HistoryContract(Contract):
    """The tests for the capability `KeepsHistory`. They are skipped if the driver lacks it."""

    @pytest.fixture
    def with_history(self, driver: Driver) -> _FullHistory:
        """The driver, if it keeps a history."""
        skip_unless(driver, *_FullHistory.__bases__)
        return cast("_FullHistory", driver)

    def test_each_ack_of_one_settlement_has_its_own_outcome(self, with_history: _FullHistory) -> None:
        held = prefetch(with_history, 4)
        acks = [Ack(held[0]), Ack(held[1], has_result=True), Ack(held[2], True), Ack(held[3], True, has_expired=True)]
        with_history.settle(acks)

        stored = [existing(with_history.find_outcome(one.envelope.id)) for one in held]
        assert [one.outcome for one in stored] == ["succeeded", "returned", "skipped", "expired"]
        assert {(one.name, one.queue, one.attempts) for one in stored} == {("shop.send-invoice", "default", 1)}
        assert held[0].now - 1 <= existing(with_history.history_start()) <= stored[0].at + 1

    def test_outcomes_are_summarized_from_a_given_time(self, with_history: _FullHistory) -> None:
        held = prefetch(with_history, 3)
        with_history.settle([Ack(held[0]), Ack(held[1]), Ack(held[2], True, has_expired=True)])

        # A broker tests its store with a job on another queue.
        found = [one for one in with_history.summarize_outcomes(held[0].now - 1) if one.queue == "default"]
        assert sorted(one.outcome for one in found for _ in range(one.count)) == ["expired", "succeeded", "succeeded"]
        assert {(one.name, one.queue) for one in found} == {("shop.send-invoice", "default")}
        assert all(held[0].now - 1 <= one.first_at <= one.last_at for one in found)
        assert with_history.summarize_outcomes(max(one.last_at for one in found) + 1) == []

    def test_a_release_and_a_stale_ack_record_no_outcome(self, with_history: _FullHistory) -> None:
        with_history.push([job := _job()])
        with_history.settle([release(held := pop_one(with_history), NOW)])
        with_history.settle([Ack(held)])

        assert (with_history.find_outcome(job.envelope.id), with_history.find_outcome(new_id())) == (None, None)
        assert _found(with_history, ended=False) == [job.envelope.id]

    def test_removed_jobs_have_an_outcome_and_stay_indexed(self, with_history: _FullHistory) -> None:
        jobs = [_job() for _ in range(5)]
        ids = [job.envelope.id for job in jobs]
        push_and_fail(with_history, *jobs[:2])
        with_history.push(jobs[2:4])
        with_history.forget(ids[0])
        with_history.flush()
        with_history.cancel(ids[2])
        with_history.clear("default")
        with_history.record_discarded([jobs[4].envelope])

        outcomes = [_outcome(with_history, id_) for id_ in ids]
        assert outcomes == ["forgotten", "forgotten", "cancelled", "cancelled", "discarded"]
        assert _found(with_history) == ids[::-1]

    def test_jobs_that_may_pass_through_a_broker_are_indexed_once_stored(self, with_history: _FullHistory) -> None:
        jobs = [replace(_job(), is_named=False) for _ in range(2)]
        with_history.push(jobs[:1])
        held = pop_one(with_history)
        assert _found(with_history, ended=False) == [held.envelope.id]

        with_history.settle([Ack(held)])
        with_history.push(jobs[1:])
        with_history.clear("default")

        assert [_outcome(with_history, job.envelope.id) for job in jobs] == ["succeeded", "cancelled"]
        assert _found(with_history) == [job.envelope.id for job in reversed(jobs)]

    def test_a_reused_id_has_its_latest_outcome_and_is_listed_once(
        self, with_history: _FullHistory, advance: Advance
    ) -> None:
        job = _job()
        with_history.record_discarded([job.envelope])
        with_history.push([job])
        with_history.cancel(job.envelope.id)
        advance(self.remember_ids + 0.01)
        assert _outcome(with_history, job.envelope.id) == "cancelled"

        with_history.push([job])
        with_history.settle([Ack(pop_one(with_history))])

        assert (_outcome(with_history, job.envelope.id), _found(with_history)) == ("succeeded", [job.envelope.id])

    def test_a_retry_is_recorded_and_indexed_by_its_new_body(self, with_history: _FullHistory) -> None:
        push_and_fail(with_history, job := _job())
        ((_, second),) = with_history.retry_many(new_id, upto=with_history.newest_failed())
        with_history.settle([fail(pop_one(with_history))])
        assert second in _found(with_history, ended=False)

        with_history.retry(second, third := new_id(), body=_job(_OTHER_ROW).envelope.body)

        assert existing(with_history.find_outcome(job.envelope.id)).retried_as == second
        assert existing(with_history.find_outcome(second)).retried_as == third
        assert (third in _found(with_history), _found(with_history, _OTHER_ROW)) == (False, [third])

    def test_a_replaced_job_leads_to_its_replacement(self, with_history: _FullHistory) -> None:
        push_and_fail(with_history, job := _job())
        failed = existing(with_history.find_failed(job.envelope.id))
        replacement = replace(_job().envelope, retried_from=job.envelope.id)
        with_history.push([Push(replacement, is_named=True)])

        assert [with_history.forget_replaced(failed, replacement) for _ in range(2)] == [True, False]
        assert existing(with_history.find_outcome(job.envelope.id)).retried_as == replacement.id

    def test_every_kind_of_push_is_indexed_unless_it_is_a_duplicate(self, with_history: _FullHistory) -> None:
        many = [digest_of(f"tag:{number}") for number in range(MAX_DIGESTS - 1)]
        jobs = [
            replace(_job(*many, _ROW), has_new_id=True),
            replace(_job(), due=After(self.delay)),
            replace(_job(), front=True),
            _job(ties=Ties(key=_KEY)),
        ]
        for job in [*jobs, _job(ties=Ties(key=_KEY)), _job(_OTHER_ROW, id_=jobs[0].envelope.id)]:
            with_history.push([job])
        with_history.push(bulk := [_job(), _job()])

        assert _found(with_history, ended=False) == [job.envelope.id for job in reversed([*jobs, *bulk])]
        assert _found(with_history, _OTHER_ROW) == _found(with_history, _ROW.swapcase()) == []

    def test_planned_jobs_are_indexed_from_their_dispatch(self, with_history: _FullHistory) -> None:
        links = _push_chain(with_history)
        batch_id, then = _push_batch(with_history)

        assert _found(with_history, ended=False) == [then, *reversed(links)]
        assert [job.id for job in with_history.planned_callbacks(batch_id)] == [then]

    def test_a_link_that_never_ran_leads_to_the_last_one_with_an_outcome(self, with_history: _FullHistory) -> None:
        _hold_key(with_history)
        _, second, third, _ = _push_chain(with_history, second_key=_KEY)
        with_history.settle([Ack(pop_one(with_history))])

        nearest = existing(with_history.find_outcome(third))
        assert (nearest.job_id, nearest.outcome, nearest.attempts) == (second, "skipped", 0)
        assert third in _found(with_history)

    def test_cancelling_a_planned_link_ends_its_chain_before_it(self, with_history: _FullHistory) -> None:
        first, second, third, catch = _push_chain(with_history)
        cancelled = [with_history.cancel_planned(id_) for id_ in (first, second, third, catch, new_id())]
        chain = existing(with_history.chain(part_id(first, 0)))
        with_history.settle([Ack(pop_one(with_history))])

        assert cancelled == [False, True, False, True, False]
        assert (chain.total, chain.waiting, chain.catch) == (1, (), None)
        assert (pop(with_history).reservations, with_history.chain(chain.id)) == ((), None)
        assert _outcome(with_history, second) == "cancelled"

    @pytest.mark.parametrize("ending", ["unplanned", "skipped", "cancelled", "forgotten", "succeeded"])
    def test_a_batch_counts_its_dropped_callbacks(self, with_history: _FullHistory, ending: str) -> None:
        batch_id, then = _push_batch(with_history, then_key=_KEY)
        if ending == "unplanned":
            with_history.cancel_planned(then)
        if ending == "skipped":
            _hold_key(with_history)
        with_history.settle([Ack(pop_one(with_history))])
        if ending == "cancelled":
            with_history.cancel(then)
        if ending == "forgotten":
            with_history.settle([fail(pop_one(with_history))])
            with_history.retry(then, then := new_id())
            with_history.settle([fail(pop_one(with_history))])
            with_history.forget(then)
        if ending == "succeeded":
            with_history.settle([Ack(pop_one(with_history))])

        (batch,) = with_history.batches()
        assert batch == with_history.batch(batch_id)
        assert (batch.callbacks, batch.dropped_callbacks) == (0, int(ending != "succeeded"))
        assert _outcome(with_history, then) == ending.replace("unplanned", "cancelled")

    def test_a_duplicate_member_is_skipped(self, with_history: _FullHistory) -> None:
        _hold_key(with_history)
        batch_id = new_workflow_id()
        member = _job(ties=Ties(batch=batch_id, key=_KEY))
        with_history.push_batch(BatchPush(batch_id, (member,)))

        assert (_outcome(with_history, member.envelope.id), _found(with_history)) == ("skipped", [member.envelope.id])

    def test_nothing_is_recorded_while_the_history_is_off(self, with_history: _FullHistory) -> None:
        with_history.keep_history = 0
        with_history.push([done := _job(), cancelled := _job()])
        with_history.settle([Ack(pop_one(with_history))])
        with_history.cancel(cancelled.envelope.id)
        with_history.keep_history = 60

        assert [_outcome(with_history, job.envelope.id) for job in (done, cancelled)] == [None, None]
        assert _found(with_history) == []
