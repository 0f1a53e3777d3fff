"""Another program has overwritten a key with a value of the wrong type: no job is lost, and the worker reports it."""

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import NOW, Ack, After, Room
from flask_jobs.errors import ConnectionLost, Stored
from flask_jobs.testing.contract.support import pop_one, push, settle
from tests.support.faults.app import Brief
from tests.support.processes import wait_until

QUEUE_KEYS = ["head:default", "ready:default", "delayed:default", "reserved:default", "notify:default"]
KEYS = [*QUEUE_KEYS, "paused", "turns", "progress", "failed", "bookings", "queues", "locks", "keys"]


class WrongType:
    """Replaces the key with a string value within the block, and restores it afterwards."""

    def __init__(self, client, key):
        self._client, self._key = client, key

    def __enter__(self):
        self._original = self._client.dump(self._key)
        self._client.set(self._key, "rubbish")

    def __exit__(self, *exception):
        self._client.delete(self._key)
        if self._original is not None:
            self._client.restore(self._key, 0, self._original)


@pytest.fixture
def wrong_type(client, prefix):
    return lambda name: WrongType(client, f"{{{prefix}:redis}}:{name}")


def drain(driver):
    """Pop and ack all due jobs, and return their ids."""
    ids = []
    while reservations := driver.pop(["default"], new_id(), Room(limit=9)).reservations:
        ids += [reservation.envelope.id for reservation in reservations]
        driver.settle([Ack(reservation) for reservation in reservations])
    return ids


def attempt(call):
    """Run `call`. If the wrong type causes an error, the error must not claim that nothing was stored."""
    errors = []
    try:
        call()
    except ConnectionLost as error:
        errors.append(error)

    assert [error.stored for error in errors if "changed the type" in str(error)] == [Stored.UNKNOWN] * len(errors)


@pytest.mark.parametrize("name", KEYS)
def test_a_pop_loses_no_job_if_a_key_has_the_wrong_type(open_driver, wrong_type, name):
    driver = open_driver(retry_after=0.001)
    ids = push(driver) + push(driver, due=After(0.001))
    pop_one(driver)
    ids += push(driver)

    with wrong_type(name):
        for _ in range(3):
            attempt(lambda: driver.pop(["default"], new_id(), Room(limit=9)))

    ran = []
    wait_until(lambda: ran.extend(drain(driver)) or len(ran) >= len(ids))
    assert sorted(ran) == sorted(ids)


@pytest.mark.parametrize("name", KEYS)
@pytest.mark.parametrize("kind", ["ack", "release", "fail"])
def test_a_settlement_loses_no_job_if_a_key_has_the_wrong_type(driver, wrong_type, name, kind):
    (job_id,) = push(driver)
    settlement = settle(kind, pop_one(driver), due=NOW)

    with wrong_type(name):
        attempt(lambda: driver.settle([settlement]))
    driver.settle([settlement])

    assert (driver.find_failed(job_id) is not None) == (kind == "fail")
    assert drain(driver) == ([job_id] if kind == "release" else [])


@pytest.mark.parametrize("name", QUEUE_KEYS)
def test_a_recovery_loses_no_job_if_a_key_has_the_wrong_type(driver, wrong_type, name):
    (job_id,) = push(driver)
    driver.pop(["default"], "token", Room())

    with wrong_type(name):
        attempt(lambda: driver.recover("token"))
    driver.recover("token")

    assert drain(driver) == [job_id]


@pytest.mark.release
def test_a_worker_warns_once_about_a_key_of_the_wrong_type_and_continues_once_it_is_fixed(
    site, client, prefix, redis_url
):
    site.name, site.connection = "redis", {"driver": "redis", "url": redis_url, "prefix": prefix}
    ids = site.dispatch(*[Brief("queued")] * 3)
    worker = site.supervise()

    with WrongType(client, f"{{{prefix}:redis}}:notify:default"):
        worker.started()
        wait_until(lambda: "changed the type" in worker.log)
    wait_until(lambda: len(site.ledger("end")) == 3)

    assert [line for line in worker.lines("WARNING") if "changed the type" in line] == worker.lines("WARNING")[:1]
    assert sorted((line["job"], line["attempt"]) for line in site.ledger("begin")) == sorted((one, 1) for one in ids)
    site.close()
