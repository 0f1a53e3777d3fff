"""Workers wait for a table that a migration has locked. The log and the findings say so, and no job pays for it."""

from __future__ import annotations

import json
import secrets
from contextlib import contextmanager

import pytest
import sqlalchemy as sa

from flask_jobs.driver.envelope import Counters
from tests.support.databases import own_database, required_server
from tests.support.faults import row_jobs
from tests.support.faults.app import Row, db
from tests.support.faults.row_jobs import ReadsInTeardown, TakesRow
from tests.support.faults.stores import SERVERS
from tests.support.processes import wait_until

SHORT_INTERVALS = {
    "flask_jobs.supervisor.diagnostics._LOCK_INTERVAL": 0.2,
    "flask_jobs.supervisor.probes.FETCH_WITHIN": 0.5,
    "flask_jobs.supervisor.watchdog._EXTRA_SECONDS": 3.0,
    "flask_jobs.operations.notes.heartbeats._REPORT_INTERVAL": 0.5,
}


@pytest.fixture(params=["postgresql", "mariadb"])
def url(request, site):
    """The app's database, which also stores the jobs."""
    with own_database(required_server(SERVERS[request.param]), f"flask_jobs_test_{secrets.token_hex(4)}") as url:
        site.config["SQLALCHEMY_DATABASE_URI"] = url.render_as_string(hide_password=False)
        site.config["JOBS_LATE_AFTER"] = 1
        site.environment["FAULTS_CONSTANTS"] = json.dumps(SHORT_INTERVALS)
        yield url
        site.close()


@contextmanager
def locked_table(url):
    """Lock the table of `Row`, and yield the phrase that names the lock."""
    with sa.create_engine(url, poolclass=sa.NullPool).connect() as migration:
        if url.get_backend_name() == "postgresql":
            migration.exec_driver_sql('LOCK TABLE "row"')
            session = migration.exec_driver_sql("SELECT pg_backend_pid()").scalar()
            yield f"waiting for a database lock behind session {session}"
        else:
            migration.exec_driver_sql("LOCK TABLES `row` WRITE")
            yield "waiting for a database lock"


def dispatch_with_rows(site, count):
    with site.app.app_context():
        db.session.add(row := Row(text="first"))
        db.session.commit()
        return [row_jobs.jobs.dispatch(TakesRow(row)).id for _ in range(count)]


def supervise(site, *arguments):
    return site.flask("--app", f"{row_jobs.__file__}:create_app", "jobs", "work", "--sleep", "1", *arguments)


def find(site, kind):
    found = json.loads(site.command("status", "--json"))["findings"]
    return next((f"{each['problem']} {each['advice']}" for each in found if each["kind"] == kind), "")


def test_unresponsive_workers_are_reported_with_their_lock(site, url):
    dispatch_with_rows(site, 2)

    with locked_table(url) as lock:
        supervise(site, "--timeout", "0")
        wait_until(lambda: lock in find(site, "unserved-queue"))
        finding = find(site, "unserved-queue")
        workers = " ".join(site.command("workers").split())

    assert "are unresponsive" in finding
    assert "end the database transaction" in finding
    assert "Kill them" not in finding
    assert "database lock" in workers
    assert wait_until(lambda: len(site.ledger("end")) == 2)


def test_killed_workers_are_reported_with_their_lock_and_their_jobs_lose_nothing(site, url):
    job_ids = dispatch_with_rows(site, 3)

    with locked_table(url) as lock:
        supervisor = supervise(site, "--timeout", "1", "--processes", "3", "--preload")
        finding = wait_until(lambda: find(site, "dying-workers"))
        wait_until(lambda: all(site.stored(job_id).history for job_id in job_ids))
        counters = {site.stored(job_id).counters for job_id in job_ids}

    assert f"did not return in time, while it was {lock}; it was running" in supervisor.log
    assert lock in finding
    assert "end the database transaction" in finding
    assert counters <= {Counters(), Counters(attempts=1)}  # a job may have been fetched again
    wait_until(lambda: len(site.ledger("end")) == 3)
    assert [entry["attempt"] for entry in site.ledger("begin")] == [1, 1, 1]


@pytest.mark.parametrize("url", ["postgresql"], indirect=True)
def test_a_lock_is_named_even_if_the_job_has_ended(site, url):
    site.dispatch(ReadsInTeardown())

    with locked_table(url) as lock:
        supervisor = supervise(site, "--timeout", "1")
        wait_until(lambda: "is being killed" in supervisor.log)

    assert f"did not return in time, while it was {lock}." in supervisor.log
    assert wait_until(lambda: site.sizes() == (0, 0, 0, 0))
