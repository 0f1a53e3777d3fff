"""Each statement of workers and producers uses an index: none scans or sorts a table, however many rows there are."""

import json
import re
from collections import Counter
from typing import ClassVar

import psycopg2.extensions
import pymysql.cursors
import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Room
from flask_jobs.driver.locks import Holder
from flask_jobs.driver.stored import State
from flask_jobs.drivers.database import DatabaseDriver
from flask_jobs.drivers.database.schema import jobs
from flask_jobs.drivers.database.servers.postgresql.sessions import transaction_settings
from flask_jobs.testing.contract.batches import batch, member
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.support import fail
from flask_jobs.testing.contract.unique_keys import digest, keyed
from tests.support.databases import MARIADB, POSTGRESQL, empty
from tests.support.faults.support import job

MONTH = 30 * 86_400.0


class PostgresqlRecorder(psycopg2.extensions.cursor):
    statements: ClassVar[list[str]] = []

    def execute(self, query, parameters=None):
        super().execute(query, parameters)
        self.statements.append(self.query.decode())


class MariadbRecorder(pymysql.cursors.Cursor):
    statements: ClassVar[list[str]] = []

    def execute(self, query, args=None):
        # A multi-row insert arrives already rendered, as bytes.
        self.statements.append(self.mogrify(query if isinstance(query, str) else query.decode(), args))
        return super().execute(query, args)


def recording_engine(url):
    """Return an engine like an app's, and the list in which its statements are recorded."""
    if url.get_backend_name() == "postgresql":
        recorder, name, key = PostgresqlRecorder, "postgresql+psycopg2", "cursor_factory"
    else:
        recorder, name, key = MariadbRecorder, f"{url.get_backend_name()}+pymysql", "cursorclass"
    recorder.statements = []
    return sa.create_engine(url.set(drivername=name), connect_args={key: recorder}), recorder.statements


def analyze(engine):
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        for table in ("flask_jobs", "flask_jobs_failed", "flask_jobs_ended"):
            verb = "VACUUM ANALYZE" if engine.dialect.name == "postgresql" else "ANALYZE TABLE"
            connection.exec_driver_sql(f"{verb} {table}")


def fill(driver, delayed, failed):
    for _ in range(delayed // 1_000):
        driver.push([job(due=After(MONTH)) for _ in range(1_000)])
    numbers = (
        "SELECT i FROM generate_series(1, :amount) AS n(i)"
        if driver.engine.dialect.name == "postgresql"
        else "SELECT a.i * 1000 + b.i AS i FROM "
        "(SELECT row_number() OVER () - 1 AS i FROM flask_jobs LIMIT :thousands) AS a, "
        "(SELECT row_number() OVER () AS i FROM flask_jobs LIMIT 1000) AS b"
    )
    with driver.engine.begin() as connection:
        connection.execute(
            sa.text(
                "INSERT INTO flask_jobs_failed (failed_at, hook, error_type, error_message, error_traceback, "
                "error_causes, id, name, queue, pushed_at, body) SELECT 1.0, 'ran', 'E', 'm', '', '[]', "
                f"concat('old-', n.i), 'shop.send-invoice', 'default', 1.0, '{{}}' FROM ({numbers}) AS n"
            ),
            {"amount": failed, "thousands": failed // 1_000},
        )


def run_workload(driver):
    """Call each operation of a worker and of a producer, some of them with expired leases."""
    driver.push([job()])
    driver.push([job(), job(front=True), job(due=After(0.0))])
    settlements = []
    for limit in (1, 50, 50, 1):
        room = Room(limit, 1.0, {"shop.send-invoice": 0.001})
        popped = driver.exchange(settlements, ["high", "default"], f"token-{limit}", room).popped
        driver.renew(popped.reservations[:1])
        settlements = [Ack(reservation) for reservation in popped.reservations]
    driver.settle(settlements)
    driver.pop(["high"], "a-token", Room())
    driver.pop(["high"], "a-token", Room())
    run_workflows(driver)


def run_locks(driver):
    """Acquire and release a pair of locks for a running job, which blocks another."""
    driver.push([job()])
    (running,) = driver.pop(["default"], new_id(), Room()).reservations
    pair = dict.fromkeys("ab", Holder(running.envelope.id, running.receipt, running))
    driver.store.acquire_pair(pair, seconds=60)
    (taken,) = driver.store.acquire_pair(dict.fromkeys("ab", Holder(new_id(), "receipt")), seconds=60)
    assert taken.job_id == running.envelope.id
    driver.store.release_pair(pair)
    driver.settle([Ack(running)])


def run_workflows(driver):
    """Run unique jobs (including duplicates), a chain whose second link fails, and a batch to completion."""
    unique, duplicate, bounded = keyed(), keyed(), keyed("invoice:8", seconds=0.0)
    for pushes in ([unique], [duplicate], [keyed("invoice:9"), duplicate, bounded], [keyed("invoice:8")]):
        driver.push(pushes)
    driver.holder(digest(unique))
    plan, members = chain(3), batch(2)
    driver.push_chain(plan)
    driver.push_batch(members)
    driver.add_to_batch(members.id, [member(members.id)])
    for _ in range(12):
        for reservation in driver.pop(["default", "callbacks"], new_id(), Room()).reservations:
            driver.give_back_key(reservation)
            is_last_link = reservation.envelope.ties is not None and reservation.envelope.ties.link == 2
            driver.settle([fail(reservation) if is_last_link else Ack(reservation)])
    driver.chain(plan.id)
    driver.batch(members.id)
    driver.retry_many(new_id, upto=driver.newest_failed(), limit=5)
    driver.push([again := keyed()])
    driver.cancel(again.envelope.id)
    driver.prune_batches(older_than=0.0)


@pytest.fixture
def filled(engine, driver, request):
    amounts, analyzed = request.param
    # Make the statistics describe empty tables.
    empty(engine)
    analyze(engine)
    fill(driver, *amounts)
    driver.push([job() for _ in range(150)])
    if analyzed:
        analyze(engine)
    yield driver
    empty(engine)
    analyze(engine)


DATA_SETS = [
    pytest.param((amounts, analyzed), marks=marks, id=f"{amounts[0]}-{'analyzed' if analyzed else 'just-loaded'}")
    for amounts, marks in [((2_000, 1_000), []), ((300_000, 100_000), [pytest.mark.volume, pytest.mark.timeout(900)])]
    for analyzed in (False, True)
]


@pytest.mark.parametrize("filled", DATA_SETS, indirect=True)
def test_no_worker_or_producer_statement_scans_or_sorts_a_table(server, filled):
    engine, statements = recording_engine(filled.engine.url)
    driver = DatabaseDriver(engine, retry_after=60.0)

    run_workload(driver)
    run_locks(driver)
    found = plans(server, engine, statements)
    driver.close()
    engine.dispose()

    assert found["index"] > 20
    assert set(found) == {"index"}


@pytest.mark.parametrize("filled", DATA_SETS, indirect=True)
def test_no_job_listing_scans_or_sorts_a_table(server, filled):
    engine, statements = recording_engine(filled.engine.url)
    driver = DatabaseDriver(engine, retry_after=60.0)

    names = [*driver.queues(), "other"]
    driver.levels_of(names, upto=100)
    for state in State:
        for queue, backwards in ((None, False), ("default", False), ("default", True)):
            page = driver.jobs_in_order(queue=queue, state=state, limit=5, backwards=backwards)
            if page:
                driver.jobs_in_order(queue=queue, state=state, after=page[-1][0], limit=5, backwards=backwards)
    driver.all_jobs()
    driver.failed(queue="default")
    found = plans(server, engine, statements)
    driver.close()
    engine.dispose()

    assert found["index"] > 20
    assert set(found) == {"index"}


@pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)
def test_plans_for_empty_tables_also_use_indexes(server, driver):
    recorded, statements = recording_engine(driver.engine.url)
    run_workload(DatabaseDriver(recorded, retry_after=60.0))
    with recorded.begin() as connection:
        connection.exec_driver_sql("TRUNCATE flask_jobs, flask_jobs_failed, flask_jobs_ended")

    found = plans(server, recorded, statements)
    recorded.dispose()

    assert found["index"] > 20
    assert set(found) == {"index"}


@pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)
@pytest.mark.parametrize("was_analyzed_with_jobs", [False, True])
def test_a_backlog_is_not_scanned_after_a_drained_queue_was_analyzed(server, driver, was_analyzed_with_jobs):
    """Without VACUUM the table keeps its pages, so the planner expects no rows however much the table grows."""
    recorded, statements = recording_engine(driver.engine.url)
    with recorded.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        jobs.drop(connection)  # TRUNCATE would keep the column statistics
        jobs.create(connection)
        driver.push([job() for _ in range(40)])
        if was_analyzed_with_jobs:
            connection.exec_driver_sql("ANALYZE flask_jobs")
        connection.exec_driver_sql("DELETE FROM flask_jobs")
        connection.exec_driver_sql("ANALYZE flask_jobs")
        connection.exec_driver_sql(
            "INSERT INTO flask_jobs (id, name, queue, state, at, pushed_at, body) "
            "SELECT md5(n::text), 'later', 'default', 1, 1e10 + n, 0, '' FROM generate_series(1, 20000) AS n"
        )
    driver.push([job() for _ in range(20)])
    held = driver.pop(["default"], new_id(), Room(20, 1.0, {"shop.send-invoice": 0.001})).reservations
    worker = DatabaseDriver(recorded)
    statements.clear()

    worker.renew(held)
    worker.settle([Ack(held[0])])
    worker.exchange([Ack(held[1])], ["default"], new_id(), Room())
    worker.settle([fail(held[2]), *map(Ack, held[3:])])
    found = plans(server, recorded, statements)
    worker.close()
    recorded.dispose()

    assert set(found) == {"index"}


def plans(server, engine, statements):
    """Count the access methods that the statements use on the large job tables."""
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        return Counter(kind for text in job_statements(statements) for kind in plan(server, connection, text))


def job_statements(statements):
    """Return the distinct statements on job tables, without their leading BEGIN and SET."""
    sent = [re.sub("^((BEGIN|SET [^;]*); )+", "", text) for text in statements]
    # The statement that frees unique keys is sent in one message with the one that stores the jobs.
    texts = [text for both in sent for text in re.split("; (?=WITH|INSERT|UPDATE)", both)]
    verbs = "SELECT|INSERT|UPDATE|DELETE|WITH"
    return list(dict.fromkeys(text for text in texts if re.match(verbs, text) and "flask_jobs" in text))


LARGE = {
    "flask_jobs",
    "flask_jobs_failed",
    "flask_jobs_ended",
    "flask_jobs_chains",
    "flask_jobs_batches",
    "flask_jobs_planned",
}


def plan(server, connection, text):
    """Return how the plan reads each large table: "index", or a description of the offending step."""
    raw = connection.connection.cursor()
    if server == MARIADB:
        if not connection.dialect.is_mariadb and connection.dialect.server_version_info >= (8, 3):
            raw.execute("SET explain_json_format_version = 1")
        raw.execute(f"EXPLAIN FORMAT=JSON {text}")
        return list(_mariadb_accesses(json.loads(raw.fetchone()[0]), text))
    raw.execute(f"{transaction_settings(None, durable=True)}EXPLAIN (FORMAT JSON) {text}")
    return list(_postgresql_accesses(raw.fetchone()[0][0]["Plan"], text))


def _mariadb_accesses(node, text):
    if isinstance(node, list):
        for child in node:
            yield from _mariadb_accesses(child, text)
        return
    if not isinstance(node, dict):
        return
    if node.get("table_name") in LARGE and "access_type" in node and not node.get("insert"):
        uses_index = node["access_type"] not in ("ALL", "index") and "key" in node
        yield "index" if uses_index else f"{node['access_type']}: {text[:2000]}"
    for key, child in node.items():
        if key in ("filesort", "temporary_table", "using_filesort") and child and "token = " not in text:
            yield f"{key}: {text[:2000]}"
        yield from _mariadb_accesses(child, text)


def _postgresql_accesses(node, text):
    kind, table = node["Node Type"], node.get("Relation Name")
    if kind in ("Index Scan", "Index Only Scan") and table in LARGE:
        is_full_scan = node["Index Name"] == "ix_flask_jobs_next" and "state = " not in node.get("Index Cond", "")
        yield f"{kind} of all: {text[:2000]}" if is_full_scan else "index"
    elif kind == "Tid Scan":
        yield "index"  # a direct row lookup needs no index
    elif table in LARGE and kind != "ModifyTable":
        yield f"{kind} {table}: {text[:2000]}"
    elif "Sort" in kind and any(_is_scan(child) for child in node["Plans"]):
        yield f"{kind}: {text[:2000]}"
    for child in node.get("Plans", ()):
        yield from _postgresql_accesses(child, text)


def _is_scan(child):
    return child["Parent Relationship"] == "Outer" and child.get("Relation Name") in LARGE
