"""Ten workers and four producers share a queue: each job runs once, and no call fails with a deadlock."""

import threading

import pytest

from flask_jobs.driver.envelope import After
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver
from tests.support.faults.support import count, job, read_result, start


def push_concurrently(engine, amount):
    """Push from four threads and return the ids and errors. One job in twenty is delayed, and one fails once."""
    ids, errors = [], []

    def produce():
        driver = DatabaseDriver(engine, owns_engine=False)
        try:
            for _ in range(amount // 4 // 20):
                pushes = [job(due=After(0.2)), job(body="fail once"), *(job() for _ in range(18))]
                ids.extend(pushed.id for pushed in driver.push(pushes[:10]))
                for push in pushes[10:]:
                    ids.extend(pushed.id for pushed in driver.push([push]))
        except Exception as error:  # any error fails the test
            errors.append(repr(error))
        finally:
            driver.close()

    producers = [threading.Thread(target=produce) for _ in range(4)]
    for producer in producers:
        producer.start()
    for producer in producers:
        producer.join()
    return ids, errors


@pytest.mark.parametrize("amount", [400, pytest.param(10_000, marks=[pytest.mark.volume])])
@pytest.mark.parametrize("engine_owner", ["own", "app"])
def test_with_ten_workers_and_four_producers_each_job_runs_once(engine, driver, amount, engine_owner):
    url = engine.url.render_as_string(hide_password=False)
    workers = [start("share.py", url, 5, engine_owner) for _ in range(2)]

    ids, errors = push_concurrently(engine, amount)
    reports = [read_result(worker) for worker in workers]

    assert errors == []
    assert [report["errors"] for report in reports] == [[], []]
    assert [report["stale"] for report in reports] == [[], []]
    assert sorted(id_ for report in reports for id_ in report["done"]) == sorted(ids)
    assert len(ids) == amount
    assert driver.size("default") == Sizes()
    assert count(driver, "flask_jobs") == 0
