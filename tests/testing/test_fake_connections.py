"""Which connections and jobs `jobs.fake()` replaces, and connections that use the fake driver."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from flask_jobs import (
    ConfigurationError,
    InvalidArgument,
    Job,
    Limit,
    NotRegistered,
    RateLimited,
    Status,
    UnknownJob,
    current_job,
)
from tests.support.apps import Burst, InProcessShop, Note, Order, Ship, note

Open = Callable[..., InProcessShop]


class Alone(Job):
    unique = True

    def handle(self) -> None:
        pass


class Parent(Job):
    """Dispatches a note."""

    def handle(self) -> None:
        current_jobs[-1].dispatch(Note("child"))


current_jobs: list[Any] = []


@pytest.fixture
def shop(jobs_shop: InProcessShop) -> Iterator[InProcessShop]:
    for name, cls in {"alone": Alone, "parent": Parent}.items():
        jobs_shop.jobs.register(name)(cls)
    current_jobs.append(jobs_shop.jobs)
    yield jobs_shop
    current_jobs.pop()


# Connections with the fake driver


@pytest.mark.parametrize(
    ("config", "connection"),
    [
        ({"JOBS_DEFAULT": "fake"}, None),
        ({}, "fake"),
        ({"JOBS_CONNECTIONS": {"mail": {"driver": "fake", "queue": "letters"}}, "TESTING": True}, "mail"),
    ],
)
def test_jobs_on_a_fake_connection_are_recorded_in_its_fake_queue(
    open_shop: Open, config: Any, connection: str | None
) -> None:
    shop = open_shop(**config)
    with shop.context():
        dispatched = shop.jobs.dispatch(Note("x"), connection=connection)
        shop.session.add(Order())
        shop.jobs.dispatch(Note("rolled back"), connection=connection)
        shop.session.rollback()
        queue = shop.jobs.fake_queue(connection)

        queue.assert_pushed_once(Note, lambda job: job.word == "x")
        assert [push.connection for push in queue.pushed()] == [connection or "fake"]
        assert (dispatched.status, shop.noted, shop.stored()) == (Status.PUSHED, [], [])

        [result] = queue.drain()
        result.assert_done()
        assert (shop.noted, shop.jobs.fake_queue(connection).drain()) == (["x"], [])


def test_a_fake_connection_records_duplicates_cancelled_jobs_chains_and_batches(shop: InProcessShop) -> None:
    def send(*jobs: Job) -> Any:
        return shop.jobs.dispatch_many(jobs, connection="fake")

    send(Alone(), Alone())
    shop.session.add(Order())
    send(Alone())
    shop.session.commit()
    assert shop.jobs.cancel(send(Note("gone"))[0].id, connection="fake")
    shop.jobs.chain([Note("1"), Note("2")], connection="fake")
    batch = shop.jobs.batch([Note("3")], connection="fake")
    queue = shop.jobs.fake_queue("fake")

    assert len(queue.duplicates(Alone)) == 2
    queue.assert_cancelled(Note)
    queue.assert_chained([Note, Note])
    queue.assert_batched([Note])
    queue.drain()
    assert shop.noted == ["1", "3", "2"]
    assert batch.is_finished


def test_reset_clears_a_fake_connection(shop: InProcessShop) -> None:
    queue = shop.jobs.fake_queue("fake")
    shop.jobs.dispatch(Alone(), connection="fake")

    queue.reset()

    queue.assert_nothing_pushed()
    assert queue.drain() == []
    assert shop.jobs.dispatch(Alone(), connection="fake")
    queue.assert_pushed_once(Alone)


def test_time_travel_persists_between_drains(shop: InProcessShop) -> None:
    shop.jobs.dispatch(Note("later"), connection="fake", delay=3_600)
    shop.jobs.fake_queue("fake").drain(travel=True)
    shop.jobs.dispatch(Note("much later"), connection="fake", delay=60)

    assert shop.jobs.fake_queue("fake").drain() == []
    shop.jobs.fake_queue("fake").assert_pushed_in(Note, 60, delta=0)


def test_real_connection_has_no_fake_queue(shop: InProcessShop) -> None:
    with pytest.raises(ConfigurationError, match=r"The connection 'database' is not a fake.*jobs\.fake\(\)"):
        shop.jobs.fake_queue()
    with pytest.raises(InvalidArgument, match="no connection 'fkae'"):
        shop.jobs.fake_queue("fkae")


def test_fake_queue_returns_the_active_fake(shop: InProcessShop) -> None:
    with shop.jobs.fake() as queue:
        shop.jobs.dispatch(Note("x"))
        shop.jobs.fake_queue().assert_pushed_once(Note)
        shop.jobs.fake_queue("redis").assert_pushed_once(Note)

    queue.assert_pushed_once(Note)


@pytest.mark.parametrize(("testing", "warnings"), [(True, 0), (False, 1)])
def test_outside_of_tests_a_fake_connection_warns_once(
    open_shop: Open, caplog: pytest.LogCaptureFixture, testing: bool, warnings: int
) -> None:
    shop = open_shop(JOBS_DEFAULT="fake", TESTING=testing)
    with shop.context():
        shop.jobs.dispatch_many([Note("x"), Note("y")])

    assert caplog.text.count("no worker runs them") == warnings


def test_fake_cannot_be_the_lock_store(open_shop: Open) -> None:
    with pytest.raises(ConfigurationError, match="JOBS_STORE names the store 'fake'"):
        open_shop(JOBS_STORE="fake")


# What a fake replaces


def test_connection_option_replaces_only_the_named_connections(shop: InProcessShop) -> None:
    with shop.jobs.fake(connection="sync") as queue:
        shop.jobs.dispatch(Note("recorded"), connection="sync")
        shop.jobs.dispatch(Note("stored"))
    with shop.jobs.fake(connection=["sync", "redis"]) as both:
        shop.jobs.dispatch(Note("recorded"), connection="redis")
        shop.jobs.dispatch(Note("recorded"), connection="sync")
        shop.jobs.dispatch(Ship(shop.add_order()))

    assert [push.job.word for push in queue.pushed()] == ["recorded"]
    both.assert_count(2)
    assert (shop.stored(), shop.noted) == (["note", "ship"], [])


def test_the_only_option_records_the_named_jobs_and_dispatches_the_rest(shop: InProcessShop) -> None:
    @shop.jobs.task("nightly")
    def nightly() -> None:
        pass

    with shop.jobs.fake(only=[Note, nightly, "ship"]) as queue:
        shop.session.add(Order())
        results = shop.jobs.dispatch_many([Note("1"), Burst("2"), Note("3"), nightly(), Alone()])
        assert {dispatched.status for dispatched in results} == {Status.DEFERRED}
        shop.session.commit()
        shop.jobs.dispatch(Note("now"), connection="sync")
        shop.jobs.dispatch(Alone(), connection="sync")

    assert [push.name for push in queue.pushed()] == ["note", "note", "nightly", "note"]
    assert shop.stored() == ["burst", "alone"]
    assert shop.noted == []


def test_the_only_and_connection_options_can_be_combined(shop: InProcessShop) -> None:
    with shop.jobs.fake(only=[Note], connection="sync") as queue:
        shop.jobs.dispatch(Note("recorded"), connection="sync")
        shop.jobs.dispatch(Note("stored"))

    queue.assert_count(1)
    assert shop.stored() == ["note"]


def test_whole_chain_or_batch_is_recorded_if_any_job_matches(shop: InProcessShop) -> None:
    with shop.jobs.fake(only=[Note]) as queue:
        shop.jobs.chain([Alone(), Note("link")])
        shop.jobs.chain([Alone()], catch=Note("catch"))
        batch = shop.jobs.batch([Burst("member", 0)], finally_=Note("finally"))
        shop.jobs.batch([Burst("stored")])
        found = shop.jobs.find_batch(batch.id)
        queue.drain()

    assert queue.chains[0].names == ["alone", "note"]
    assert len(queue.chains) == 1  # the second chain was a duplicate: its unique key was held
    assert len(queue.duplicates(Alone)) == 1
    assert found is not None
    assert found.is_finished
    assert shop.stored() == ["burst"]
    assert shop.noted == ["member", "link", "finally"]


def test_cancel_finds_both_recorded_and_stored_jobs(shop: InProcessShop) -> None:
    with shop.jobs.fake(only=[Note]) as queue:
        recorded, stored = shop.jobs.dispatch(Note("x")), shop.jobs.dispatch(Alone())

        assert shop.jobs.cancel(recorded.id)
        assert shop.jobs.cancel(stored.id)

    queue.assert_cancelled(Note)
    assert shop.stored() == []


def test_nested_fakes_each_record_their_own_jobs(shop: InProcessShop) -> None:
    with shop.jobs.fake() as rest, shop.jobs.fake(only=[Note]) as notes:
        shop.jobs.dispatch_many([Note("x"), Alone()])

    notes.assert_pushed_once(Note)
    notes.assert_count(1)
    rest.assert_pushed_once(Alone)
    rest.assert_count(1)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"connection": "redsi"}, InvalidArgument),
        ({"only": [Note("x")]}, InvalidArgument),
        ({"only": ["noet"]}, UnknownJob),
        ({"only": [Order]}, InvalidArgument),
        ({"only": [Job]}, NotRegistered),
        ({"only": Note}, InvalidArgument),
        ({"only": "note"}, InvalidArgument),
    ],
)
def test_fake_rejects_invalid_arguments(shop: InProcessShop, options: Any, error: type[Exception]) -> None:
    with pytest.raises(error), shop.jobs.fake(**options):
        pass


# Draining


def test_drained_jobs_dispatch_to_their_fake_even_after_the_block_exits(shop: InProcessShop) -> None:
    with shop.jobs.fake() as queue:
        shop.jobs.dispatch(Parent())

    queue.drain()

    assert shop.noted == ["child"]
    assert shop.stored() == []


@pytest.mark.parametrize("store", [None, "database", "memory"])
def test_each_fake_keeps_its_own_rate_limits_in_memory(open_shop: Open, store: str | None) -> None:
    class Mail(Note):
        def middleware(self) -> list[Any]:
            return [RateLimited("emails")]

        def handle(self) -> None:
            note(f"{self.word} {current_job.attempt}")

    shop = open_shop(JOBS_STORE=store)
    shop.jobs.register("mail")(Mail)
    shop.jobs.limiter("emails", lambda job: Limit.every(1_000_000))
    with shop.context():
        for word in "ab":  # the second fake shares no state with the first
            with shop.jobs.fake(only=[Mail]) as queue:
                shop.jobs.dispatch_many([Mail(word), Mail("waits")])
                first, second = queue.drain()
                first.assert_done()
                second.assert_released()

    assert shop.noted == ["a 1", "b 1"]
    assert shop.rows("SELECT key FROM flask_jobs_slices") == []
