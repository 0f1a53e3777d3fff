"""The connection is cut at each message in turn, before or after the server executes it. A retry succeeds."""

from functools import partial
from itertools import product

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Counters, Entry, ErrorRecord, Event, Fail, Release, Room
from flask_jobs.driver.locks import Held
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import ConnectionLost, Stored
from flask_jobs.testing.contract.support import acquire_both, holder
from tests.support.faults.support import job
from tests.support.proxy import proxy_to

MESSAGES = range(7)
ROOM = Room(5, 1.0, {"shop.send-invoice": 0.001})


@pytest.fixture
def proxy(engine):
    with proxy_to(engine.url.port or (5432 if engine.dialect.name == "postgresql" else 3306), is_redis=False) as proxy:
        yield proxy


@pytest.fixture
def proxied(engine, proxy, open_driver):
    """A driver behind the proxy, with an open connection."""
    proxied = open_driver(engine.url.set(host="127.0.0.1", port=proxy.port), notify=False)
    proxied.size("default")
    return proxied


def cut(proxy, message, executed):
    (proxy.drop_reply if executed else proxy.cut_before)(message, matching=b"")


def with_retries(step):
    """Call `step`, retrying on connection loss. Return its result and the errors."""
    lost = []
    for _ in range(3):
        try:
            return step(), lost
        except ConnectionLost as error:
            lost.append(error)
    raise AssertionError("lost again and again")


@pytest.mark.parametrize("executed", [False, True])
@pytest.mark.parametrize("amount", [1, 3])
def test_a_retried_push_is_stored_once(proxied, driver, proxy, executed, amount):
    for message in MESSAGES:
        pushes = [job() for _ in range(amount)]
        cut(proxy, message, executed)

        _, lost = with_retries(lambda pushes=pushes: proxied.push(pushes))

        proxy.heal()
        stored = [driver.find(push.envelope.id) is not None for push in pushes]
        assert stored == [True] * amount
        assert driver.size("default") == Sizes(ready=amount)
        assert all(error.stored in (Stored.NO, Stored.UNKNOWN) for error in lost)
        driver.clear("default")
    assert proxy.cuts_made > 0


def test_a_push_whose_response_is_lost_reports_an_unknown_outcome(proxied, driver, proxy):
    proxied.push([job()])  # the first push also prunes expired ids in its transaction
    push = job()
    marker = b"flask_jobs_" if driver.engine.dialect.name == "postgresql" else b"COMMIT"
    proxy.drop_reply(0, matching=marker)

    with pytest.raises(ConnectionLost) as caught:
        proxied.push([push])

    assert caught.value.stored is Stored.UNKNOWN
    assert driver.find(push.envelope.id) is not None
    assert [pushed.stored for pushed in proxied.push([push])] == [False]


@pytest.mark.parametrize("executed", [False, True])
def test_jobs_of_an_interrupted_pop_are_recovered_without_using_an_attempt(proxied, driver, proxy, executed):
    ids = [pushed.id for pushed in driver.push([job() for _ in range(3)])]
    for message in MESSAGES:
        proxied.pop(["other"], new_id(), ROOM)
        token = new_id()
        cut(proxy, message, executed)
        try:
            proxied.exchange([], ["default"], token, ROOM)
        except ConnectionLost:
            proxy.heal()
        proxy.heal()

        with_retries(lambda token=token: proxied.recover(token))

        assert driver.size("default") == Sizes(ready=3)
        popped = driver.pop(["default"], token, ROOM).reservations
        assert [(one.envelope.id, one.attempt) for one in popped] == [(id_, 1) for id_ in ids]
        driver.recover(token)
    assert proxy.cuts_made > 0


def ack(reservation):
    return Ack(reservation)


def release(reservation):
    entry = Entry(Event.RELEASED, reservation.now, 1, "busy")
    return Release(reservation, After(0.0), Counters(1, 0, 1), entry)


def fail(reservation):
    return Fail(reservation, ErrorRecord("ValueError", "no"), reservation.counters)


@pytest.mark.parametrize("executed", [False, True])
@pytest.mark.parametrize(("settlement", "left"), [(ack, (0, 0)), (release, (1, 0)), (fail, (0, 1))])
def test_a_retried_settlement_is_applied_once(proxied, driver, proxy, settlement, left, executed):
    for message in MESSAGES:
        driver.push([job()])
        (reservation,) = driver.pop(["default"], new_id(), Room()).reservations
        proxied.size("default")
        cut(proxy, message, executed)

        stale, _ = with_retries(lambda reservation=reservation: proxied.settle([settlement(reservation)]).stale)

        proxy.heal()
        assert stale == ()
        assert (driver.size("default").ready, driver.count_failed()) == left
        assert driver.size("default").reserved == 0
        driver.clear("default")
        driver.flush()
    assert proxy.cuts_made > 0


@pytest.mark.parametrize("executed", [False, True])
def test_an_interrupted_retry_neither_loses_nor_duplicates_the_job(proxied, driver, proxy, executed):
    for message in MESSAGES:
        driver.push([job()])
        (reservation,) = driver.pop(["default"], new_id(), Room()).reservations
        driver.settle([fail(reservation)])
        proxied.size("default")
        cut(proxy, message, executed)

        with_retries(lambda reservation=reservation: proxied.retry(reservation.envelope.id, new_id()))

        proxy.heal()
        assert (driver.size("default"), driver.count_failed()) == (Sizes(ready=1), 0)
        driver.clear("default")
    assert proxy.cuts_made > 0


def test_interrupted_calls_for_a_pair_of_locks_can_be_repeated(proxied, driver, proxy):
    for message, executed in product(MESSAGES, (False, True)):
        pair = {"a": holder(), "b": holder()}

        cut(proxy, message, executed)
        results, _ = with_retries(partial(acquire_both, proxied.store, pair, seconds=600))
        proxy.heal()
        held = [hold.key for hold in driver.store.holds()]
        cut(proxy, message, executed)
        with_retries(partial(proxied.store.release_pair, pair))
        proxy.heal()

        assert (results, held, driver.store.holds()) == ([Held(), Held()], ["a", "b"], [])
    assert proxy.cuts_made > 0
