"""A server that is down, unresponsive or suspended causes an error within the timeout, never a hang."""

import signal
import socket
import time

import pytest
import redis

from flask_jobs.driver.envelope import After, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.redis import topology
from flask_jobs.errors import ConnectionLost, Stored, StoreRefused
from flask_jobs.testing.contract.batches import batch
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.support import envelope, pop_one, push
from tests.support.servers import free_port, redis_server

HANG = 20.0
"""Seconds after which a call counts as hung. Far above the timeouts under test, and below `long_timeouts`."""


def time_failure(call):
    start = time.monotonic()
    with pytest.raises(ConnectionLost) as lost:
        call()
    return time.monotonic() - start, lost.value


@pytest.fixture
def short_timeouts(monkeypatch):
    monkeypatch.setattr(topology, "CONNECT_TIMEOUT", 1.0)
    monkeypatch.setattr(topology, "COMMAND_TIMEOUT", 1.0)


@pytest.fixture
def long_timeouts(monkeypatch):
    monkeypatch.setattr(topology, "CONNECT_TIMEOUT", 2 * HANG)
    monkeypatch.setattr(topology, "COMMAND_TIMEOUT", 2 * HANG)


def test_the_default_timeouts_are_a_few_seconds():
    assert topology.CONNECT_TIMEOUT + topology.COMMAND_TIMEOUT < 10


def test_a_refused_connection_raises_immediately_and_stores_nothing(open_driver, long_timeouts):
    driver = open_driver(f"redis://127.0.0.1:{free_port()}/0")

    elapsed, error = time_failure(lambda: driver.push([Push(envelope())]))

    assert elapsed < HANG
    assert error.stored is Stored.NO
    assert "Nothing was sent" in str(error)


def test_a_server_that_accepts_but_never_replies_times_out(open_driver, short_timeouts):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        driver = open_driver(f"redis://127.0.0.1:{silent.getsockname()[1]}/0")

        elapsed, error = time_failure(lambda: driver.push([Push(envelope())]))

    assert elapsed < HANG
    assert error.stored is Stored.NO


def test_connecting_to_a_server_with_a_full_backlog_times_out(open_driver, short_timeouts):
    with socket.socket() as full:
        full.bind(("127.0.0.1", 0))
        full.listen(0)
        fillers = [socket.socket() for _ in range(3)]
        for filler in fillers:
            filler.setblocking(False)
            filler.connect_ex(full.getsockname())
        driver = open_driver(f"redis://127.0.0.1:{full.getsockname()[1]}/0")

        elapsed, error = time_failure(lambda: driver.push([Push(envelope())]))
        for filler in fillers:
            filler.close()

    assert elapsed < HANG
    assert error.stored is Stored.NO


def test_a_timeout_in_the_url_overrides_the_default(open_driver, own_server, long_timeouts):
    driver = open_driver(f"{own_server.url}?socket_timeout=1")
    driver.prepare()
    own_server.signal(signal.SIGSTOP)

    elapsed, _ = time_failure(lambda: driver.push([Push(envelope())]))

    own_server.signal(signal.SIGCONT)
    assert elapsed < HANG


def test_calls_to_a_suspended_server_time_out_and_succeed_after_it_resumes(own_server, open_driver, short_timeouts):
    driver = open_driver(own_server.url)
    ids = push(driver)
    own_server.signal(signal.SIGSTOP)

    elapsed, error = time_failure(lambda: driver.push([Push(envelope())]))
    again, _ = time_failure(lambda: driver.pop(["default"], "token", Room()))
    own_server.signal(signal.SIGCONT)

    assert max(elapsed, again) < HANG
    assert error.stored is Stored.UNKNOWN
    driver.recover("token")
    assert pop_one(driver).envelope.id == ids[0]


def test_every_operation_raises_connection_lost(open_driver):
    driver = open_driver(f"redis://127.0.0.1:{free_port()}/0")
    calls = [
        lambda: driver.push([Push(envelope(), due=After(5.0))]),
        lambda: driver.pop(["default"], "token", Room()),
        lambda: driver.exchange([], ["default"], "token", Room()),
        lambda: driver.recover("token"),
        lambda: driver.held("token"),
        lambda: driver.wait(["default"], timeout=5.0, stopping=lambda: False),
        lambda: driver.size("default"),
        lambda: driver.prepare(),
        lambda: driver.queues(),
        lambda: driver.jobs("default"),
        lambda: driver.find("id"),
        lambda: driver.cancel("id"),
        lambda: driver.clear("default"),
        lambda: driver.pause("default"),
        lambda: driver.resume("default"),
        lambda: driver.paused(),
        lambda: driver.failed(),
        lambda: driver.find_failed("id"),
        lambda: driver.count_failed(),
        lambda: driver.newest_failed(),
        lambda: driver.retry("id", "new"),
        lambda: driver.retry_many(lambda: "new", upto=5),
        lambda: driver.forget("id"),
        lambda: driver.flush(),
        lambda: driver.holder("digest"),
        lambda: driver.push_chain(chain()),
        lambda: driver.chain("id"),
        lambda: driver.push_batch(batch()),
        lambda: driver.add_to_batch("id", []),
        lambda: driver.batch("id"),
        lambda: driver.batches(),
        lambda: driver.cancel_batch("id"),
        lambda: driver.prune_batches(older_than=0.0),
    ]

    for call in calls:
        with pytest.raises(ConnectionLost):
            call()


class PoolBeforeVersion7(redis.BlockingConnectionPool):
    """Like the pool of redis-py before version 7, which can only close all its connections at once."""

    def disconnect(self):
        super().disconnect()


@pytest.mark.parametrize("kind", [redis.ConnectionPool, redis.BlockingConnectionPool, PoolBeforeVersion7])
def test_a_client_passed_by_the_app_may_use_any_pool_class(open_driver, kind):
    driver = open_driver(redis.Redis(connection_pool=kind(host="127.0.0.1", port=free_port())))

    _, error = time_failure(lambda: driver.push([Push(envelope())]))

    assert error.stored is Stored.NO


def test_authentication_errors_do_not_reveal_the_password(tmp_path, open_driver):
    with redis_server(tmp_path, "--save", "") as server:
        server.client().config_set("requirepass", "right")
        driver = open_driver(server.url.replace("redis://", "redis://:wrong-secret@"))

        with pytest.raises(StoreRefused) as caught:
            driver.size("default")

        good = open_driver(server.url.replace("redis://", "redis://:right@"))
        assert good.size("default") == Sizes()
    assert "wrong-secret" not in str(caught.value)
