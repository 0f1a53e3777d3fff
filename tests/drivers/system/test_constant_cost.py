"""The cost of a pop does not grow with the number of delayed, failed or finished jobs."""

import re
import sqlite3
import statistics

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Room
from flask_jobs.driver.notes import Note
from flask_jobs.driver.stored import State
from flask_jobs.drivers.database import DatabaseDriver, metadata, open_engine
from tests.support.faults.support import count, job, open_driver

MONTH = 30 * 86_400.0

AMOUNTS = [(2_000, 1_000), pytest.param((300_000, 100_000), marks=[pytest.mark.volume, pytest.mark.timeout(600)])]


def fill(driver, file, delayed, failed):
    for _ in range(delayed // 1_000):
        driver.push([job(due=After(MONTH)) for _ in range(1_000)])
    connection = sqlite3.connect(file)
    connection.execute(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) INSERT INTO flask_jobs_failed "
        "(failed_at, hook, error_type, error_message, error_traceback, error_causes, id, name, queue, pushed_at, body) "
        "SELECT 1.0, 'ran', 'E', 'm', '', '[]', 'old-' || i, 'shop.send-invoice', 'default', 1.0, '{}' FROM n",
        (failed,),
    )
    connection.commit()
    connection.close()


def count_steps_of_a_pop(file):
    """Return the median number of instructions that SQLite's virtual machine executes for one pop."""
    engine, steps, counts = open_engine(f"sqlite:///{file}"), [], []
    sa.event.listen(engine, "connect", lambda raw, _: raw.set_progress_handler(lambda: steps.append(1), 1))
    driver = DatabaseDriver(engine)
    driver.push([job() for _ in range(20)])
    for _ in range(20):
        steps.clear()
        (reservation,) = driver.pop(["default"], new_id(), Room()).reservations
        counts.append(len(steps))
        driver.settle([Ack(reservation)])
    driver.close()
    return statistics.median(counts)


@pytest.mark.parametrize("amounts", AMOUNTS)
def test_many_delayed_and_failed_jobs_do_not_slow_down_pops(tmp_path, amounts):
    full = open_driver(tmp_path / "full.db")
    fill(full, tmp_path / "full.db", *amounts)

    baseline, with_backlog = count_steps_of_a_pop(tmp_path / "empty.db"), count_steps_of_a_pop(tmp_path / "full.db")

    assert 0 < with_backlog < 2 * baseline
    assert full.size("default").delayed == amounts[0]
    full.close()


@pytest.mark.parametrize("analyzed", [False, True])
def test_routine_worker_statements_neither_scan_nor_sort_a_table(tmp_path, analyzed):
    file = tmp_path / "jobs.db"
    prepared = open_driver(file)
    fill(prepared, file, 2_000, 1_000)
    prepared.push([job() for _ in range(60)])
    if analyzed:
        with prepared.engine.connect() as connection:
            connection.exec_driver_sql("ANALYZE")
    prepared.close()
    engine, statements = open_engine(f"sqlite:///{file}"), []
    sa.event.listen(engine, "connect", lambda raw, _: raw.set_trace_callback(statements.append))
    driver = DatabaseDriver(engine, retry_after=0.001)

    driver.push([job(), job(front=True)])
    for limit in (1, 50, 50):
        popped = driver.pop(["high", "default"], "a-token", Room(limit, 1.0, {"shop.send-invoice": 0.001}))
    driver.renew(popped.reservations)
    driver.settle([Ack(reservation) for reservation in popped.reservations])
    driver.held("a-token")
    driver.recover("a-token")
    driver.pop(["high"], "a-token", Room())
    driver.size("default")
    for state in State:
        driver.jobs_in_order(state=state, limit=5)
        for backwards in (False, True):
            driver.jobs_in_order(queue="default", state=state, limit=5, backwards=backwards)
    engine.dispose()

    plans = plans_of(file, [text for text in statements if re.match("SELECT|INSERT|UPDATE|DELETE", text)])
    assert len(plans) > 20
    assert {step for step in plans if re.search(r"SCAN flask_jobs", step)} == set()
    # Only the jobs of a single pop are ever sorted, by `held()` and `recover()`.
    sorted_ = {text for (text, step) in plans_by_statement(file, statements) if "TEMP B-TREE" in step}
    assert all("token = 'a-token'" in text for text in sorted_)


def plans_of(file, statements):
    return [step for _, step in plans_by_statement(file, statements)]


def plans_by_statement(file, statements):
    connection = sqlite3.connect(file)
    found = [
        (text, step)
        for text in dict.fromkeys(statements)
        if re.match("SELECT|INSERT|UPDATE|DELETE", text)
        for (_, _, _, step) in connection.execute(f"EXPLAIN QUERY PLAN {text}")
    ]
    connection.close()
    return found


def test_expired_ids_of_finished_jobs_are_pruned_incrementally(tmp_path):
    driver = open_driver(tmp_path / "jobs.db", remember_ids=0.01, retry_after=0.01)
    ended = metadata.tables["flask_jobs_ended"].name
    max_rows = 0
    for _ in range(30):
        driver.push([job() for _ in range(100)])
        room = Room(100, 10.0, {"shop.send-invoice": 0.001})
        driver.settle([Ack(reservation) for reservation in driver.pop(["default"], new_id(), room).reservations])
        max_rows = max(max_rows, count(driver, ended))

    assert max_rows < 1_000
    driver.close()


def test_expired_notes_are_pruned_incrementally(tmp_path):
    driver = open_driver(tmp_path / "jobs.db")
    max_rows = 0
    for number in range(30):
        driver.write_notes([Note("minutes", f"{number}-{index}", "{}", seconds=0.0) for index in range(60)])
        max_rows = max(max_rows, count(driver, metadata.tables["flask_jobs_notes"].name))

    assert max_rows < 300
    driver.close()


def test_failed_jobs_are_flushed_in_chunks(tmp_path):
    driver = open_driver(tmp_path / "jobs.db")
    fill(driver, tmp_path / "jobs.db", 0, 2_500)

    assert [driver.flush(older_than=60.0) for _ in range(4)] == [1_000, 1_000, 500, 0]
    driver.close()
