"""During a deploy, workers of a release without partitions keep running alongside new ones."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Reservation, Room
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.drivers.database import driver as module
from flask_jobs.drivers.redis import driver as redis_module
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.drivers.redis.scripts import Scripts
from flask_jobs.testing.contract.partitions import ids_of, partitioned, run_all
from flask_jobs.testing.contract.support import pop, pop_one
from tests.stored.test_stored_jobs import EXAMPLES
from tests.support.databases import Databases, create_app_engine
from tests.support.servers import own_prefix, required_redis

SERVERS = {"sqlite": None, "postgresql": "JOBS_TEST_POSTGRESQL", "mariadb": "JOBS_TEST_MARIADB"}

# The SQL with which release 0.1 acknowledges a job with ties, without the time expressions.
ACKNOWLEDGE = """
INSERT INTO flask_jobs_ended (id, settlement, at, until)
SELECT flask_jobs.id, :settlement, flask_jobs.pushed_at, flask_jobs.pushed_at + 3600.0 FROM flask_jobs
WHERE flask_jobs.seq IN (:seq) AND flask_jobs.token = :holder AND flask_jobs.state + 0 = 2;
DELETE FROM flask_jobs WHERE flask_jobs.seq IN (:seq) AND flask_jobs.token = :holder AND flask_jobs.state + 0 = 2
"""


@pytest.fixture(params=SERVERS)
def engines(request: pytest.FixtureRequest, databases: Databases, tmp_path: Path) -> tuple[sa.Engine, sa.Engine]:
    """The app's engine and the driver's."""
    server = SERVERS[request.param]
    if server is None:
        url = sa.make_url(f"sqlite:///{tmp_path / 'jobs.db'}")
        return create_app_engine(url), open_engine(url)
    return databases(server, create_app_engine), databases(server, open_engine)


@pytest.fixture
def driver(engines: tuple[sa.Engine, sa.Engine], monkeypatch: pytest.MonkeyPatch) -> Iterator[DatabaseDriver]:
    monkeypatch.setattr(module, "PARTITION_SCAN_INTERVAL", 0.0)
    monkeypatch.setattr(module, "PAUSE_FACTOR", 0)
    driver = DatabaseDriver(engines[1], app_engine=engines[0], owns_engine=False)
    driver.prepare()
    yield driver
    driver.close()


def acknowledge_as_old_worker(engine: sa.Engine, reservation: Reservation) -> None:
    seq, _, holder = reservation.receipt.partition(":")
    params = {"seq": int(seq), "holder": holder, "settlement": f"ack {reservation.receipt}"}
    with engine.begin() as connection:
        for statement in ACKNOWLEDGE.split(";"):
            connection.execute(sa.text(statement), params)


def test_a_partition_advances_after_an_old_worker_acks_its_first_job(
    driver: DatabaseDriver, engines: tuple[sa.Engine, sa.Engine]
) -> None:
    jobs = [partitioned() for _ in range(4)]
    driver.push(jobs)

    ran = []
    for _ in jobs[:3]:
        reservation = pop_one(driver)
        ran.append(reservation.envelope.id)
        acknowledge_as_old_worker(engines[0], reservation)

    assert [*ran, *run_all(driver)] == ids_of(jobs)


def test_a_partition_emptied_by_an_old_worker_is_deleted(
    driver: DatabaseDriver, engines: tuple[sa.Engine, sa.Engine]
) -> None:
    driver.push([partitioned(7)])
    acknowledge_as_old_worker(engines[0], pop_one(driver))
    pop(driver)

    with engines[0].connect() as connection:
        assert connection.execute(sa.text("SELECT * FROM flask_jobs_partitions")).all() == []


def test_partitioned_jobs_run_if_the_producer_dies_right_after_its_commit(
    driver: DatabaseDriver, engines: tuple[sa.Engine, sa.Engine]
) -> None:
    jobs = [partitioned(customer) for customer in (7, 7, 8)]
    with engines[0].begin() as connection:
        driver.push_within(connection, jobs)

    assert sorted(run_all(driver)) == sorted(ids_of(jobs))


@pytest.fixture
def redis_drivers(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[RedisDriver, RedisDriver]]:
    """A current driver, and one that runs the scripts of release 0.1 on the same store."""
    monkeypatch.setattr(redis_module, "PARTITION_SCAN_INTERVAL", 0.0)
    url = required_redis()
    with own_prefix(url) as prefix:
        new, old = (RedisDriver(url, prefix=prefix, connection="redis") for _ in range(2))
        old._scripts = OldScripts(old._server, old._keys.prefix)
        yield new, old
        new.close()
        old.close()


class OldScripts(Scripts):
    """Runs the stored scripts of the earlier release."""

    def __init__(self, server: Any, key_prefix: str) -> None:
        super().__init__(server, key_prefix, remember_ids=3_600.0, retry_after=90.0, clock="store")

    def run(self, name: str, *arguments: Any) -> Any:
        if name == "advance_partitions":
            return b"0"
        if name == "settle":  # the earlier script takes no line limit or history for its one group of acks
            arguments = (*arguments[:4], *arguments[7:])
        text = (EXAMPLES[0] / f"{name}.lua").read_text(encoding="utf-8")
        return self._server.run("EVAL", text, 1, self._key_prefix, "", "3600.0", "90.0", *arguments)


def test_an_old_redis_worker_skips_waiting_jobs_and_the_partition_still_advances(
    redis_drivers: tuple[RedisDriver, RedisDriver],
) -> None:
    new, old = redis_drivers
    jobs = [partitioned() for _ in range(4)]
    new.push(jobs)

    ran = []
    for _ in jobs[:3]:
        reservation = pop_one(old)
        assert pop(old).reservations == ()
        ran.append(reservation.envelope.id)
        old.settle([Ack(reservation)])
        assert pop(old).reservations == ()  # until a new worker polls
        new.exchange((), ["other"], new_id(), Room(1))

    assert [*ran, *run_all(new)] == ids_of(jobs)
