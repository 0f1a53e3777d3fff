"""Jobs keep their leases while a transaction holds SQLite's write lock."""

import sqlite3
from contextlib import closing

import pytest

from flask_jobs import clock
from flask_jobs.driver.envelope import Room
from flask_jobs.driver.stored import State
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from tests.support.faults.app import Brief, Gated, LongImport
from tests.support.processes import wait_until

WARNING = "has held SQLite's write lock"


@pytest.mark.parametrize(("pause", "is_kept"), [(0.6, True), (1.1, False)])
def test_a_blocked_renewal_extends_only_an_unexpired_lease(site, monkeypatch, pause, is_kept):
    site.connection.update(retry_after=1, clock="local")
    (job_id,) = site.dispatch(Brief())
    now = clock.now()
    monkeypatch.setattr(clock, "now", lambda: now)
    with site.driver() as driver, closing(sqlite3.connect(driver.engine.url.database)) as holder:
        held = list(driver.pop(["default"], "first", Room(1)).reservations)
        holder.execute("BEGIN IMMEDIATE")
        for seconds in (0.6, 0.6, pause):
            now += seconds
            lost = driver.renew(held)
        state = driver.find(job_id).state
        holder.rollback()
        with closing(DatabaseDriver(open_engine(driver.engine.url), clock="local")) as newcomer:
            reclaimed = newcomer.pop(["default"], "second", Room(1)).reclaimed

    assert (lost, state, len(reclaimed)) == (([], State.RESERVED, 0) if is_kept else (held, State.READY, 1))
    assert list(site.folder.glob("*-leases")) == []


@pytest.mark.release
@pytest.mark.parametrize(
    ("options", "commits"),
    [("--processes 3", True), ("--threads 3", False), ("--in-process --threads 3", False)],
)
def test_a_transaction_longer_than_a_lease_repeats_no_job(site, options, commits):
    site.connection["retry_after"] = 3
    worker = site.supervise(*options.split())
    neighbours = site.dispatch(Gated("ends during"), Gated("ends after"))
    (site.folder / "delay-import").touch()
    (job_id,) = site.dispatch(LongImport(12, commits=commits, afterwards=2))
    wait_until(lambda: len(site.ledger("begin")) == 3)
    rival = site.work().started()

    (site.folder / "delay-import").unlink()
    wait_until(lambda: site.ledger("locked"))
    site.open_gate("ends during", 1)
    wait_until(lambda: site.ledger("end", job=job_id), within=60)
    site.open_gate("ends after", 1)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    log = worker.log + rival.log
    assert sorted(line["job"] for line in site.ledger("begin")) == sorted([*neighbours, job_id])
    assert log.count(WARNING) == log.count(f"[job:{job_id}] faults.import {WARNING}") == 1
    assert "Traceback" not in log
    assert "settlement" not in log


@pytest.mark.release
def test_the_timeout_ends_a_transaction_longer_than_a_lease(site):
    site.connection["retry_after"] = 3
    site.dispatch(LongImport(600))

    worker = site.supervise("--timeout", "5", "--tries", "1")
    (failed,) = wait_until(site.failed)

    assert len(site.ledger("begin")) == 1
    assert "JobTimeout" in str(failed.error)
    assert "is being killed" not in worker.log


@pytest.mark.release
def test_a_job_that_commits_in_pages_causes_no_warning(site):
    site.dispatch(LongImport(0.1, pages=55))

    worker = site.work("--stop-when-empty")

    assert worker.wait() == 0
    assert site.ledger("end")
    assert WARNING not in worker.log
