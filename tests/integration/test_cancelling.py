"""Cancelling a job from the application: at once, with the commit of its transaction, or not at all."""

from __future__ import annotations

import logging
from contextlib import ExitStack
from unittest import mock

import pytest

from flask_jobs import CancelStatus, InvalidArgument, Job, PushFailed, Status, StoreRefused, job_discarded
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.memory.driver import MemoryDriver
from tests.support.apps import InProcessShop, Note, Order, note
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.servers import own_prefix, required_redis

# In the app's own database a job is cancelled with the commit, elsewhere right after it.
PLACES = ("own sqlite", "own postgresql", "own mariadb", "other sqlite", "redis", "fake")


class Reminder(Job):
    unique = True

    def __init__(self, order_id):
        self.order_id = order_id

    def handle(self):
        note(f"remind {self.order_id}")


@pytest.fixture(params=PLACES)
def shop(request, tmp_path):
    """A shop that keeps its jobs in this place, within an app context."""
    with ExitStack() as stack:
        url, connection = None, {"driver": "database", "url": None}
        match request.param.split():
            case ["own", ("postgresql" | "mariadb") as server]:
                databases = request.getfixturevalue("databases")
                own = databases.url(POSTGRESQL if server == "postgresql" else MARIADB)
                url = own.render_as_string(hide_password=False)
            case ["other", _]:
                connection["url"] = f"sqlite:///{tmp_path / 'jobs.db'}"
            case ["redis"]:
                prefix = stack.enter_context(own_prefix(required_redis()))
                connection = {"driver": "redis", "url": required_redis(), "prefix": prefix}
        shop = InProcessShop(
            "flask_sqlalchemy", tmp_path, url=url, JOBS_CONNECTIONS={"main": connection}, JOBS_DEFAULT="main"
        )
        shop.jobs.register("reminder")(Reminder)
        stack.callback(shop.close)
        stack.enter_context(shop.context())
        if request.param == "fake":
            stack.enter_context(shop.jobs.fake())
        yield shop


def size(shop):
    return shop.driver().size("default")


def pop(shop):
    (reservation,) = shop.driver().pop(["default"], new_id(), Room()).reservations
    return reservation


def test_a_waiting_job_is_cancelled_at_once_where_nothing_was_written(shop):
    due, delayed = shop.jobs.dispatch(Note("a")), shop.jobs.dispatch(Note("b"), delay=600)

    answers = [shop.jobs.cancel(due.id), shop.jobs.cancel(delayed.id)]

    assert [answer.status for answer in answers] == [CancelStatus.CANCELLED] * 2
    assert all(answers)
    assert size(shop) == Sizes()


def test_what_runs_or_is_not_there_is_not_cancelled_and_the_answer_says_so(shop):
    running = shop.jobs.dispatch(Note("a"))
    pop(shop)
    shop.session.add(Order())  # neither need wait for a commit

    answers = [shop.jobs.cancel(running.id), shop.jobs.cancel(new_id())]

    assert [answer.status for answer in answers] == [CancelStatus.RUNNING, CancelStatus.UNKNOWN]
    assert not any(answers)
    assert size(shop) == Sizes(reserved=1)


def test_a_cancellation_takes_effect_with_the_commit_of_what_was_written(shop):
    job = shop.jobs.dispatch(Note("a"))
    shop.session.add(Order(state="cancelled"))

    answer = shop.jobs.cancel(job.id)

    before = answer.status, bool(answer), size(shop)
    shop.session.commit()
    assert before == (CancelStatus.DEFERRED, True, Sizes(ready=1))
    assert (answer.status, size(shop)) == (CancelStatus.CANCELLED, Sizes())


def test_a_rollback_leaves_the_job_in_its_queue(shop):
    job = shop.jobs.dispatch(Note("a"))
    shop.session.add(Order())
    answer = shop.jobs.cancel(job.id)

    shop.session.rollback()

    assert (answer.status, bool(answer)) == (CancelStatus.DISCARDED, False)
    assert pop(shop).envelope.id == job.id


def test_a_worker_that_is_faster_than_the_commit_keeps_the_job(shop):
    job = shop.jobs.dispatch(Note("a"))
    shop.session.add(Order())
    answer = shop.jobs.cancel(job.id)
    pop(shop)

    shop.session.commit()

    assert (answer.status, bool(answer)) == (CancelStatus.RUNNING, False)
    assert size(shop) == Sizes(reserved=1)


def test_a_job_of_the_same_transaction_is_never_stored(shop):
    shop.session.add(Order())
    gone, stays = shop.jobs.dispatch(Note("gone")), shop.jobs.dispatch(Note("stays"))
    chain = shop.jobs.chain([Note("one"), Note("two")])
    told = []
    with job_discarded.connected_to(lambda sender, **facts: told.append((facts["job_id"], facts["reason"]))):
        answers = [shop.jobs.cancel(gone.id), shop.jobs.cancel(chain.id)]

        shop.session.commit()

    assert [answer.status for answer in answers] == [CancelStatus.CANCELLED] * 2
    assert [job.status for job in (gone, chain, stays)] == [Status.DISCARDED, Status.DISCARDED, Status.PUSHED]
    assert size(shop) == Sizes(ready=1)
    assert told[0] == (gone.id, "they were cancelled before the commit")
    assert len(told) == 3


def test_a_stored_job_that_was_cancelled_is_told_of_once_it_is_gone(shop, caplog):
    caplog.set_level(logging.INFO, "flask_jobs.lifecycle")
    now, later = shop.jobs.dispatch(Note("now")), shop.jobs.dispatch(Note("later"), delay=60)
    told = []
    with job_discarded.connected_to(lambda sender, **facts: told.append((facts["job_id"], facts["reason"]))):
        shop.jobs.cancel(now.id)
        shop.jobs.cancel(now.id)
        shop.session.add(Order())
        shop.jobs.cancel(later.id)
        before = list(told)

        shop.session.commit()

    assert before == [(now.id, "cancelled")]
    assert told == [(now.id, "cancelled"), (later.id, "cancelled")]
    assert [line for line in caplog.messages if "cancelled" in line] == [
        f"[job:{job.id}] note (queue default) cancelled" for job in (now, later)
    ]


def test_a_savepoint_that_is_rolled_back_takes_its_cancellations_with_it(shop):
    stored = shop.jobs.dispatch(Note("stored"))
    shop.session.add(Order())
    waiting = shop.jobs.dispatch(Note("waiting"))
    savepoint = shop.session.begin_nested()
    answers = [shop.jobs.cancel(stored.id), shop.jobs.cancel(waiting.id)]
    savepoint.rollback()

    shop.session.commit()

    assert [answer.status for answer in answers] == [CancelStatus.DISCARDED] * 2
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


def test_a_cancelled_member_is_counted_as_skipped_and_the_batch_ends(shop):
    batch = shop.jobs.batch([Note("a")], then=Note("then"))
    (member,) = shop.driver().jobs("default")
    shop.session.add(Order())

    shop.jobs.cancel(member.envelope.id)
    shop.session.commit()

    state = batch.state()
    assert (state.skipped, state.pending) == (1, 0)
    assert [job.envelope.name for job in shop.driver().jobs("default")] == ["note"]


def test_after_commit_says_otherwise(shop):
    first, second = shop.jobs.dispatch(Note("a")), shop.jobs.dispatch(Note("b"))
    shop.session.get(Order, 1)  # a transaction that only reads

    waits = shop.jobs.cancel(first.id, after_commit=True)
    at_once = shop.jobs.cancel(second.id, after_commit=False)

    assert (waits.status, at_once.status) == (CancelStatus.DEFERRED, CancelStatus.CANCELLED)
    shop.session.commit()
    assert waits.status is CancelStatus.CANCELLED


# Elsewhere


def test_on_a_sync_connection_only_what_waits_for_a_commit_can_be_cancelled(jobs_shop):
    ran = jobs_shop.jobs.dispatch(Note("ran"), connection="sync")
    jobs_shop.session.add(Order())
    waiting = jobs_shop.jobs.dispatch(Note("never"), connection="sync")

    answers = [jobs_shop.jobs.cancel(job.id, connection="sync") for job in (ran, waiting)]
    jobs_shop.session.commit()

    assert [answer.status for answer in answers] == [CancelStatus.UNKNOWN, CancelStatus.CANCELLED]
    assert jobs_shop.noted == ["ran"]


def test_the_answer_to_a_dispatch_names_job_and_connection(open_shop, tmp_path):
    shop = open_shop(JOBS_CONNECTIONS={"other": {"driver": "database", "url": f"sqlite:///{tmp_path / 'other.db'}"}})
    with shop.context():
        job = shop.jobs.dispatch(Note("a"), connection="other")

        assert shop.jobs.cancel(job).status is CancelStatus.CANCELLED


def test_what_is_no_id_is_refused(jobs_shop):
    with pytest.raises(InvalidArgument, match="'7' is not a valid job id"):
        jobs_shop.jobs.cancel("7")


def test_a_store_that_is_away_after_the_commit_is_reported_and_it_can_be_done_again(jobs_shop, monkeypatch):
    shop = jobs_shop
    with shop.jobs.fake():
        job = shop.jobs.dispatch(Note("a"))
        shop.session.add(Order())
        answer = shop.jobs.cancel(job.id)
        with monkeypatch.context() as patched:
            patched.setattr(MemoryDriver, "cancel", mock.Mock(side_effect=StoreRefused("It is full.")))
            with pytest.raises(PushFailed, match="1 of its jobs is not cancelled") as caught:
                shop.session.commit()

        assert (answer.status, caught.value.not_cancelled) == (CancelStatus.FAILED, (job.id,))
        assert shop.jobs.push_again(caught.value) == []
        assert size(shop) == Sizes()
