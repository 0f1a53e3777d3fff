from __future__ import annotations

import datetime as dt
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import freezegun
import pytest
import time_machine

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from tests.support.apps import InProcessShop, Note, worker
from tests.support.processes import wait_until

pytestmark = pytest.mark.usefixtures("running_clock")

FUTURE = dt.datetime(2031, 5, 4, 3, 2, 1, tzinfo=dt.UTC)
PAST = dt.datetime(2001, 5, 4, 3, 2, 1, tzinfo=dt.UTC)


@contextmanager
def frozen_by_freezegun(at: dt.datetime) -> Iterator[Callable[[float], None]]:
    with freezegun.freeze_time(at) as clock:
        yield lambda seconds: clock.tick(dt.timedelta(seconds=seconds))


@contextmanager
def frozen_by_time_machine(at: dt.datetime) -> Iterator[Callable[[float], None]]:
    with time_machine.travel(at, tick=False) as traveller:
        yield traveller.shift


Freeze = Callable[[dt.datetime], Any]
each_freeze = pytest.mark.parametrize("freeze", [frozen_by_freezegun, frozen_by_time_machine])
each_time = pytest.mark.parametrize("at", [FUTURE, PAST], ids=["future", "past"])


@each_freeze
@each_time
def test_a_delayed_job_follows_the_mocked_clock(shop: InProcessShop, freeze: Freeze, at: dt.datetime) -> None:
    with freeze(at) as advance:
        shop.jobs.dispatch(Note("sqlite"), delay=3_600)
        shop.work()
        assert shop.noted == []
        advance(3_599)
        shop.work()
        assert shop.noted == []
        advance(1.01)
        shop.work()

    assert shop.noted == ["sqlite"]


@each_freeze
@each_time
def test_the_fake_follows_the_mocked_clock(shop: InProcessShop, freeze: Freeze, at: dt.datetime) -> None:
    with freeze(at) as advance, shop.jobs.fake() as queue:
        shop.jobs.dispatch(Note("fake"), delay=3_600)
        assert queue.drain() == []
        advance(3_600)
        assert len(queue.drain()) == 1

    assert shop.noted == ["fake"]


@each_freeze
def test_the_sync_driver_ignores_delays(shop: InProcessShop, freeze: Freeze) -> None:
    with freeze(FUTURE):
        shop.jobs.dispatch(Note("sync"), delay=3_600, connection="sync")

    assert shop.noted == ["sync"]


@each_freeze
@each_time
def test_a_worker_thread_runs_jobs_and_stops_under_a_frozen_clock(
    shop: InProcessShop, freeze: Freeze, at: dt.datetime
) -> None:
    with freeze(at):
        running = worker(shop.app, stop_when_empty=False)
        thread = threading.Thread(target=running.run)
        thread.start()
        with shop.context():
            shop.jobs.dispatch(Note("x"))
        wait_until(lambda: shop.noted == ["x"])
        running.stop()
        thread.join(10)

    assert not thread.is_alive()


@each_freeze
@each_time
def test_the_store_still_works_after_the_clock_is_restored(
    shop: InProcessShop, freeze: Freeze, at: dt.datetime
) -> None:
    with freeze(at):
        shop.jobs.dispatch(Note("frozen"))
        shop.work()

    shop.jobs.dispatch(Note("thawed"))
    shop.work()

    assert shop.noted == ["frozen", "thawed"]
    sizes = shop.driver().size("default")
    assert (sizes.ready, sizes.delayed, sizes.reserved) == (0, 0, 0)


@each_freeze
def test_leases_ignore_a_frozen_clock_outside_testing_mode(
    open_shop: Callable[..., InProcessShop], freeze: Freeze
) -> None:
    shop = open_shop(TESTING=False)
    real = time.time()
    with shop.context(), freeze(FUTURE):
        result = shop.jobs.dispatch(Note("x"))
        shop.driver().pop(["default"], new_id(), Room())

    leased_until = shop.driver().find(result.id).leased_until
    assert real + 80 < leased_until < real + 120


@pytest.mark.parametrize(
    ("config", "is_local"),
    [
        ({"TESTING": True}, True),
        ({"TESTING": False}, False),
        ({"TESTING": True, "JOBS_CONNECTIONS": {"database": {"clock": "store"}}}, False),
        ({"TESTING": False, "JOBS_CONNECTIONS": {"database": {"clock": "local"}}}, True),
    ],
)
def test_the_local_clock_is_the_default_in_testing_mode(
    open_shop: Callable[..., InProcessShop], config: dict[str, Any], is_local: bool
) -> None:
    shop = open_shop(**config)
    with shop.context(), time_machine.travel(FUTURE, tick=False):
        shop.jobs.dispatch(Note("x"))
        popped = shop.driver().pop(["default"], new_id(), Room())

    assert (abs(popped.now - FUTURE.timestamp()) < 1) is is_local


@each_freeze
def test_ids_created_under_a_frozen_clock_are_unique_and_ordered(shop: InProcessShop, freeze: Freeze) -> None:
    with freeze(FUTURE):
        results = shop.jobs.dispatch_many(Note("x") for _ in range(5_000))

    ids = [result.id for result in results]
    assert ids == sorted(set(ids))
