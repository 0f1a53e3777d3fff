"""Idle workers wake immediately and only when needed, and no wake-up is lost to a worker of another queue."""

import os
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time

import pytest

from flask_jobs.driver.envelope import After
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.redis import driver as redis_driver
from flask_jobs.testing.contract.support import envelope, pop, pop_one, push, room_for
from tests.support.processes import wait_until

NEVER = 600.0
"""A timeout longer than any test, so a wait that returns has not timed out."""


@pytest.fixture
def redis_url(own_server):
    """Use a private server, because these tests count its clients and commands."""
    return own_server.url


class IdleWorker:
    """An idle worker that calls `wait()` once, in a thread."""

    def __init__(self, driver, *queues):
        self.stopping = threading.Event()
        self._thread = threading.Thread(target=self._wait, args=(driver, queues))
        self._thread.start()

    def _wait(self, driver, queues):
        driver.wait(list(queues), timeout=NEVER, stopping=self.stopping.is_set)

    @property
    def is_asleep(self):
        return self._thread.is_alive()

    def stop(self):
        self.stopping.set()
        self._thread.join()


@pytest.fixture
def idle(open_driver, client, prefix):
    workers = []

    def idle(*queues):
        workers.append(IdleWorker(open_driver(), *queues))
        return workers[-1]

    yield idle
    for worker in workers:
        worker.stop()


@pytest.fixture
def no_polling(monkeypatch):
    """Effectively disable polling, so that only a notification can wake a worker."""
    monkeypatch.setattr(redis_driver, "POLL_INTERVAL", NEVER)


def blocked(client):
    return sum(item["cmd"] == "blpop" and "b" in item["flags"] for item in client.client_list())


def wait_until_blocked(client, number):
    wait_until(lambda: blocked(client) >= number, what="workers that sleep")


def awake(workers):
    return [worker for worker in workers if not worker.is_asleep]


def test_one_push_wakes_one_of_several_workers(driver, idle, client, no_polling):
    workers = [idle("default") for _ in range(3)]
    wait_until_blocked(client, 3)

    push(driver)
    wait_until(lambda: awake(workers), what="a worker")
    pop_one(driver)
    time.sleep(0.6)  # time for a second worker to wake up

    assert len(awake(workers)) == 1


def test_a_bulk_push_wakes_several_workers(driver, idle, client, no_polling):
    workers = [idle("default") for _ in range(4)]
    wait_until_blocked(client, 4)

    push(driver, 4)

    wait_until(lambda: len(awake(workers)) == 4, what="four workers")


def test_a_worker_on_a_different_queue_is_not_woken(driver, idle, client):
    worker = idle("other")
    wait_until_blocked(client, 1)

    push(driver)
    time.sleep(0.6)

    assert worker.is_asleep


def test_a_wake_up_is_passed_on_if_the_woken_worker_pops_from_another_queue(driver, idle, client, no_polling):
    busy = idle("high", "low")
    wait_until_blocked(client, 1)
    worker = idle("low")
    wait_until_blocked(client, 2)
    # The longest-waiting worker is woken, and then finds work in a queue of higher priority.
    push(driver, queue="low")
    wait_until(lambda: not busy.is_asleep, what="the worker of both queues")
    push(driver, queue="high")
    was_asleep = worker.is_asleep

    pop_one(driver, "high", "low")

    assert was_asleep
    wait_until(lambda: not worker.is_asleep, what="the worker of the low queue")


def test_polling_makes_up_for_a_lost_wake_up(driver, idle, client):
    worker = idle("default")
    wait_until_blocked(client, 1)
    prefix = driver._keys.prefix
    push(driver, queue="default", due=After(0.0))
    client.delete(f"{prefix}notify:default")

    wait_until(lambda: not worker.is_asleep, what="the worker's own look")


def test_a_paused_queue_wakes_no_worker_and_a_resumed_one_does(driver, idle, client, no_polling):
    driver.pause("default")
    worker = idle("default")
    wait_until_blocked(client, 1)
    push(driver)
    time.sleep(0.6)
    was_asleep = worker.is_asleep

    driver.resume("default")

    assert was_asleep
    wait_until(lambda: not worker.is_asleep, what="the worker")


def test_a_worker_wakes_when_a_newly_pushed_delayed_job_is_due(driver, idle, client, no_polling):
    push(driver, due=After(NEVER))
    worker = idle("default")
    wait_until_blocked(client, 1)

    pushed = time.monotonic()
    push(driver, due=After(0.1))
    wait_until(lambda: not worker.is_asleep, what="the worker")

    assert time.monotonic() - pushed > 0.09
    assert pop_one(driver)


def test_a_waiting_thread_notices_a_stop_request(idle, client, no_polling):
    worker = idle("default")
    wait_until_blocked(client, 1)

    worker.stopping.set()

    wait_until(lambda: not worker.is_asleep, what="the worker")


@pytest.mark.alone  # only the latency distinguishes a wake-up by signal from polling for a stop
def test_a_signal_interrupts_a_wait_in_the_main_thread_immediately(driver, no_polling):
    signalled = []
    previous = signal.signal(signal.SIGALRM, lambda number, frame: signalled.append(time.monotonic()))
    signal.setitimer(signal.ITIMER_REAL, 0.15)

    driver.wait(["default"], timeout=20.0, stopping=lambda: bool(signalled))
    elapsed = time.monotonic() - signalled[0]
    signal.signal(signal.SIGALRM, previous)

    assert elapsed < 0.05


def test_an_unrelated_signal_does_not_end_the_wait(driver, no_polling):
    signalled, stop_checks = [], []
    previous = signal.signal(signal.SIGALRM, lambda number, frame: signalled.append(number))
    signal.setitimer(signal.ITIMER_REAL, 0.05)
    start = time.monotonic()

    driver.wait(["default"], timeout=0.3, stopping=lambda: bool(stop_checks.append(1)))
    elapsed = time.monotonic() - start
    signal.signal(signal.SIGALRM, previous)

    assert signalled
    assert elapsed >= 0.3
    assert len(stop_checks) < 10


def test_a_wait_restores_the_previous_wakeup_fd(driver):
    ours, theirs = socket.socketpair()
    theirs.setblocking(False)
    signal.set_wakeup_fd(theirs.fileno())

    driver.wait(["default"], timeout=0.05, stopping=lambda: False)
    left = signal.set_wakeup_fd(-1)

    assert left == theirs.fileno()
    ours.close()
    theirs.close()


def test_a_stopped_worker_does_not_consume_a_wake_up(own_server, open_driver, no_polling):
    # Use a private server, because no other client may be blocked on it.
    client = own_server.client()
    stopped = IdleWorker(open_driver(own_server.url), "default")
    wait_until_blocked(client, 1)
    stopped.stop()
    wait_until(lambda: not blocked(client), what="the end of its sleep on the server")
    worker = IdleWorker(open_driver(own_server.url), "default")
    wait_until_blocked(client, 1)

    push(open_driver(own_server.url))

    wait_until(lambda: not worker.is_asleep, what="the worker that is left")


def test_an_empty_pop_leaves_no_wake_up_behind(driver, client):
    push(driver, 40)
    pop(driver, room=room_for())

    assert not client.exists(f"{driver._keys.prefix}notify:default")


def test_the_notify_list_stays_short_while_no_worker_waits(driver, client):
    for _ in range(50):
        push(driver, 20)

    assert client.llen(f"{driver._keys.prefix}notify:default") <= 32


def test_a_wait_uses_one_connection_for_any_number_of_queues(driver, idle, client, no_polling):
    queues = [f"queue-{number}" for number in range(20)]
    before = client.info("clients")["connected_clients"]

    worker = idle(*queues)
    wait_until_blocked(client, 1)

    assert client.info("clients")["connected_clients"] <= before + 2
    push(driver, queue="queue-19")
    wait_until(lambda: not worker.is_asleep, what="the worker")


def test_an_idle_worker_sends_few_commands_and_rarely_wakes(driver, client):
    wake_ups = []

    driver.wait(["default"], timeout=2.0, stopping=lambda: bool(wake_ups.append(1)))

    assert client.info("commandstats")["cmdstat_blpop"]["calls"] <= 4
    assert len(wake_ups) < 50


@pytest.mark.alone  # measures latency
def test_a_push_from_another_process_is_picked_up_in_a_few_milliseconds(driver, redis_url, prefix):
    program = textwrap.dedent(
        """
        import sys, time
        from flask_jobs.drivers.redis.driver import RedisDriver
        from flask_jobs.driver.envelope import Envelope
        from flask_jobs.driver.pushes import Push
        from flask_jobs._internal.ids import new_id
        driver = RedisDriver(sys.argv[1], prefix=sys.argv[2], connection="redis")
        for _ in range(60):
            time.sleep(0.01)
            driver.push([Push(Envelope(new_id(), "a", "default", repr(time.time())))])
        """
    )
    producer = subprocess.Popen([sys.executable, "-c", program, redis_url, prefix], env=dict(os.environ))
    latencies = []
    while len(latencies) < 60:
        driver.wait(["default"], timeout=5.0, stopping=lambda: False)
        latencies += [time.time() - float(held.envelope.body) for held in pop(driver).reservations]
    producer.wait(10)

    # The target is one millisecond on an idle machine, but tests may run on a busy one.
    assert sorted(latencies)[30] < 0.01


def test_a_push_to_another_queue_is_not_blocked_by_waiting_workers(driver, idle, client, no_polling):
    workers = [idle("default") for _ in range(3)]
    wait_until_blocked(client, 3)

    driver.push([Push(envelope(queue="other"))])

    assert awake(workers) == []
