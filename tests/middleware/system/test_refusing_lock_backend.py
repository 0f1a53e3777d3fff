"""A lock backend that refuses writes for a while costs no attempt, and keeps no lock longer than necessary."""

import sqlite3
from contextlib import ExitStack, closing, contextmanager

import pytest

from flask_jobs import (
    ConcurrencyLimit,
    FailOnException,
    Limit,
    RateLimited,
    Skip,
    StoreRefused,
    WithoutOverlapping,
    current_job,
)
from tests.support.apps import Order, copy_template_database, note
from tests.support.databases import POSTGRESQL, own_database, required_server, run_statements
from tests.support.processes import free_port, wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import redis_server
from tests.support.stores import command, drain


class RedisBackend:
    def __init__(self, server, begin, end):
        self.settings = {"driver": "redis", "url": server.url}
        self._server = server
        self._begin = begin
        self._end = end

    @contextmanager
    def refusing(self):
        with self._server.client() as client:
            client.execute_command(*self._begin.format(port=free_port()).split())
            yield
            client.execute_command(*self._end.split())


class PostgresqlBackend:
    def __init__(self, server, url):
        self.settings = {"driver": "database", "url": url.render_as_string(hide_password=False)}
        self._server = server
        self._name = url.database

    @contextmanager
    def refusing(self):
        self._set_read_only("on")
        yield
        self._set_read_only("off")

    def _set_read_only(self, value):
        sessions = f"pg_stat_activity WHERE datname = '{self._name}' AND backend_type = 'client backend'"
        run_statements(
            self._server,
            f"ALTER DATABASE {self._name} SET default_transaction_read_only = {value}",
            f"SELECT pg_terminate_backend(pid, 60000) FROM {sessions}",
        )


class SqliteBackend:
    def __init__(self, url):
        self.settings = {"driver": "database", "url": url}
        self._file = url.removeprefix("sqlite:///")

    @contextmanager
    def refusing(self):
        with closing(sqlite3.connect(self._file, timeout=60)) as connection:
            connection.execute("BEGIN IMMEDIATE")
            yield


# Each refusal takes SQLite's busy timeout of five seconds.
LOCKED_FILE = pytest.param("locked file", marks=pytest.mark.release)

REDIS_FAULTS = {
    "replica": ("REPLICAOF 127.0.0.1 {port}", "REPLICAOF NO ONE"),
    "too few replicas": ("CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0"),
    "out of memory": ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"),
    "no permission": ("ACL SETUSER default -evalsha -eval", "ACL SETUSER default +@all"),
}


@pytest.fixture
def backend(request, tmp_path):
    if request.param == "locked file":
        yield SqliteBackend(copy_template_database(tmp_path))
    elif request.param == "read-only database":
        server = required_server(POSTGRESQL)
        with own_database(server, f"flask_jobs_locks_{free_port()}") as url:
            yield PostgresqlBackend(server, url)
    else:
        with redis_server(tmp_path, "--save", "") as server:
            yield RedisBackend(server, *REDIS_FAULTS[request.param])


@pytest.fixture
def open_with(open_store):
    def open_(settings):
        shop = open_store(separate={}, JOBS_CONNECTIONS={"locks": settings}, JOBS_STORE="locks")
        command(shop, "init-db", "--connection", "locks")
        shop.jobs.limiter("api")(lambda job: Limit.per_minute(100))
        return shop

    return open_


def refused_by(*backends):
    return pytest.mark.parametrize("backend", backends, indirect=True)


def is_free(shop):
    return not shop.driver("locks").store.holds()


def register_charge(shop, layer):
    return shop.jobs.task("charge", max_attempts=1, middleware=[layer])(lambda: note(f"attempt {current_job.attempt}"))


@refused_by("replica", "too few replicas", "out of memory", "read-only database", LOCKED_FILE)
@pytest.mark.parametrize("layer", [WithoutOverlapping(), RateLimited("api")], ids=["lock", "limit"])
def test_a_refusal_costs_an_unstarted_job_no_attempt(backend, open_with, travel, layer):
    shop = open_with(backend.settings)
    shop.jobs.dispatch(register_charge(shop, layer)())

    with backend.refusing():
        for _ in range(3):
            drain(shop.jobs)
            travel(10)
    for _ in range(3):
        travel(30)
        drain(shop.jobs)

    assert shop.noted == ["attempt 1"]


@refused_by("too few replicas")
def test_outer_middleware_can_handle_a_refusal(backend, open_with):
    shop = open_with(backend.settings)
    layers = [FailOnException(StoreRefused), WithoutOverlapping()]
    shop.jobs.dispatch(shop.jobs.task("charge", middleware=layers)(lambda: None)())

    with backend.refusing():
        shop.jobs.work_one().assert_failed_with(StoreRefused)


@pytest.mark.release
def test_a_job_that_holds_sqlites_write_lock_itself_does_not_wait_for_it(shop, jobs):
    def write(job):
        shop.session.add(Order())
        shop.session.flush()

    jobs.dispatch(jobs.task("charge", max_attempts=1, middleware=[Skip.when(write), WithoutOverlapping()])(lambda: 1)())

    jobs.work_one().assert_failed_with(StoreRefused, match="commit it first")


@refused_by("no permission")
def test_a_missing_permission_is_no_outage(backend, open_with):
    shop = open_with(backend.settings)
    shop.jobs.dispatch(register_charge(shop, WithoutOverlapping())())

    with backend.refusing():
        shop.jobs.work_one().assert_failed_with(StoreRefused, match="permission")


@refused_by("replica", "too few replicas", "read-only database", LOCKED_FILE)
@pytest.mark.parametrize("layer", [WithoutOverlapping(), ConcurrencyLimit("api", 2)], ids=["pair", "slot"])
def test_a_lock_whose_release_was_refused_is_released_once_the_backend_is_back(backend, open_with, layer):
    shop = open_with(backend.settings)

    with ExitStack() as stack:
        task = shop.jobs.task("charge", middleware=[layer])(lambda: stack.enter_context(backend.refusing()))
        shop.jobs.dispatch(task())
        shop.jobs.work_one().assert_done()

    wait_until(lambda: is_free(shop))  # the lock would expire after 90 seconds


def test_a_lock_whose_reply_was_lost_is_released(open_with, tmp_path, travel):
    with redis_server(tmp_path, "--save", "") as server, proxy_to(server.port) as proxy:
        shop = open_with({"driver": "redis", "url": proxy.url})
        charge = register_charge(shop, WithoutOverlapping())
        shop.jobs.dispatch(charge())
        shop.jobs.work_one().assert_done()
        shop.jobs.dispatch(charge())

        proxy.drop_reply(0)
        shop.jobs.work_one().assert_released()

        wait_until(lambda: is_free(shop))


def test_a_job_that_times_out_while_it_takes_a_lock_keeps_its_attempt_and_frees_the_lock(open_with, tmp_path):
    with redis_server(tmp_path, "--save", "") as server, proxy_to(server.port) as proxy:
        shop = open_with({"driver": "redis", "url": f"{proxy.url}?socket_timeout=60"})
        charge = register_charge(shop, WithoutOverlapping())
        shop.jobs.dispatch(charge())
        shop.jobs.work_one().assert_done()
        shop.jobs.dispatch(charge(), timeout=2)

        proxy.halt_at(0, execute=True, matching=b"EVAL")  # as if the server were waiting for a replica
        result = shop.jobs.work_one()
        proxy.thaw()

        assert result.settlement.counters.attempts == 0
        wait_until(lambda: is_free(shop))
