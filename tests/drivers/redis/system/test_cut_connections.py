"""The connection is cut at every command: no job is lost or duplicated, and nothing is applied twice."""

from functools import partial

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import ConnectionLost, Stored
from flask_jobs.testing.contract.support import (
    envelope,
    fail,
    holder,
    id_list,
    pop,
    pop_one,
    push,
    release,
    room_for,
)
from tests.support.proxy import proxy_to


def count_copies(driver, job_ids):
    """Count the stored and failed entries with these ids."""
    waiting = [driver.find(job_id) for job_id in job_ids]
    failed = [driver.find_failed(job_id) for job_id in job_ids]
    return sum(entry is not None for entry in [*waiting, *failed])


def total_size(sizes):
    return sizes.ready + sizes.delayed + sizes.reserved


@pytest.fixture
def proxied(open_driver, proxy):
    return open_driver(proxy.url)


both_cuts = pytest.mark.parametrize("cut", ["cut_before", "drop_reply"])


@both_cuts
def test_an_interrupted_push_reports_an_unknown_outcome_and_can_be_retried(driver, proxied, proxy, cut):
    pushes = [Push(envelope()) for _ in range(3)]
    getattr(proxy, cut)(0)

    with pytest.raises(ConnectionLost) as lost:
        proxied.push(pushes)
    stored_first = driver.size("default").ready
    repeated = proxied.push(pushes)

    assert lost.value.stored is Stored.UNKNOWN
    assert stored_first == (0 if cut == "cut_before" else 3)
    assert [result.stored for result in repeated] == [cut == "cut_before"] * 3
    assert driver.size("default") == Sizes(ready=3)


def test_a_push_interrupted_in_its_third_chunk_reports_how_many_jobs_were_stored(driver, proxied, proxy):
    pushes = [Push(envelope()) for _ in range(2_500)]
    proxied.push(pushes[:1])
    proxy.cut_before(2)

    with pytest.raises(ConnectionLost) as lost:
        proxied.push(pushes)
    proxied.push(pushes)

    assert lost.value.__notes__ == ["2000 of 2500 jobs were stored before the error."]
    assert driver.size("default") == Sizes(ready=2_500)


@both_cuts
def test_jobs_of_an_interrupted_pop_are_recovered_by_token(driver, proxied, proxy, cut):
    ids = push(driver, 5)
    token = new_id()
    getattr(proxy, cut)(0)

    with pytest.raises(ConnectionLost):
        pop(proxied, room=room_for(3), token=token)
    held = driver.size("default").reserved
    recovered = proxied.recover(token)

    again = pop(driver, room=room_for()).reservations
    assert held == recovered == (0 if cut == "cut_before" else 3)
    assert id_list(again) == ids
    assert {reservation.attempt for reservation in again} == {1}


@both_cuts
@pytest.mark.parametrize("kind", ["ack", "release", "fail"])
def test_an_interrupted_settlement_applies_fully_or_not_at_all_and_can_be_retried(driver, proxied, proxy, cut, kind):
    (job_id,) = push(driver)
    reservation = pop_one(proxied)
    settlement = {
        "ack": Ack(reservation),
        "release": release(reservation, After(60.0)),
        "fail": fail(reservation),
    }[kind]
    getattr(proxy, cut)(0)

    with pytest.raises(ConnectionLost):
        proxied.settle([settlement])
    between = count_copies(driver, [job_id])
    stale = proxied.settle([settlement]).stale

    is_gone = kind == "ack"
    assert between == (0 if is_gone and cut == "drop_reply" else 1)
    assert stale == ()
    assert count_copies(driver, [job_id]) == (0 if is_gone else 1)


def test_a_delivery_that_is_settled_twice_in_one_call_is_not_stale(driver):
    push(driver, 2)
    first, second = pop(driver, room=room_for()).reservations

    settled = driver.settle([Ack(first), Ack(second), Ack(first)])

    assert settled.stale == ()
    assert driver.size("default") == Sizes()


@both_cuts
def test_an_interrupted_exchange_can_be_retried_and_its_popped_jobs_recovered(driver, proxied, proxy, cut):
    ids = push(driver, 3)
    done = pop_one(proxied)
    token = new_id()
    getattr(proxy, cut)(0)

    with pytest.raises(ConnectionLost):
        proxied.exchange([Ack(done)], ["default"], token, room_for(1))
    stale = proxied.settle([Ack(done)]).stale
    proxied.recover(token)

    assert stale == ()
    assert id_list(pop(driver, room=room_for()).reservations) == ids[1:]
    assert total_size(driver.size("default")) == 2


@both_cuts
def test_an_interrupted_retry_neither_loses_nor_duplicates_the_job(driver, proxied, proxy, cut):
    (old,) = push(driver)
    driver.settle([fail(pop_one(driver))])
    new = new_id()
    getattr(proxy, cut)(0)

    with pytest.raises(ConnectionLost):
        proxied.retry(old, new)
    between = count_copies(driver, [old, new])
    retried = proxied.retry(old, new)

    assert between == 1
    assert retried == (cut == "cut_before")
    assert count_copies(driver, [old, new]) == 1
    assert pop_one(driver).envelope.retried_from == old


@both_cuts
@pytest.mark.parametrize("number", range(4))
def test_an_interrupted_bulk_retry_retries_each_job_once(driver, proxied, proxy, cut, number):
    old = push(driver, 6)
    for reservation in pop(driver, room=room_for()).reservations:
        driver.settle([fail(reservation)])
    upto = driver.newest_failed()
    getattr(proxy, cut)(number)

    retried_all = False
    while not retried_all:
        try:
            while proxied.retry_many(new_id, upto=upto, limit=2):
                pass
            retried_all = True
        except ConnectionLost:
            continue

    repeats = [reservation.envelope.retried_from for reservation in pop(driver, room=room_for()).reservations]
    assert proxy.cuts_made == 1
    assert repeats == old
    assert driver.count_failed() == 0


@both_cuts
def test_an_interrupted_recovery_can_be_repeated(driver, proxied, proxy, cut):
    ids = push(driver, 4)
    token = new_id()
    pop(driver, room=room_for(), token=token)
    getattr(proxy, cut)(0)

    with pytest.raises(ConnectionLost):
        proxied.recover(token)
    proxied.recover(token)

    assert driver.size("default") == Sizes(ready=4)
    assert id_list(pop(driver, room=room_for()).reservations) == ids


def test_a_disconnect_while_resending_a_script_leaves_no_partial_state(own_server, open_driver):
    with proxy_to(own_server.port) as proxy:
        driver = open_driver(proxy.url)
        sent = Push(envelope())
        driver.push([sent])
        own_server.client().script_flush()
        # The first call fails with NOSCRIPT, and the second sends the script's source.
        proxy.drop_reply(1)

        with pytest.raises(ConnectionLost) as lost:
            driver.push([Push(envelope())])

        assert lost.value.stored is Stored.UNKNOWN
        assert driver.size("default") == Sizes(ready=2)
        driver.close()


def test_an_interrupted_wait_raises_and_the_next_wait_works(driver, proxied, proxy):
    proxy.cut_before(0, matching=b"BLPOP")
    with pytest.raises(ConnectionLost):
        proxied.wait(["default"], timeout=10.0, stopping=lambda: False)
    push(driver)

    proxied.wait(["default"], timeout=60.0, stopping=lambda: False)

    assert pop_one(proxied)


@both_cuts
def test_interrupted_calls_for_a_pair_of_locks_can_be_repeated(driver, proxied, proxy, cut):
    pair = {"a": holder(), "b": holder()}
    for call, held in (partial(proxied.store.acquire_pair, seconds=600), ["a", "b"]), (proxied.store.release_pair, []):
        getattr(proxy, cut)(0)

        with pytest.raises(ConnectionLost):
            call(pair)
        call(pair)

        assert [hold.key for hold in driver.store.holds()] == held
