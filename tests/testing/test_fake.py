from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import freezegun
import pytest
import sqlalchemy as sa
import time_machine
from sqlalchemy.orm.exc import ObjectDeletedError

from flask_jobs import (
    InvalidArgument,
    Job,
    NotRegistered,
    ReleaseJob,
    Status,
    UnknownJob,
    UnreliableTestWarning,
    UnserializableJob,
    current_job,
)
from flask_jobs.testing.fake import FakeQueue
from tests.support.apps import Burst, Draft, InProcessShop, Note, Order, Ship, Tidy, note

Open = Callable[..., InProcessShop]
START = dt.datetime(2031, 5, 4, 3, 2, 1, tzinfo=dt.UTC)


@pytest.fixture
def queue(jobs_shop: InProcessShop) -> Iterator[FakeQueue]:
    with jobs_shop.jobs.fake() as queue:
        yield queue


def failure_message(assertion: Callable[..., None], *args: Any, **kwargs: Any) -> str:
    """Return the message of an assertion that is expected to fail."""
    with pytest.raises(AssertionError) as caught:
        assertion(*args, **kwargs)
    return str(caught.value)


# Assertions


def test_pushed_jobs_are_found_by_class_name_or_task(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    @jobs_shop.jobs.task("nightly", aliases=["weekly"])
    def nightly(day: str) -> None:
        pass

    jobs_shop.jobs.dispatch(Note("x"))
    jobs_shop.jobs.dispatch(nightly("monday"))

    for identifier in (Note, "note", nightly, "nightly", "weekly"):
        queue.assert_pushed(identifier)
        queue.assert_pushed_once(identifier)
        assert queue.has_pushed(identifier)
    queue.assert_not_pushed(Burst)
    queue.assert_count(2)
    assert [push.name for push in queue.pushed()] == ["note", "nightly"]


def test_empty_queue_passes_only_the_nothing_pushed_assertion(queue: FakeQueue) -> None:
    queue.assert_nothing_pushed()

    assert failure_message(queue.assert_pushed, Note) == "Note was not pushed.\nNothing was pushed."


def test_failure_message_shows_the_closest_match_even_if_its_name_differs(
    jobs_shop: InProcessShop, queue: FakeQueue
) -> None:
    jobs_shop.jobs.dispatch(Burst("loud", 2))
    jobs_shop.jobs.dispatch(Note("soft"))

    message = failure_message(queue.assert_pushed, Tidy)

    assert message.startswith("Tidy was not pushed.\nThe closest match is ")
    assert "its name is 'note', not 'tidy'" in message or "its name is 'burst', not 'tidy'" in message
    assert "  1. burst(word='loud', times=2) on queue 'default' of 'database'\n" in message
    assert "  2. note(word='soft') on queue 'default' of 'database'" in message


def test_failure_message_shows_the_job_that_fails_the_condition(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Note("soft"))

    queue.assert_pushed(Note, lambda job: job.word == "soft")
    queue.assert_not_pushed(Note, lambda job: job.word == "loud")
    message = failure_message(queue.assert_pushed, Note, lambda job: job.word == "loud")

    assert message.startswith("Note was not pushed matching the condition.\n")
    assert (
        "The closest match is note(word='soft') on queue 'default' of 'database': the condition is false for it."
        in message
    )


def test_failure_message_lists_unexpected_jobs(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Note("x"))

    assert "note(word='x')" in failure_message(queue.assert_not_pushed, Note)
    assert "matching the condition" in failure_message(queue.assert_not_pushed, Note, lambda job: True)
    assert failure_message(queue.assert_nothing_pushed).startswith("1 jobs were pushed, not 0:\n  1. note(word='x')")
    assert failure_message(queue.assert_count, 2).startswith("1 jobs were pushed, not 2:")


def test_assert_pushed_times_checks_the_count(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch_many([Note("a"), Note("b"), Burst("c")])

    queue.assert_pushed_times(Note, 2)
    queue.assert_pushed_times(Note, 1, lambda job: job.word == "a")
    queue.assert_pushed_once(Burst)
    assert "Note was pushed 2 times, not 1" in failure_message(queue.assert_pushed_once, Note)
    assert "Note was pushed 2 times, not 3" in failure_message(queue.assert_pushed_times, Note, 3)


def test_assert_pushed_on_checks_the_queue(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Note("x"), queue="letters")

    queue.assert_pushed_on("letters", Note)
    message = failure_message(queue.assert_pushed_on, "parcels", Note)

    assert message.startswith("Note was not pushed on the queue 'parcels'.\n")
    assert "it is on the queue 'letters', not 'parcels'." in message


@pytest.mark.parametrize("delay", [90, dt.timedelta(seconds=90)])
def test_assert_pushed_in_checks_the_delay(jobs_shop: InProcessShop, queue: FakeQueue, delay: Any) -> None:
    jobs_shop.jobs.dispatch(Note("far"), delay=5_000)
    jobs_shop.jobs.dispatch(Note("near"), delay=delay)

    queue.assert_pushed_in(Note, delay)
    queue.assert_pushed_in(Note, 100, delta=10)
    queue.assert_pushed_in(Note, 90, where=lambda job: job.word == "near")
    message = failure_message(queue.assert_pushed_in, Note, 60)

    assert message.startswith("Note was not pushed with a delay of 60 s.\nThe closest match is note(word='near')")
    assert "its delay is 90 s, not 60 s." in message
    assert "due in 5000 s" in message


def test_datetime_delay_is_relative_to_the_mocked_clock(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    with time_machine.travel(START, tick=False):
        jobs_shop.jobs.dispatch(Note("x"), delay=START + dt.timedelta(hours=1))

    queue.assert_pushed_in(Note, dt.timedelta(hours=1), delta=0)


def test_assert_pushed_after_commit_matches_only_deferred_jobs(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Note("at once"))
    message = failure_message(queue.assert_pushed_after_commit, Note)
    jobs_shop.session.add(Order())
    jobs_shop.jobs.dispatch(Note("waits"))
    queue.assert_count(1)
    jobs_shop.session.commit()

    queue.assert_pushed_after_commit(Note)
    queue.assert_pushed_after_commit(Note, lambda job: job.word == "waits")
    assert "it was pushed at once" in message
    assert [push.after_commit for push in queue.pushed(Note)] == [False, True]


def test_failure_message_lists_jobs_waiting_for_a_commit(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.session.add(Order())
    jobs_shop.jobs.dispatch(Note("waits"))

    message = failure_message(queue.assert_pushed, Note)
    assert message.startswith(
        "Note was not pushed.\nNothing was pushed.\nWaiting for a commit:\n  1. note(word='waits')"
    )
    assert "Waiting for a commit" in failure_message(queue.assert_count, 1)
    jobs_shop.session.commit()
    assert "Waiting" not in failure_message(queue.assert_not_pushed, Note)


def test_failure_message_truncates_a_long_list(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch_many(Note(str(number)) for number in range(12))

    assert failure_message(queue.assert_pushed, Burst).endswith("… and 2 more")


def test_sensitive_fields_are_not_shown(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    class Secret(Note):
        sensitive = ("word",)

    jobs_shop.jobs.register("secret")(Secret)
    jobs_shop.jobs.dispatch(Secret("hunter2"))

    assert "hunter2" not in failure_message(queue.assert_not_pushed, Secret)


def test_assertion_on_an_unregistered_job_raises(queue: FakeQueue) -> None:
    class Nameless(Job):
        pass

    with pytest.raises(NotRegistered, match="Nameless"):
        queue.assert_not_pushed(Nameless)
    with pytest.raises(UnknownJob, match="noet"):
        queue.assert_not_pushed("noet")


def test_misspelt_job_name_gets_a_suggestion(queue: FakeQueue) -> None:
    with pytest.raises(UnknownJob) as misspelt:
        queue.assert_pushed("noet")
    with pytest.raises(UnknownJob) as unrelated:
        queue.assert_pushed("warehouse.pack")

    assert str(misspelt.value) == "No job is registered under 'noet'. Did you mean 'note'?"
    assert str(unrelated.value) == (
        "No job is registered under 'warehouse.pack'. Is its module imported when the app is created?"
    )


def test_reset_clears_recorded_and_queued_jobs(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Note("x"))

    queue.reset()

    queue.assert_nothing_pushed()
    assert queue.drain() == []
    jobs_shop.jobs.dispatch(Note("y"))
    queue.assert_pushed_once(Note)


def test_pushed_job_has_a_one_line_repr(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Note("x"))

    assert repr(queue.pushed()) == "[<PushedJob note(word='x') on queue 'default' of 'database'>]"


def test_pushed_job_exposes_its_dispatch_details(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    dispatched = jobs_shop.jobs.dispatch(Note("x"), queue="letters", connection="sync", delay=5)

    [push] = queue.pushed(Note)
    assert (push.id, push.name, push.queue, push.connection) == (dispatched.id, "note", "letters", "sync")
    assert push.delay == 5
    assert isinstance(push.job, Note)
    assert push.job.word == "x"


def test_a_repeated_id_is_recorded_once(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    dispatched = jobs_shop.jobs.dispatch(Note("x"))
    jobs_shop.jobs.dispatch(Note("x"), id=dispatched.id)

    queue.assert_pushed_once(Note)


# Models


def test_a_condition_sees_models_as_a_worker_would_load_them(each_shop: InProcessShop) -> None:
    with each_shop.jobs.fake() as queue:
        order = each_shop.add_order("new")
        each_shop.jobs.dispatch(Ship(order))
        with each_shop.engine.begin() as connection:
            connection.execute(sa.update(Order).values(state="paid"))
        assert order in each_shop.session

        queue.assert_pushed(Ship, lambda job: job.order.state == "paid")
        with pytest.warns(UnreliableTestWarning, match="`is` never matches"):
            queue.assert_not_pushed(Ship, lambda job: job.order is order)


def test_condition_does_not_affect_the_callers_session(each_shop: InProcessShop) -> None:
    with each_shop.jobs.fake() as queue:
        order = each_shop.add_order("new")
        each_shop.jobs.dispatch(Ship(order))
        order.state = "half-way"
        queue.assert_pushed(Ship, lambda job: job.order.state == "new")

        assert order in each_shop.session.dirty
        each_shop.session.commit()

    assert each_shop.rows("SELECT state FROM orders") == [("half-way",)]


def test_condition_works_outside_an_app_context(open_shop: Open) -> None:
    shop = open_shop()
    with shop.context():
        fake = shop.jobs.fake()
        queue = fake.__enter__()
        shop.jobs.dispatch(Ship(shop.add_order("new")))

    queue.assert_pushed(Ship, lambda job: job.order.state == "new")
    queue.drain()

    fake.__exit__(None, None, None)
    assert shop.noted == ["ship new"]


@pytest.mark.parametrize(("job", "row"), [(Ship, Order), (Tidy, Draft)])
def test_condition_can_read_the_key_of_a_deleted_row(
    jobs_shop: InProcessShop, queue: FakeQueue, job: Any, row: Any
) -> None:
    removed, kept = row(), row()
    jobs_shop.session.add_all([removed, kept])
    jobs_shop.session.commit()
    jobs_shop.jobs.dispatch_many([job(removed), job(kept)])
    key = removed.id
    jobs_shop.session.delete(removed)
    jobs_shop.session.commit()

    def model(pushed: Any) -> Any:
        return pushed.order if job is Ship else pushed.draft

    queue.assert_pushed_once(job, lambda pushed: model(pushed).id == key)
    queue.assert_pushed_once(job, lambda pushed: model(pushed).id == kept.id)
    queue.assert_pushed_times(job, 2, lambda pushed: isinstance(model(pushed), row))


def test_condition_does_not_match_if_it_reads_a_non_key_column_of_a_deleted_row(
    jobs_shop: InProcessShop, queue: FakeQueue
) -> None:
    removed, kept = jobs_shop.add_order("gone"), jobs_shop.add_order("kept")
    jobs_shop.jobs.dispatch_many([Ship(removed), Ship(kept)])
    jobs_shop.session.delete(removed)
    jobs_shop.session.commit()

    queue.assert_pushed_once(Ship, lambda job: job.order.state == "kept")
    with pytest.warns(UnreliableTestWarning, match="deleted row"):
        queue.assert_not_pushed(Ship, lambda job: job.order.state == "gone")
    assert "its row is gone" in failure_message(queue.assert_pushed, Ship, lambda job: job.order.state == "gone")


def test_condition_raises_if_it_reads_a_deleted_object_that_belongs_to_the_test(
    jobs_shop: InProcessShop, queue: FakeQueue
) -> None:
    order, other = jobs_shop.add_order(), jobs_shop.add_order()
    jobs_shop.jobs.dispatch(Ship(order))
    with jobs_shop.engine.begin() as connection:
        connection.execute(sa.delete(Order).where(Order.id == other.id))
    jobs_shop.session.expire_all()

    with pytest.raises(ObjectDeletedError):
        queue.assert_not_pushed(Ship, lambda job: job.order.id == other.id)


def test_pushed_job_fields_hold_values_and_model_references(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    order = jobs_shop.add_order()
    jobs_shop.jobs.register("pack")(Pack)
    jobs_shop.jobs.dispatch(Pack(Basket(["book"]), {"orders": [order], "day": dt.date(2031, 5, 4)}))
    jobs_shop.session.delete(order)
    jobs_shop.session.commit()

    [push] = queue.pushed(Pack)

    assert push.fields == {"basket": Basket(["book"]), "anything": {"orders": [("order", (1,))], "day": START.date()}}
    assert str(push.fields["anything"]["orders"][0]) == "order#1"


# Draining


def test_drain_runs_recorded_jobs_with_retries(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Burst("twice", 2))
    jobs_shop.jobs.dispatch(Burst("always"))

    results = queue.drain()

    assert sorted(jobs_shop.noted) == ["always"] * 3 + ["always failed: ValueError"] + ["twice"] * 3
    assert sorted(str(result).partition(" ")[0] for result in results) == ["done", "failed", *["released"] * 4]
    assert [failed.name for failed in queue.failed] == ["burst"]
    assert queue.drain() == []
    queue.assert_count(2)


def test_drain_runs_jobs_dispatched_by_other_jobs(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    class Parent(Job):
        def handle(self) -> None:
            jobs_shop.jobs.dispatch(Note("child"))

    jobs_shop.jobs.register("parent")(Parent)
    jobs_shop.jobs.dispatch(Parent())

    assert [result.name for result in queue.drain()] == ["parent", "note"]
    assert jobs_shop.noted == ["child"]


def test_drain_with_travel_advances_the_fake_clock_to_each_due_time(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    class Slow(Burst):
        backoff = (3_600, 7_200)

    jobs_shop.jobs.register("slow")(Slow)
    jobs_shop.jobs.dispatch(Note("in an hour and a half"), delay=5_400)
    jobs_shop.jobs.dispatch(Slow("slow", 2))

    assert len(queue.drain()) == 1
    assert len(queue.drain(travel=True)) == 3
    assert jobs_shop.noted == ["slow", "slow", "in an hour and a half", "slow"]


def test_drain_with_travel_fails_a_job_past_its_deadline(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    class Hasty(Burst):
        backoff = 60
        retry_until = dt.timedelta(seconds=150)

    jobs_shop.jobs.register("hasty")(Hasty)
    jobs_shop.jobs.dispatch(Hasty("hasty"))

    queue.drain(travel=True)

    assert jobs_shop.noted == ["hasty", "hasty", "hasty", "hasty failed: ValueError"]


def test_drain_stops_at_its_limit_if_a_job_releases_itself_forever(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    class Restless(Job):
        max_attempts = 0

        def handle(self) -> None:
            current_job.release()

    jobs_shop.jobs.register("restless")(Restless)
    jobs_shop.jobs.dispatch(Restless())

    message = failure_message(queue.drain, limit=20)

    assert message.startswith("drain() has run 20 attempts, and there are still jobs due:\n  1. restless()")


def test_drain_succeeds_when_the_job_count_equals_the_limit(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Note("now"))
    jobs_shop.jobs.dispatch(Note("later"), delay=60)

    assert len(queue.drain(limit=1)) == 1
    assert len(queue.drain(limit=1, travel=True)) == 1


def test_drain_leaves_the_job_beyond_its_limit_queued(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Note("now"))
    jobs_shop.jobs.dispatch(Note("later"), delay=60)

    failure_message(queue.drain, limit=1, travel=True)

    assert jobs_shop.noted == ["now"]
    assert [result.settlement.reservation.counters.attempts for result in queue.drain(travel=True)] == [1]


def test_drain_runs_jobs_of_every_queue_and_connection(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.dispatch(Note("z"), queue="z")
    jobs_shop.jobs.dispatch(Note("a"), queue="a")
    jobs_shop.jobs.dispatch(Note("sync"), connection="sync")

    queue.drain()

    assert sorted(jobs_shop.noted) == ["a", "sync", "z"]


def test_drain_does_not_affect_the_callers_session(each_shop: InProcessShop) -> None:
    with each_shop.jobs.fake() as queue:
        order = each_shop.add_order("new")
        each_shop.jobs.dispatch(Ship(order))
        order.state = "half-way"

        queue.drain()

        assert each_shop.noted == ["ship new"]
        assert order in each_shop.session.dirty


def test_drain_skips_a_job_with_a_deleted_row_if_delete_when_missing_is_set(
    jobs_shop: InProcessShop, queue: FakeQueue
) -> None:
    draft = Draft()
    jobs_shop.session.add(draft)
    jobs_shop.session.commit()
    jobs_shop.jobs.dispatch(Tidy(draft))
    jobs_shop.session.delete(draft)
    jobs_shop.session.commit()

    [result] = queue.drain()

    result.assert_skipped()
    result.assert_done()
    assert (jobs_shop.noted, queue.failed) == ([], [])


@pytest.mark.parametrize("freeze", [freezegun.freeze_time, lambda at: time_machine.travel(at, tick=False)])
def test_drain_uses_the_mocked_clock_for_due_times(jobs_shop: InProcessShop, queue: FakeQueue, freeze: Any) -> None:
    with freeze(START):
        jobs_shop.jobs.dispatch(Note("x"), delay=3_600)
        assert queue.drain() == []
    with freeze(START + dt.timedelta(minutes=59, seconds=59)):
        assert queue.drain() == []
    with freeze(START + dt.timedelta(hours=1)):
        assert len(queue.drain()) == 1


# Parity with production


@dataclass
class Basket:
    items: list[str] = field(default_factory=list)


class Pack(Job):
    def __init__(self, basket: Basket, anything: object = None) -> None:
        self.basket = basket
        self.anything = anything

    def handle(self) -> None:
        note(",".join(self.basket.items))


def dispatch_error(
    shop: InProcessShop, connection: str, create_job: Callable[[InProcessShop], Job]
) -> tuple[type[BaseException] | None, str]:
    """Dispatch on `connection`, and return the type and message of the error, if any."""
    try:
        shop.jobs.dispatch(create_job(shop), connection=connection)
    except Exception as error:  # errors of any type are compared
        return type(error), str(error)
    return None, ""


def never_flushed(shop: InProcessShop) -> Job:
    order = Order()
    shop.session.add(order)
    return Ship(order)


def detached(shop: InProcessShop) -> Job:
    order = shop.add_order()
    shop.session.expunge(order)
    return Ship(order)


def deleted(shop: InProcessShop) -> Job:
    order = shop.add_order()
    shop.session.delete(order)
    shop.session.flush()
    return Ship(order)


def misrouted(shop: InProcessShop) -> Job:
    job = Note("x")
    job.queue = "a:b"
    return job


@pytest.mark.parametrize(
    ("create_job", "error"),
    [
        (lambda shop: Pack(Basket(), lambda: None), UnserializableJob),
        (lambda shop: Pack(Basket(), Path(__file__).open()), UnserializableJob),  # noqa: SIM115
        (never_flushed, UnserializableJob),
        (detached, None),
        (deleted, UnserializableJob),
        (lambda shop: Note("x" * 2_000_000), UnserializableJob),
        (lambda shop: type("Nameless", (Job,), {})(), NotRegistered),
        (misrouted, InvalidArgument),
    ],
    ids=["lambda", "open file", "never flushed", "detached", "deleted", "oversized", "unregistered", "queue"],
)
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_fake_rejects_what_production_rejects(
    open_shop: Open, create_job: Callable[[InProcessShop], Job], error: type[BaseException] | None
) -> None:
    shop = open_shop()
    shop.jobs.register("pack")(Pack)
    with shop.context():
        real = [dispatch_error(shop, connection, create_job) for connection in ("database", "sync")]
        shop.session.rollback()
        with shop.jobs.fake() as queue:
            faked = dispatch_error(shop, "database", create_job)
            shop.session.rollback()

    assert real == [faked, faked]
    assert faked[0] is error
    queue.assert_count(0 if error else 1)


def test_mutating_a_job_after_dispatch_does_not_affect_the_recorded_job(
    jobs_shop: InProcessShop, queue: FakeQueue
) -> None:
    jobs_shop.jobs.register("pack")(Pack)
    basket = Basket(["book"])
    job = Pack(basket)
    jobs_shop.jobs.dispatch(job)
    basket.items.append("pen")
    job.anything = "late"

    queue.assert_pushed(Pack, lambda job: job.basket.items == ["book"] and job.anything is None)
    queue.drain()

    assert jobs_shop.noted == ["book"]


def test_rolled_back_dispatches_are_not_recorded(each_shop: InProcessShop) -> None:
    with each_shop.jobs.fake() as queue:
        each_shop.session.add(Order())
        dispatched = each_shop.jobs.dispatch(Note("x"))
        each_shop.session.rollback()

        with each_shop.session.begin_nested() as savepoint:
            each_shop.session.add(Order())
            each_shop.jobs.dispatch(Note("y"))
            savepoint.rollback()
        each_shop.session.commit()

    queue.assert_nothing_pushed()
    assert dispatched.status is Status.DISCARDED


def test_leaving_the_inner_fake_restores_the_outer_and_then_the_store(jobs_shop: InProcessShop) -> None:
    with jobs_shop.jobs.fake() as outer:
        jobs_shop.jobs.dispatch(Note("1"))
        with jobs_shop.jobs.fake() as inner:
            jobs_shop.jobs.dispatch(Note("2"))
        jobs_shop.jobs.dispatch(Note("3"))
        assert jobs_shop.stored() == []
    jobs_shop.jobs.dispatch(Note("4"))

    assert [push.job.word for push in outer.pushed()] == ["1", "3"]
    assert [push.job.word for push in inner.pushed()] == ["2"]
    assert jobs_shop.stored() == ["note"]


def test_fake_is_removed_when_the_block_raises(jobs_shop: InProcessShop) -> None:
    with pytest.raises(ZeroDivisionError), jobs_shop.jobs.fake():
        raise ZeroDivisionError

    jobs_shop.jobs.dispatch(Note("x"))
    assert jobs_shop.stored() == ["note"]


def test_job_dispatched_under_a_fake_is_not_stored_by_a_later_commit(
    jobs_shop: InProcessShop,
) -> None:
    with jobs_shop.jobs.fake() as queue:
        jobs_shop.session.add(Order())
        jobs_shop.jobs.dispatch(Note("x"))
    jobs_shop.session.commit()

    queue.assert_pushed_once(Note)
    assert jobs_shop.stored() == []


def test_dispatches_of_other_threads_are_recorded_as_well(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    import threading

    def dispatch() -> None:
        with jobs_shop.context():
            for _ in range(50):
                jobs_shop.jobs.dispatch(Note("x"))

    threads = [threading.Thread(target=dispatch) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    queue.assert_pushed_times(Note, 200)


def test_middleware_and_its_releases_are_honoured(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    class Gate:
        def handle(self, job: Any, call_next: Callable[[], None]) -> None:
            note("gate")
            if jobs_shop.noted.count("gate") < 2:
                raise ReleaseJob(30)
            call_next()

    class Guarded(Note):
        max_attempts = 1

        def middleware(self) -> list[Gate]:
            return [Gate()]

    jobs_shop.jobs.register("guarded")(Guarded)
    jobs_shop.jobs.dispatch(Guarded("in"))

    results = queue.drain(travel=True)

    results[0].assert_released(30)
    results[1].assert_done()
    assert jobs_shop.noted == ["gate", "gate", "in"]


def test_cancelled_jobs_are_tracked_and_not_drained(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    removed, _ = jobs_shop.jobs.dispatch_many([Note("gone"), Note("stays")])

    jobs_shop.jobs.cancel(removed.id)

    queue.assert_cancelled(Note, lambda job: job.word == "gone")
    assert [push.id for push in queue.cancelled()] == [removed.id]
    with pytest.raises(AssertionError, match="Note was not cancelled matching the condition"):
        queue.assert_cancelled(Note, lambda job: job.word == "stays")
    queue.drain()
    assert jobs_shop.noted == ["stays"]
