"""The history on Redis stays within its limits, and never gets in the way of a job."""

import time

import pytest
import time_machine

from flask_jobs._internal.ids import MAX_PART, derived_id, new_id, new_workflow_id, part_id
from flask_jobs.driver.digests import MAX_DIGESTS, REFS, digest_of
from flask_jobs.driver.envelope import Ack, After, Envelope, Room, Ties
from flask_jobs.driver.pushes import BatchPush, ChainPush, Push, Role
from flask_jobs.testing.contract.support import fail, pop_one

ROW, OTHER_ROW = digest_of("row:order:1"), digest_of("row:order:2")


def job(digests=ROW, *, id_=None, name="mail", queue="default", ties=None):
    return Envelope(id_ or new_id(), name, queue, f'{REFS}{digests}"}}', ties=ties)


def found(driver, digest=ROW, **options):
    return [job_id for job_id, _ in driver.find_by_digest(digest, **options)]


def end(driver, jobs, way="exchange"):
    if way == "discard":
        driver.record_discarded(jobs)
        return
    driver.push([Push(one) for one in jobs])
    if way == "cancel":
        driver.cancel_many([one.id for one in jobs])
    elif way == "clear":
        driver.clear("default")
    else:
        held = driver.pop(["default"], new_id(), Room(len(jobs), 1e9, {"mail": 1e-6})).reservations
        assert driver.exchange([Ack(one) for one in held], ["empty"], new_id(), Room()).settled.stale == ()


@pytest.mark.parametrize("way", ["exchange", "cancel", "clear", "discard"])
def test_every_writer_trims_the_history_but_not_within_remember_ids(open_driver, way):
    driver = open_driver(clock="local")
    driver.max_history = 20
    for _ in range(10):
        end(driver, [job() for _ in range(10)], way)
    assert len(found(driver)) == 100

    with time_machine.travel(time.time() + 3_601):
        end(driver, [job() for _ in range(10)], way)

        assert 20 <= len(found(driver)) <= 30


def test_old_outcomes_go_but_delayed_failed_and_planned_jobs_stay_indexed(open_driver, client, prefix):
    driver = open_driver(clock="local")
    driver.max_history = 10
    chain, batch = new_workflow_id(), new_workflow_id()
    first, second, catch = (Push(job(id_=part_id(chain, n), queue="other")) for n in (1, 2, MAX_PART))
    driver.push_chain(ChainPush(chain, (first, second), catch))
    member = Push(job(queue="other", ties=Ties(batch=batch)))
    driver.push_batch(BatchPush(batch, (member,), callbacks={Role.THEN: Push(job(id_=part_id(batch, 1)))}))
    driver.push([Push(job()), Push(job(), due=After(1e8))])
    driver.settle([fail(pop_one(driver))])
    end(driver, [old := job()])

    with time_machine.travel(time.time() + 8 * 86_400):
        assert driver.find_outcome(old.id) is None
        end(driver, [job(OTHER_ROW)])

        assert len(found(driver)) == len(found(driver, ended=False)) == 7
        assert old.id not in str(client.hgetall(f"{{{prefix}:redis}}:history"))


def test_dispatches_alone_move_entries_that_were_left_behind_to_the_log(open_driver):
    driver, without_history = open_driver(), open_driver()
    without_history.keep_history = 0
    for _ in range(30):
        driver.push([Push(job()) for _ in range(50)])
        without_history.clear("default")

    assert len(found(driver, ended=False)) < 500
    assert len(found(driver)) == 1_500
    assert driver.find_outcome(found(driver)[-1]) is None


def test_a_long_log_is_searched_to_its_end_whatever_time_an_id_has(driver):
    jobs = [job(id_=derived_id("a", milliseconds=at)) for at in (2**47, 1)]
    end(driver, jobs)
    many = ",".join(digest_of(f"tag:{number}") for number in range(MAX_DIGESTS))
    end(driver, [job(many) for _ in range(12)])
    end(driver, [job(many) for _ in range(220)], "discard")

    assert [driver.find_outcome(one.id).outcome for one in jobs] == ["succeeded"] * 2
    assert found(driver) == [one.id for one in jobs]
    assert len(found(driver, digest_of("tag:199"))) == 232


@pytest.mark.parametrize("way", ["exchange", "cancel", "discard"])
def test_damaged_jobs_do_not_corrupt_the_log(driver, way):
    damaged = [job("abc\tdef\nghi"), job("short"), job(OTHER_ROW, name=f"a\n\tb,{ROW}")]
    for one in [job(id_="odd\tid"), *damaged, intact := job()]:
        end(driver, [one], way)

    assert found(driver) == [intact.id]
    assert [driver.find_outcome(one.id).queue for one in damaged] == ["default"] * 3


def test_a_stale_ack_among_live_ones_records_nothing(driver):
    driver.push([Push(job()) for _ in range(3)])
    held = driver.pop(["default"], new_id(), Room(3, 1e9, {"mail": 1e-6})).reservations
    driver.settle([fail(held[1])])
    driver.settle([Ack(one) for one in (*held, held[0])])

    assert [driver.find_outcome(one.envelope.id) is None for one in held] == [False, True, False]
    assert found(driver, ended=False) == [held[1].envelope.id]


@pytest.mark.parametrize("name", ["refs", "history", "history:tail"])
def test_a_history_key_of_the_wrong_type_fails_no_dispatch_or_settlement(driver, client, prefix, name):
    driver.max_history = 1
    client.rpush(f"{{{prefix}:redis}}:{name}", "rubbish")

    end(driver, [done := job()])

    assert driver.find(done.id) is None


def test_a_full_server_records_trims_and_finds_outcomes(own_server, open_driver):
    driver = open_driver(own_server.url, remember_ids=0)
    driver.max_history = 1
    driver.push([Push(job()), Push(last := job())])
    with own_server.client() as client:
        client.config_set("maxmemory", 1)

    for _ in range(2):
        driver.settle([Ack(pop_one(driver))])

    assert (found(driver), driver.find_outcome(last.id).outcome) == ([last.id], "succeeded")


def test_turning_the_history_off_frees_it(open_driver, client, prefix):
    driver = open_driver()
    driver.max_history = 10
    end(driver, [job() for _ in range(20)])
    driver.push([Push(job())])
    keys = [f"{{{prefix}:redis}}:{name}" for name in ("history", "history:tail", "refs")]
    driver.prepare()
    assert client.exists(*keys)

    driver.keep_history = 0
    driver.prepare()

    assert (client.exists(*keys), driver.size("default").ready) == (0, 1)


@pytest.mark.parametrize("has_filters", [True, False], ids=["current", "written by 0.4"])
def test_every_job_is_found_among_many_segments(open_driver, client, prefix, has_filters):
    driver, key = open_driver(), f"{{{prefix}:redis}}:history"
    driver.max_history = 40
    jobs = {digest: job(digest) for digest in (digest_of(f"row:order:{number}") for number in range(990, 1_090))}
    for one in jobs.values():
        end(driver, [one], "discard")
    if not has_filters:
        assert client.hdel(key, *(f"{kind}:{number}" for kind in ("ids", "digests") for number in range(100))) > 20

    assert {digest: found(driver, digest) for digest in jobs} == {digest: [one.id] for digest, one in jobs.items()}
    assert len(driver.find_traces([one.id for one in jobs.values()], {}).outcomes) == 100
