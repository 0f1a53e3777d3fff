"""Runs the state machines for unique keys, batches and lines on every driver that supports them."""

import datetime as dt
from functools import partial

import pytest
import sqlalchemy as sa
import time_machine
from hypothesis import HealthCheck, settings
from hypothesis.stateful import run_state_machine_as_test

from flask_jobs.driver import HoldsKeys, RunsBatches, RunsLines
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.drivers.redis.driver import RedisDriver
from tests.contract.lines_machine import LinesMachine
from tests.contract.machines import LEASE, BatchesMachine, KeysMachine, Stage
from tests.support.databases import MARIADB, POSTGRESQL, empty
from tests.support.servers import own_prefix, plain_client, required_redis

EXAMPLES = [20, pytest.param(400, marks=[pytest.mark.volume, pytest.mark.timeout(1800)])]


@pytest.fixture
def advance():
    with time_machine.travel(dt.datetime.now(dt.UTC), tick=False) as traveller:
        yield traveller.shift


@pytest.fixture
def in_memory(advance):
    return lambda: Stage(MemoryDriver(retry_after=LEASE), advance)


@pytest.fixture
def on_sqlite(advance, tmp_path):
    url = f"sqlite:///{tmp_path / 'jobs.db'}"
    yield from on_a_database(url, advance)


@pytest.fixture
def on_postgresql(advance, databases):
    yield from on_a_database(databases.url(POSTGRESQL), advance)


@pytest.fixture
def on_mariadb(advance, databases):
    yield from on_a_database(databases.url(MARIADB), advance)


def on_a_database(url, advance):
    app_engine = sa.create_engine(url)

    def roll_back(driver, pushes):
        with app_engine.connect() as connection:
            driver.push_within(connection, pushes)
            connection.rollback()

    def count_heads():
        with app_engine.connect() as connection:
            return connection.scalar(sa.text("SELECT COUNT(*) FROM flask_jobs_partitions"))

    def stage():
        # A driver remembers whether ready or delayed jobs are next, so reusing it would change a replay.
        driver = DatabaseDriver(open_engine(url), retry_after=LEASE, clock="local", app_engine=app_engine)
        empty(app_engine)
        return Stage(driver, advance, partial(roll_back, driver), driver.close, count_heads)

    yield stage
    app_engine.dispose()


@pytest.fixture
def on_redis(advance):
    url = required_redis()
    client = plain_client(url)

    def stage():
        prefix = own_prefix(url)
        name = prefix.__enter__()
        driver = RedisDriver(
            url, prefix=name, connection="redis", retry_after=LEASE, remember_ids=3_600.0, clock="local"
        )

        def close():
            driver.close()
            prefix.__exit__(None, None, None)

        return Stage(driver, advance, close=close, count_heads=lambda: client.hlen(f"{{{name}:redis}}:partitions"))

    yield stage
    client.close()


on_each = pytest.mark.parametrize(
    "where",
    [
        "in_memory",
        pytest.param("on_sqlite", marks=pytest.mark.ci),
        pytest.param("on_postgresql", marks=pytest.mark.release),
        pytest.param("on_mariadb", marks=pytest.mark.release),
        pytest.param("on_redis", marks=pytest.mark.ci),
    ],
)


def run(machine, stage, capability, examples):
    first = stage()
    is_supported = isinstance(first.driver, capability)
    first.close()
    if not is_supported:
        pytest.skip(f"{type(first.driver).__name__} is no {capability.__name__}")
    run_state_machine_as_test(
        lambda: machine(stage()),
        settings=settings(
            max_examples=examples,
            stateful_step_count=30,
            deadline=None,
            suppress_health_check=list(HealthCheck),
        ),
    )


@pytest.mark.parametrize("examples", EXAMPLES)
@on_each
def test_a_unique_key_has_at_most_one_holder_and_the_holder_exists(request, where, examples):
    run(KeysMachine, request.getfixturevalue(where), HoldsKeys, examples)


@pytest.mark.parametrize("examples", EXAMPLES)
@on_each
def test_batch_counters_add_up_and_callbacks_are_stored_once(request, where, examples):
    run(BatchesMachine, request.getfixturevalue(where), RunsBatches, examples)


@pytest.mark.parametrize("examples", EXAMPLES)
@on_each
def test_each_line_enqueues_its_oldest_jobs_up_to_its_limit(request, monkeypatch, where, examples):
    for store in ("database", "redis"):  # the periodic scan would repair a line that a settlement failed to advance
        monkeypatch.setattr(f"flask_jobs.drivers.{store}.driver.PARTITION_SCAN_INTERVAL", float("inf"))

    run(LinesMachine, request.getfixturevalue(where), RunsLines, examples)
