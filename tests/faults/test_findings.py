"""What needs an operator: the trouble is made with real processes, found by all who ask or listen, and ended.

A minute takes a second here, so that no test waits for long.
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

from tests.support.processes import wait_until
from tests.support.servers import RedisServer

from .app import Brief, Broken, Gated, declare_schedules, jobs
from .stores import own_server, store_on
from .workers import Site, Worker

pytestmark = pytest.mark.slow

_OPERATIONS = "flask_jobs.operations"

SHORTER = {
    "flask_jobs.supervisor.leader.ROUND_EVERY": 0.5,
    f"{_OPERATIONS}.queues.UNSERVED_AFTER": 1.0,
    f"{_OPERATIONS}.queues.PAUSED_AFTER": 1.0,
    f"{_OPERATIONS}.records.heartbeats.SILENT_AFTER": 5.0,
    f"{_OPERATIONS}.records.heartbeats._REPORT_EVERY": 1.0,
    f"{_OPERATIONS}.records.heartbeats.OLD_CODE_AFTER": 2.0,
    f"{_OPERATIONS}.records.heartbeats.LONG_RUN": 2.0,
    f"{_OPERATIONS}.health.anomalies.LONG_RUN": 2.0,
    f"{_OPERATIONS}.schedules.ON_TIME": 2.0,
}


@pytest.fixture
def hasty(site: Site, monkeypatch: pytest.MonkeyPatch) -> Site:
    """A site on which everything that counts as trouble after a while does so soon."""
    for place, value in SHORTER.items():
        module, _, name = place.rpartition(".")
        monkeypatch.setattr(importlib.import_module(module), name, value)
    site.environment["FAULTS_CONSTANTS"] = json.dumps(SHORTER)
    return site


def found(site: Site) -> set[tuple[str, str | None]]:
    """Kind and subject of all that `flask jobs status` names."""
    findings = json.loads(site.command("status", "--json"))["findings"]
    return {(finding["kind"], finding["subject"]) for finding in findings}


def told(site: Site) -> set[tuple[str, str | None]]:
    """Kind and subject of all findings that receivers of the signals take for open."""
    open_ = set()
    for entry in site.ledger():
        finding = entry.get("kind"), entry.get("subject")
        if entry["event"] == "opened":
            open_.add(finding)
        elif entry["event"] == "closed":
            open_.remove(finding)
    return open_


@contextmanager
def trouble(site: Site, kind: str, subject: str | None) -> Iterator[None]:
    """Wait until both know of this finding, then end the trouble in the block, and wait until neither does."""
    finding = (kind, subject)
    wait_until(lambda: finding in found(site) and finding in told(site))
    yield
    wait_until(lambda: finding not in found(site) and finding not in told(site))


def test_a_queue_that_no_worker_takes(hasty: Site) -> None:
    hasty.supervise().started()
    hasty.dispatch(Brief(), queue="mail")

    with trouble(hasty, "unserved-queue", "mail"):
        hasty.supervise("--queue", "mail")


def test_a_queue_that_is_late(hasty: Site) -> None:
    hasty.config["JOBS_LATE_AFTER"] = {"default": 1}
    hasty.supervise().started()
    hasty.dispatch(Gated("first"), Brief("second"))

    with trouble(hasty, "late-queue", "default"):
        hasty.open_gate("first", 1)


def test_a_failure_that_is_new_since_the_deploy(hasty: Site) -> None:
    hasty.config["JOBS_VERSION"] = "second"
    hasty.supervise().started()
    hasty.dispatch(Broken())
    (cause,) = wait_until(lambda: json.loads(hasty.command("failed", "--by-cause", "--json"))["causes"])

    with trouble(hasty, "new-failure", cause["cause"]):
        hasty.command("flush", "--force")


@pytest.mark.alone
def test_a_failure_is_told_of_within_15_seconds_and_its_end_as_well(site: Site) -> None:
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


def test_a_host_that_fell_silent_and_comes_back(hasty: Site) -> None:
    hasty.supervise("--queue", "mail").started()
    lost = hasty.supervise().started()
    lost.send_all(signal.SIGKILL)
    lost.ended()

    with trouble(hasty, "silent-host", os.uname().nodename):
        hasty.supervise()


def test_workers_that_keep_dying(hasty: Site) -> None:
    hasty.supervise("--queue", "mail").started()
    supervisor = hasty.supervise().started()
    for _ in range(3):
        kill_worker(supervisor)

    with trouble(hasty, "dying-workers", os.uname().nodename):
        supervisor.send(signal.SIGTERM)


def kill_worker(supervisor: Worker) -> None:
    """Kill the only worker, and wait until the next one has begun."""
    (pid,) = wait_until(lambda: supervisor.children)
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: pid not in supervisor.children and supervisor.children)


def test_a_job_that_runs_unusually_long(hasty: Site) -> None:
    hasty.supervise().started()
    for number in range(20):
        hasty.open_gate(f"usual-{number}", 1)
    hasty.dispatch(*(Gated(f"usual-{number}") for number in range(20)))
    (job_id,) = hasty.dispatch(Gated("long"))

    with trouble(hasty, "long-job", job_id):
        hasty.open_gate("long", 1)


def test_a_queue_that_stays_paused(hasty: Site) -> None:
    hasty.command("pause", "default")
    hasty.supervise().started()
    hasty.dispatch(Brief())

    with trouble(hasty, "paused-queue", "default"):
        hasty.command("resume", "default")


def test_a_schedule_that_no_worker_fires(hasty: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jobs.registry.schedules, "by_name", {})
    finding = "schedule", "faults.0"
    hasty.supervise("--queue", "mail").started()
    declare_schedules(1, every=1)
    assert finding in found(hasty)  # no worker knows it yet

    hasty.environment |= {"FAULTS_SCHEDULES": "1"}
    first = hasty.supervise()
    wait_until(lambda: finding not in found(hasty))
    first.send(signal.SIGTERM)
    wait_until(lambda: finding in found(hasty))
    hasty.supervise()
    wait_until(lambda: finding not in found(hasty))


def test_workers_that_run_old_code(hasty: Site) -> None:
    hasty.config["JOBS_VERSION"] = "first"
    old = hasty.supervise().started()
    hasty.config["JOBS_VERSION"] = "second"
    hasty.supervise().started()

    with trouble(hasty, "old-code", os.uname().nodename):
        old.send(signal.SIGTERM)


def test_a_store_that_may_delete_jobs(hasty: Site) -> None:
    with own_server("redis") as server:
        assert isinstance(server, RedisServer)
        store_on(server).serve(hasty)
        hasty.supervise().started()
        server.client().config_set("maxmemory-policy", "allkeys-lru")

        with trouble(hasty, "store", None):
            server.client().config_set("maxmemory-policy", "noeviction")
        hasty.close()
