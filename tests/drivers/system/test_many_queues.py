"""With many queues, drivers skip the empty ones. Priorities, pauses, delays and leases still apply."""

import datetime as dt
from contextlib import closing

import pytest
import time_machine

from benchmarks.dashboard import count_queries
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Room
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.testing.contract.partitions import ids_of, partitioned, run_all
from flask_jobs.testing.contract.support import pop, pop_one
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.faults.support import job
from tests.support.servers import own_prefix, plain_client, redis_server, required_redis

QUEUES = [f"tenant-{number}" for number in range(100, 0, -1)]


@pytest.fixture
def advance():
    with time_machine.travel(dt.datetime.now(dt.UTC), tick=False) as traveller:
        yield traveller.shift


@pytest.fixture(params=["sqlite", "postgresql", "mariadb", "redis"])
def driver(request, databases, advance, tmp_path):
    options = {"retry_after": 60.0, "clock": "local"}
    if request.param != "redis":
        server = {"postgresql": POSTGRESQL, "mariadb": MARIADB}.get(request.param)
        url = databases(server, open_engine).url if server else f"sqlite:///{tmp_path}/jobs.db"
        with closing(DatabaseDriver(open_engine(url), **options)) as driver:
            yield driver
        return
    url = required_redis()
    with own_prefix(url) as prefix, closing(RedisDriver(url, prefix=prefix, connection="redis", **options)) as driver:
        yield driver


@pytest.mark.parametrize("step", [2, 33])
@pytest.mark.parametrize("options", [{}, {"front": True}, {"due": After(1.0)}], ids=["ready", "front", "delayed"])
def test_queues_keep_their_priority(driver, advance, step, options):
    jobs = [job(queue, **options) for queue in QUEUES[::step]]
    driver.push([job("other"), *reversed(jobs)])
    advance(2)

    assert run_all(driver, *QUEUES) == ids_of(jobs)


def test_ready_jobs_and_due_delayed_jobs_are_interleaved(driver, advance):
    driver.push([job(QUEUES[70], body=f"{delay}", due=After(delay)) for delay in (0, 0, 1, 1)])
    advance(2)

    assert [pop_one(driver, *QUEUES).envelope.body for _ in range(4)] == ["0", "1", "0", "1"]


def test_an_expired_lease_is_reclaimed_while_a_higher_priority_queue_is_busy(driver, advance):
    driver.push([lost := job(QUEUES[-1])])
    pop_one(driver, *QUEUES)
    driver.push([job(QUEUES[0])])
    advance(61)

    assert ids_of(pop(driver, *QUEUES).reclaimed) == ids_of([lost])


def test_an_empty_pop_reports_when_the_next_pause_or_delay_ends(driver):
    driver.push([job(QUEUES[40]), job(QUEUES[90], due=After(30.0))])
    driver.pause(QUEUES[40])
    delayed = driver.exchange([], QUEUES, new_id(), Room()).popped
    driver.pause(QUEUES[60], seconds=10.0)
    paused = pop(driver, *QUEUES)

    assert [one.next_due - one.now for one in (delayed, paused)] == pytest.approx([30, 10])


def test_an_exchange_pops_the_next_job_of_the_partition(driver):
    driver.push(jobs := [partitioned(queue=QUEUES[50]) for _ in range(2)])

    result = driver.exchange([Ack(pop_one(driver, *QUEUES))], QUEUES, new_id(), Room())

    assert ids_of(result.popped.reservations) == ids_of(jobs[1:])


def test_empty_queues_require_no_extra_statements(driver):
    driver.push([job("999")])

    with count_queries() as usage:
        pop_one(driver, *map(str, range(1_000)))

    assert usage.statements < 30


def test_a_pop_from_many_queues_runs_fewer_redis_commands_than_there_are_queues(tmp_path):
    with (
        redis_server(tmp_path) as server,
        closing(plain_client(server.url)) as client,
        closing(RedisDriver(server.url, prefix="test", connection="redis")) as driver,
    ):
        driver.push([job("999")])
        pop_one(driver, *map(str, range(1_000)))

        assert client.info("stats")["total_commands_processed"] < 600
