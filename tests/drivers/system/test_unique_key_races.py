"""When a unique job is pushed concurrently, one push stores it and the others return it as the holder."""

import threading

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.testing.contract.support import envelope
from flask_jobs.testing.contract.unique_keys import digest, keyed
from tests.support.databases import MARIADB, POSTGRESQL

THREADS, ROUNDS = 6, 8


@pytest.fixture(params=["sqlite", POSTGRESQL, MARIADB], ids=["sqlite", "postgresql", "mariadb"])
def drivers(request, tmp_path, databases):
    url = f"sqlite:///{tmp_path / 'jobs.db'}" if request.param == "sqlite" else databases.url(request.param)
    drivers = [DatabaseDriver(open_engine(url)) for _ in range(THREADS)]
    drivers[0].prepare()
    yield drivers
    for driver in drivers:
        driver.close()


def run_concurrently(drivers, step):
    """Run `step` concurrently for all drivers, one thread each, and return the results."""
    barrier, results = threading.Barrier(len(drivers)), {}

    def run(number, driver):
        barrier.wait(timeout=30)
        try:
            results[number] = step(number, driver)
        except Exception as error:  # any error fails the test
            results[number] = error

    threads = [threading.Thread(target=run, args=one) for one in enumerate(drivers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    errors = [result for result in results.values() if isinstance(result, Exception)]
    assert errors == []
    return [results[number] for number in range(len(drivers))]


@pytest.mark.parametrize("amount", [1, 4])
def test_concurrent_pushes_with_the_same_key_store_one_job_and_return_its_id(drivers, amount):
    for round_ in range(ROUNDS):
        texts = [f"invoice:{round_}:{number}" for number in range(amount)]

        def push(number, driver, texts=texts):
            # Every other thread takes the keys in reverse order.
            order = texts if number % 2 else texts[::-1]
            return driver.push([*map(keyed, order), Push(envelope())])

        results = [result for found in run_concurrently(drivers, push) for result in found]

        plain = THREADS
        stored = {result.id for result in results if result.stored}
        assert len(stored) == amount + plain
        assert {result.holder for result in results if not result.stored} <= stored
        assert {drivers[0].holder(digest(keyed(text))) for text in texts} <= stored


def test_at_most_one_job_is_stored_when_pushes_race_with_an_ack_of_the_key_holder(drivers):
    for _ in range(ROUNDS):
        drivers[0].push([keyed()])
        (holder,) = drivers[0].pop(["default"], new_id(), Room()).reservations

        def step(number, driver, holder=holder):
            return driver.settle([Ack(holder)]) if number == 0 else driver.push([keyed()])[0]

        settled, *results = run_concurrently(drivers, step)

        assert settled.stale == ()
        stored = [result.id for result in results if result.stored]
        assert len(stored) <= 1
        assert {result.holder for result in results if not result.stored} <= {holder.envelope.id, *stored}
        assert drivers[0].holder(digest(keyed())) == (stored[0] if stored else None)
        drivers[0].clear("default")
