"""Cancelling a job from the application, either immediately or when the transaction commits."""

from __future__ import annotations

import logging
from unittest import mock

import pytest

from flask_jobs import CancelStatus, InvalidArgument, Job, PushFailed, Status, StoreRefused, job_discarded
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.memory.driver import MemoryDriver
from tests.support.apps import Note, Order, note
from tests.support.tiers import first_then

# In the app's own database, a cancellation is part of the commit. In other stores it follows the commit.
STORES = ("own sqlite", "own postgresql", "own mariadb", "other sqlite", "redis", "fake")


class Reminder(Job):
    unique = True

    def __init__(self, order_id):
        self.order_id = order_id

    def handle(self):
        note(f"remind {self.order_id}")


@pytest.fixture(params=first_then(pytest.mark.ci, STORES))
def shop(request, open_store):
    """A shop that knows `Reminder`, on each kind of store."""
    place, _, store = request.param.rpartition(" ")
    shop = open_store(store=store, separate={} if place == "other" else None)
    shop.jobs.register("reminder")(Reminder)
    return shop


def size(shop):
    return shop.driver().size("default")


def pop(shop):
    (reservation,) = shop.driver().pop(["default"], new_id(), Room()).reservations
    return reservation


def test_queued_job_is_cancelled_immediately_without_pending_writes(shop):
    due, delayed = shop.jobs.dispatch(Note("a")), shop.jobs.dispatch(Note("b"), delay=600)

    results = [shop.jobs.cancel(due.id), shop.jobs.cancel(delayed.id)]

    assert [result.status for result in results] == [CancelStatus.CANCELLED] * 2
    assert all(results)
    assert size(shop) == Sizes()


def test_cancelling_a_running_or_unknown_job_returns_a_falsy_status(shop):
    running = shop.jobs.dispatch(Note("a"))
    pop(shop)
    shop.session.add(Order())  # neither result has to wait for the commit

    results = [shop.jobs.cancel(running.id), shop.jobs.cancel(new_id())]

    assert [result.status for result in results] == [CancelStatus.RUNNING, CancelStatus.UNKNOWN]
    assert not any(results)
    assert size(shop) == Sizes(reserved=1)


def test_cancellation_is_deferred_until_pending_writes_commit(shop):
    job = shop.jobs.dispatch(Note("a"))
    shop.session.add(Order(state="cancelled"))

    result = shop.jobs.cancel(job.id)

    before = result.status, bool(result), size(shop)
    shop.session.commit()
    assert before == (CancelStatus.DEFERRED, True, Sizes(ready=1))
    assert (result.status, size(shop)) == (CancelStatus.CANCELLED, Sizes())


def test_rollback_discards_the_cancellation(shop):
    job = shop.jobs.dispatch(Note("a"))
    shop.session.add(Order())
    result = shop.jobs.cancel(job.id)

    shop.session.rollback()

    assert (result.status, bool(result)) == (CancelStatus.DISCARDED, False)
    assert pop(shop).envelope.id == job.id


def test_job_reserved_before_the_commit_is_not_cancelled(shop):
    job = shop.jobs.dispatch(Note("a"))
    shop.session.add(Order())
    result = shop.jobs.cancel(job.id)
    pop(shop)

    shop.session.commit()

    assert (result.status, bool(result)) == (CancelStatus.RUNNING, False)
    assert size(shop) == Sizes(reserved=1)


def test_job_dispatched_and_cancelled_in_one_transaction_is_never_stored(shop):
    shop.session.add(Order())
    gone, stays = shop.jobs.dispatch(Note("gone")), shop.jobs.dispatch(Note("stays"))
    chain = shop.jobs.chain([Note("one"), Note("two")])
    discarded = []
    with job_discarded.connected_to(lambda sender, **details: discarded.append((details["job_id"], details["reason"]))):
        results = [shop.jobs.cancel(gone.id), shop.jobs.cancel(chain.id)]

        shop.session.commit()

    assert [result.status for result in results] == [CancelStatus.CANCELLED] * 2
    assert [job.status for job in (gone, chain, stays)] == [Status.DISCARDED, Status.DISCARDED, Status.PUSHED]
    assert size(shop) == Sizes(ready=1)
    assert discarded[0] == (gone.id, "they were cancelled before the commit")
    assert len(discarded) == 3


def test_cancellation_is_signalled_and_logged_once_the_job_is_deleted(shop, caplog):
    caplog.set_level(logging.INFO, "flask_jobs.lifecycle")
    now, later = shop.jobs.dispatch(Note("now")), shop.jobs.dispatch(Note("later"), delay=60)
    discarded = []
    with job_discarded.connected_to(lambda sender, **details: discarded.append((details["job_id"], details["reason"]))):
        shop.jobs.cancel(now.id)
        shop.jobs.cancel(now.id)
        shop.session.add(Order())
        shop.jobs.cancel(later.id)
        before = list(discarded)

        shop.session.commit()

    assert before == [(now.id, "cancelled")]
    assert discarded == [(now.id, "cancelled"), (later.id, "cancelled")]
    assert [line for line in caplog.messages if "cancelled" in line] == [
        f"[job:{job.id}] note (queue default) cancelled" for job in (now, later)
    ]


def test_savepoint_rollback_discards_its_cancellations(shop):
    stored = shop.jobs.dispatch(Note("stored"))
    shop.session.add(Order())
    waiting = shop.jobs.dispatch(Note("waiting"))
    savepoint = shop.session.begin_nested()
    results = [shop.jobs.cancel(stored.id), shop.jobs.cancel(waiting.id)]
    savepoint.rollback()

    shop.session.commit()

    assert [result.status for result in results] == [CancelStatus.DISCARDED] * 2
    assert waiting.status is Status.PUSHED
    assert size(shop) == Sizes(ready=2)


def test_a_unique_job_can_be_replaced_within_one_transaction(shop):
    old = shop.jobs.dispatch(Reminder(7), delay=60)
    shop.session.add(Order())

    shop.jobs.cancel(old.id)
    between = shop.jobs.dispatch(Reminder(7), delay=90)
    shop.jobs.cancel(between.id)
    new = shop.jobs.dispatch(Reminder(7), delay=120)
    again = shop.jobs.dispatch(Reminder(7), delay=180)
    shop.session.commit()

    assert (new.status, again.status, again.holder) == (Status.PUSHED, Status.DUPLICATE, new.id)
    assert [job.envelope.id for job in shop.driver().jobs("default")] == [new.id]


def test_cancelled_batch_member_counts_as_skipped_and_the_batch_finishes(shop):
    batch = shop.jobs.batch([Note("a")], then=Note("then"))
    (member,) = shop.driver().jobs("default")
    shop.session.add(Order())

    shop.jobs.cancel(member.envelope.id)
    shop.session.commit()

    state = batch.state()
    assert (state.skipped, state.pending) == (1, 0)
    assert [job.envelope.name for job in shop.driver().jobs("default")] == ["note"]


def test_after_commit_argument_overrides_the_default(shop):
    first, second = shop.jobs.dispatch(Note("a")), shop.jobs.dispatch(Note("b"))
    shop.session.get(Order, 1)  # a read-only transaction

    deferred = shop.jobs.cancel(first.id, after_commit=True)
    immediate = shop.jobs.cancel(second.id, after_commit=False)

    assert (deferred.status, immediate.status) == (CancelStatus.DEFERRED, CancelStatus.CANCELLED)
    shop.session.commit()
    assert deferred.status is CancelStatus.CANCELLED


# Other connections and errors


def test_sync_connection_can_cancel_only_deferred_jobs(jobs_shop):
    ran = jobs_shop.jobs.dispatch(Note("ran"), connection="sync")
    jobs_shop.session.add(Order())
    waiting = jobs_shop.jobs.dispatch(Note("never"), connection="sync")

    results = [jobs_shop.jobs.cancel(job.id, connection="sync") for job in (ran, waiting)]
    jobs_shop.session.commit()

    assert [result.status for result in results] == [CancelStatus.UNKNOWN, CancelStatus.CANCELLED]
    assert jobs_shop.noted == ["ran"]


def test_cancel_takes_the_id_and_connection_from_a_dispatch_result(open_shop, tmp_path):
    shop = open_shop(JOBS_CONNECTIONS={"other": {"driver": "database", "url": f"sqlite:///{tmp_path / 'other.db'}"}})
    with shop.context():
        job = shop.jobs.dispatch(Note("a"), connection="other")

        assert shop.jobs.cancel(job).status is CancelStatus.CANCELLED


def test_invalid_job_id_is_rejected(jobs_shop):
    with pytest.raises(InvalidArgument, match="'7' is not a valid job id"):
        jobs_shop.jobs.cancel("7")


def test_cancellation_that_fails_after_commit_raises_and_can_be_retried(jobs_shop, monkeypatch):
    shop = jobs_shop
    with shop.jobs.fake():
        job = shop.jobs.dispatch(Note("a"))
        shop.session.add(Order())
        result = shop.jobs.cancel(job.id)
        with monkeypatch.context() as patched:
            patched.setattr(MemoryDriver, "cancel", mock.Mock(side_effect=StoreRefused("It is full.")))
            with pytest.raises(PushFailed, match="1 of its jobs is not cancelled") as caught:
                shop.session.commit()

        assert (result.status, caught.value.not_cancelled) == (CancelStatus.FAILED, (job.id,))
        assert shop.jobs.push_again(caught.value) == []
        assert size(shop) == Sizes()
