"""The app, workers and lease renewals all write to one SQLite file without "database is locked" errors."""

import re
import sqlite3
import threading

import pytest
import sqlalchemy as sa

from flask_jobs import clock
from flask_jobs.driver.envelope import Room
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from tests.support.faults.support import job, open_driver, read_result, start


class WebThread:
    """A part of the app that writes a row every few milliseconds."""

    def __init__(self, file):
        self.latencies = []
        self.errors = []
        self._file = file
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def stop(self):
        self._stopped.set()
        self._thread.join()

    def _write(self):
        connection = sqlite3.connect(self._file, timeout=5.0)
        while not self._stopped.wait(0.01):
            before = clock.monotonic()
            try:
                connection.execute("INSERT INTO invoices (job) VALUES ('web')")
                connection.commit()
            except sqlite3.Error as error:
                self.errors.append(error)
            self.latencies.append(clock.monotonic() - before)
        connection.close()


@pytest.fixture
def file(tmp_path):
    file = tmp_path / "app.db"
    connection = sqlite3.connect(file)
    connection.execute("CREATE TABLE invoices (id INTEGER PRIMARY KEY, job TEXT)")
    connection.close()
    return file


# SQLite's lock is not fair, so on a busy machine a write can starve. One write in fifty may be slow in the normal run,
# and none in the volume run, which needs an idle machine.
@pytest.mark.parametrize(("amount", "slow"), [(300, 0.02), pytest.param(2_000, 0.0, marks=pytest.mark.volume)])
@pytest.mark.alone  # measures the latency of writes
def test_workers_heartbeats_and_web_requests_can_share_one_database_file(file, amount, slow):
    driver = open_driver(file)
    ids = [pushed.id for pushed in driver.push([job() for _ in range(amount)])]
    web = WebThread(file)
    try:
        results = [read_result(worker) for worker in [start("busy_worker.py", file) for _ in range(4)]]
    finally:
        web.stop()

    assert [result["errors"] for result in results] == [[]] * 4
    assert sorted(job_id for result in results for job_id in result["done"]) == sorted(ids)
    assert web.errors == []
    assert sum(seconds >= 1.0 for seconds in web.latencies) <= slow * len(web.latencies)
    driver.close()


@pytest.mark.alone  # the writers must get the lock within SQLite's busy timeout
def test_a_long_transaction_delays_other_writers_without_errors(file):
    driver = open_driver(file)
    driver.push([job(body="hold"), *(job() for _ in range(50))])

    results = [read_result(worker) for worker in [start("busy_worker.py", file) for _ in range(3)]]

    assert [result["errors"] for result in results] == [[]] * 3
    assert sum(len(result["done"]) for result in results) == 51
    driver.close()


def test_an_idle_queue_is_polled_without_the_write_lock(file):
    engine, statements = open_engine(f"sqlite:///{file}"), []
    sa.event.listen(engine, "connect", lambda raw, _: raw.set_trace_callback(statements.append))
    driver = DatabaseDriver(engine)
    driver.prepare()
    statements.clear()
    writer = sqlite3.connect(file, isolation_level=None)
    writer.execute("BEGIN IMMEDIATE")

    popped = driver.pop(["default"], "token", Room())

    assert popped.reservations == ()
    assert statements
    assert [text for text in statements if re.match("BEGIN IMMEDIATE|INSERT|UPDATE|DELETE", text)] == []
    writer.close()
    driver.close()
