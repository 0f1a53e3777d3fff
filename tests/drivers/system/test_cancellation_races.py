"""Each job that is cancelled while real workers run is either cancelled or run, and the jobs behind it still run."""

from __future__ import annotations

import os
import sqlite3
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest
import sqlalchemy as sa

from flask_jobs import CancelStatus
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.testing.contract.support import push
from tests.support.brokers import own_queues, required_rabbitmq
from tests.support.faults.app import Brief, Change, Exclusive, Row, db, jobs
from tests.support.faults.stores import common_store
from tests.support.processes import wait_until
from tests.support.sqs import own_sqs_queues

# With "own", the jobs are in the app's database, and are removed by its commit.
STORES = ("own sqlite", "own postgresql", "own mariadb", "sqlite", "postgresql", "mariadb", "redis", "sqs", "rabbitmq")


@pytest.fixture(params=STORES)
def served(request, site, tmp_path):
    """A site whose default connection is the store."""
    place, _, kind = request.param.rpartition(" ")
    with ExitStack() as stack:
        if kind in ("sqs", "rabbitmq"):
            site.config.update(JOBS_DEFAULT="broker", JOBS_CONNECTIONS={"broker": open_broker(kind, site, stack)})
        else:
            stack.enter_context(common_store(kind, tmp_path)).serve(site)
        if place == "own":
            site.config["SQLALCHEMY_DATABASE_URI"] = site.connection.pop("url")
        if request.param == "own postgresql":
            # The test server defaults to a stricter level, at which the app must retry after any concurrent change.
            site.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"isolation_level": "READ COMMITTED"}
        stack.callback(site.close)
        yield site


def open_broker(kind, site, stack):
    """Create a queue in the broker, and return the options of a connection to it."""
    if kind == "sqs":
        queues = stack.enter_context(own_sqs_queues())
        # The workers need the suite's dummy credentials, and must not look for real ones.
        site.environment.update({name: value for name, value in os.environ.items() if name.startswith("AWS_")})
        options = {"endpoint": queues.endpoint, "queues": {"default": queues.names.of("default")}}
    else:
        queues = stack.enter_context(own_queues())
        queues.transport().depth("default")  # so that the queue is deleted afterwards
        options = {"url": required_rabbitmq(), "prefix": queues.prefix, "queue_type": "classic"}
    return {"driver": kind, "store": "database", **options}


def dispatch_each_kind(site, numbers):
    """Dispatch plain jobs, jobs in three partitions, and jobs in a line. Return their ids."""
    plain = site.dispatch(*(Brief(seconds=0.005) for _ in numbers))
    tied = [job for number in numbers for job in (Change(number % 3, number), Exclusive("open"))]
    return plain + site.dispatch(*tied)


def cancel(site, job_ids):
    """Cancel the jobs in a transaction that also changes the app's data. Return the cancelled ids."""
    with site.app.app_context():
        db.session.add(Row(text=new_id()))
        results = jobs.cancel_many(job_ids)
        db.session.commit()
        return [result.id for result in results if result.status is CancelStatus.CANCELLED]


def begun(site):
    return [line["job"] for line in site.ledger("begin")]


@pytest.mark.parametrize("rounds", [4, pytest.param(40, marks=[pytest.mark.volume, pytest.mark.timeout(900)])])
def test_each_job_is_either_cancelled_or_run(served, rounds):
    site = served
    site.open_gate("open", 1)
    workers = [site.work() for _ in range(2)]
    for worker in workers:
        worker.started()
    dispatched, cancelled = [], []

    with ThreadPoolExecutor(2) as pool:
        for first in range(0, 30 * rounds, 30):
            targets = dispatch_each_kind(site, range(first, first + 27)) + site.dispatch(Brief(), delay=3_600)
            dispatched += targets + dispatch_each_kind(site, range(first + 27, first + 30))
            wait_until(lambda targets=targets: set(targets).intersection(begun(site)))
            # Two requests cancel the same jobs in opposite orders.
            for job_ids in pool.map(cancel, [site, site], [targets, targets[::-1]]):
                cancelled += job_ids
    wait_until(lambda: set(dispatched) <= {*cancelled, *begun(site)})
    with site.driver() as driver:
        wait_until(lambda: driver.size("default") == Sizes())

    assert Counter(cancelled + begun(site)) == Counter(dispatched)
    for customer in range(3):
        numbers = [line["number"] for line in site.ledger("begin", customer=customer)]
        assert numbers == sorted(numbers)
    assert site.failed() == []
    assert [line for worker in workers for line in worker.lines("ERROR")] == []


def test_no_worker_writes_to_sqlite_between_the_selection_and_the_deletion(tmp_path):
    """It could run the job, and SQLite would then give its row number to a new job."""
    file = tmp_path / "jobs.db"
    engine = open_engine(f"sqlite:///{file}")
    app_engine = sa.create_engine(engine.url)
    could_write = []

    @sa.event.listens_for(app_engine, "after_cursor_execute")
    def try_to_write(_connection, _cursor, statement, *_):
        with closing(sqlite3.connect(file, timeout=0)) as other, suppress(sqlite3.OperationalError):
            other.execute("BEGIN IMMEDIATE")
            could_write.append(statement)

    with closing(DatabaseDriver(engine)) as driver:
        driver.prepare()
        job_ids = push(driver, 2)
        with app_engine.begin() as connection:
            results = driver.cancel_within(connection, job_ids)
    app_engine.dispose()

    assert results == [True, True]
    assert [statement for statement in could_write if "FROM flask_jobs" in statement] == []
