"""Findings with real processes: each problem shows up in `status` and in the signals, and clears once resolved.

Thresholds are cut from minutes to seconds to keep the tests fast.
"""

from __future__ import annotations

import importlib
import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.faults.app import Brief, Broken, Gated, declare_schedules, jobs
from tests.support.faults.stores import own_server, store_on
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until
from tests.support.servers import RedisServer

_OPERATIONS = "flask_jobs.operations"

SHORT_THRESHOLDS = {
    "flask_jobs.supervisor.leader.ROUND_EVERY": 0.5,
    "flask_jobs.supervisor.alerts.CLOSE_AFTER": 0.5,
    f"{_OPERATIONS}.queues.UNSERVED_AFTER": 1.0,
    f"{_OPERATIONS}.queues.PAUSED_AFTER": 1.0,
    f"{_OPERATIONS}.notes.heartbeats.SILENT_AFTER": 5.0,
    f"{_OPERATIONS}.notes.heartbeats._REPORT_INTERVAL": 1.0,
    f"{_OPERATIONS}.notes.heartbeats.OLD_CODE_AFTER": 2.0,
    f"{_OPERATIONS}.notes.heartbeats.LONG_RUN": 2.0,
    f"{_OPERATIONS}.health.anomalies.LONG_RUN": 2.0,
    f"{_OPERATIONS}.schedules.ON_TIME": 2.0,
}


@pytest.fixture
def fast_site(site: Site, monkeypatch: pytest.MonkeyPatch) -> Site:
    """A site with shortened thresholds for findings."""
    for target, value in SHORT_THRESHOLDS.items():
        module, _, name = target.rpartition(".")
        monkeypatch.setattr(importlib.import_module(module), name, value)
    site.environment["FAULTS_CONSTANTS"] = json.dumps(SHORT_THRESHOLDS)
    return site


def status_findings(site: Site) -> set[tuple[str, str | None]]:
    """Return the kind and subject of each finding in `flask jobs status`."""
    findings = json.loads(site.command("status", "--json"))["findings"]
    return {(finding["kind"], finding["subject"]) for finding in findings}


def signalled_findings(site: Site) -> set[tuple[str, str | None]]:
    """Return the kind and subject of each finding that is open according to the signals."""
    open_ = set()
    for entry in site.ledger():
        finding = entry.get("kind"), entry.get("subject")
        if entry["event"] == "opened":
            open_.add(finding)
        elif entry["event"] == "closed":
            open_.remove(finding)
    return open_


@contextmanager
def resolving(site: Site, kind: str, subject: str | None) -> Iterator[None]:
    """Wait until `status` and the signals report the finding, run the block that resolves it, and wait until it
    clears.
    """
    finding = (kind, subject)
    wait_until(lambda: finding in status_findings(site) and finding in signalled_findings(site))
    yield
    wait_until(lambda: finding not in status_findings(site) and finding not in signalled_findings(site))


def test_an_unserved_queue_is_reported(fast_site: Site) -> None:
    fast_site.supervise().started()
    fast_site.dispatch(Brief(), queue="mail")

    with resolving(fast_site, "unserved-queue", "mail"):
        fast_site.supervise("--queue", "mail")


@pytest.mark.release
def test_a_queue_with_high_latency_is_reported(fast_site: Site) -> None:
    fast_site.config["JOBS_LATE_AFTER"] = {"default": 1}
    fast_site.supervise().started()
    fast_site.dispatch(Gated("first"), Brief("second"))

    with resolving(fast_site, "late-queue", "default"):
        fast_site.open_gate("first", 1)


@pytest.mark.release
def test_a_failure_that_is_new_since_the_deploy_is_reported(fast_site: Site) -> None:
    fast_site.config["JOBS_VERSION"] = "second"
    fast_site.supervise().started()
    fast_site.dispatch(Broken())
    (cause,) = wait_until(lambda: json.loads(fast_site.command("failed", "--by-cause", "--json"))["causes"])

    with resolving(fast_site, "new-failure", cause["cause"]):
        fast_site.command("flush", "--force")


@pytest.mark.alone
def test_reporting_and_clearing_a_new_failure_each_take_under_15_seconds(site: Site) -> None:
    site.environment["FAULTS_CONSTANTS"] = json.dumps({"flask_jobs.supervisor.alerts.CLOSE_AFTER": 0})
    site.config["JOBS_VERSION"] = "second"
    site.supervise().started()
    site.dispatch(Broken())
    (opened,) = wait_until(lambda: site.ledger("opened"))
    site.command("flush", "--force")
    flushed = time.time()
    (closed,) = wait_until(lambda: site.ledger("closed"))

    (failed,) = site.ledger("begin")
    assert opened["at"] - failed["at"] < 15
    assert closed["at"] - flushed < 15


@pytest.mark.release
def test_a_host_without_heartbeats_is_reported_until_it_recovers(fast_site: Site) -> None:
    fast_site.supervise("--queue", "mail").started()
    lost = fast_site.supervise().started()
    lost.send_all(signal.SIGKILL)
    lost.wait()

    with resolving(fast_site, "silent-host", os.uname().nodename):
        fast_site.supervise()


@pytest.mark.release
def test_workers_that_keep_dying_are_reported(fast_site: Site) -> None:
    fast_site.supervise("--queue", "mail").started()
    supervisor = fast_site.supervise().started()
    for _ in range(3):
        kill_worker(supervisor)

    with resolving(fast_site, "dying-workers", os.uname().nodename):
        supervisor.send(signal.SIGTERM)


def kill_worker(supervisor: Worker) -> None:
    """Kill the only worker, and wait until its replacement has started."""
    (pid,) = wait_until(lambda: supervisor.children)
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: pid not in supervisor.children and supervisor.children)


@pytest.mark.release
def test_a_job_that_runs_unusually_long_is_reported(fast_site: Site) -> None:
    fast_site.supervise().started()
    for number in range(20):
        fast_site.open_gate(f"usual-{number}", 1)
    fast_site.dispatch(*(Gated(f"usual-{number}") for number in range(20)))
    (job_id,) = fast_site.dispatch(Gated("long"))

    with resolving(fast_site, "long-job", job_id):
        fast_site.open_gate("long", 1)


@pytest.mark.release
def test_a_queue_that_stays_paused_is_reported(fast_site: Site) -> None:
    fast_site.command("pause", "default")
    fast_site.supervise().started()
    fast_site.dispatch(Brief())

    with resolving(fast_site, "paused-queue", "default"):
        fast_site.command("resume", "default")


@pytest.mark.release
def test_a_schedule_that_no_worker_fires_is_reported(fast_site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jobs.registry.schedules, "by_name", {})
    finding = "schedule", "faults.0"
    fast_site.supervise("--queue", "mail").started()
    declare_schedules(1, every=1)
    assert finding in status_findings(fast_site)  # no worker knows it yet

    fast_site.environment |= {"FAULTS_SCHEDULES": "1"}
    first = fast_site.supervise()
    wait_until(lambda: finding not in status_findings(fast_site))
    first.send(signal.SIGTERM)
    wait_until(lambda: finding in status_findings(fast_site))
    fast_site.supervise()
    wait_until(lambda: finding not in status_findings(fast_site))


@pytest.mark.release
def test_workers_running_old_code_are_reported(fast_site: Site) -> None:
    fast_site.config["JOBS_VERSION"] = "first"
    old = fast_site.supervise().started()
    fast_site.config["JOBS_VERSION"] = "second"
    fast_site.supervise().started()

    with resolving(fast_site, "old-code", os.uname().nodename):
        old.send(signal.SIGTERM)


def test_an_eviction_policy_that_may_delete_jobs_is_reported(fast_site: Site) -> None:
    with own_server("redis") as server:
        assert isinstance(server, RedisServer)
        store_on(server).serve(fast_site)
        fast_site.supervise().started()
        server.client().config_set("maxmemory-policy", "allkeys-lru")

        with resolving(fast_site, "store", None):
            server.client().config_set("maxmemory-policy", "noeviction")
        fast_site.close()
