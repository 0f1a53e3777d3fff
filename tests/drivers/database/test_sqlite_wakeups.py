"""An idle worker on a SQLite file wakes promptly and uses almost no CPU."""

import statistics
import threading
import time

import pytest

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Envelope, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.database import DatabaseDriver, open_engine


@pytest.fixture(params=[True, False], ids=["wal", "default-journal"])
def drivers(request, tmp_path):
    drivers = [DatabaseDriver(open_engine(f"sqlite:///{tmp_path / 'jobs.db'}"), wal=request.param) for _ in range(2)]
    for driver in drivers:
        driver.prepare()
    yield drivers
    for driver in drivers:
        driver.close()


def wait_and_pop(driver):
    """Wait for a job, pop it, and return the time at which the worker woke up."""
    while not driver.size("default").ready:
        driver.wait(["default"], timeout=60.0, stopping=lambda: False)
    woken = clock.monotonic()
    popped = driver.pop(["default"], new_id(), Room()).reservations
    driver.settle([Ack(reservation) for reservation in popped])
    return woken


def wake_latency(pusher, worker):
    """Return the seconds between a push completing and an idle worker waking up."""
    found = []
    waiting = threading.Thread(target=lambda: found.append(wait_and_pop(worker)))
    waiting.start()
    time.sleep(0.06)
    pusher.push([Push(Envelope(new_id(), "shop.send-invoice", "default", "{}"))])
    pushed = clock.monotonic()
    waiting.join()
    return found[0] - pushed


@pytest.mark.alone  # measures latency
def test_idle_worker_wakes_within_ten_milliseconds_of_a_push(drivers):
    pusher, worker = drivers

    assert statistics.median(wake_latency(pusher, worker) for _ in range(15)) < 0.010


@pytest.mark.alone  # measures the CPU time of the whole process
def test_idle_worker_uses_less_than_one_percent_cpu(drivers):
    worker = drivers[0]
    worker.wait(["default"], timeout=0.1, stopping=lambda: False)
    before, start = time.process_time(), clock.monotonic()

    worker.wait(["default"], timeout=2.0, stopping=lambda: False)

    assert (time.process_time() - before) / (clock.monotonic() - start) < 0.01


def test_push_is_detected_without_file_notifications(drivers, monkeypatch):
    def unavailable(*_):
        raise OSError("inotify is not to be had")

    monkeypatch.setattr("flask_jobs.drivers.database.servers.sqlite.FileEvents", unavailable)
    pusher, worker = drivers

    assert wake_latency(pusher, worker) < 30  # well before the wait times out
