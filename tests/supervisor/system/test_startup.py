"""Startup that is interrupted by a stop signal or by the death of a worker."""

from __future__ import annotations

import json
import os
import random
import signal
import sys
import time

import psutil
import pytest

from tests.support.faults.app import Brief
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until

needs_forks = pytest.mark.skipif(sys.platform != "linux", reason="only on Linux is the first worker forked")


def left_behind(site: Site) -> list[int]:
    """Return the pids of the site's live processes."""
    found = []
    for process in psutil.process_iter():
        try:
            if process.environ().get("FAULTS_FOLDER") == str(site.folder) and process.pid != os.getpid():
                found.append(process.pid)
        except psutil.Error:  # it has just exited, or belongs to another user
            continue
    return found


def starting(site: Site, who: str) -> int:
    """Return the pid of the process that most recently started loading the app."""
    file = site.folder / f"{who}-is-starting"
    wait_until(lambda: file.exists() and file.read_text())
    return int(file.read_text())


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGQUIT])
def test_a_stop_signal_while_the_app_loads_exits_immediately(site: Site, number: signal.Signals) -> None:
    supervisor = site.supervise(FAULTS_SLOW="60")
    starting(site, "command")

    supervisor.process.send_signal(number)

    assert supervisor.wait(10) == 0
    assert supervisor.log == supervisor.output == ""


def test_a_stop_signal_while_the_first_worker_starts_exits_immediately(site: Site) -> None:
    supervisor = site.supervise("--no-preload", FAULTS_SLOW="3")
    starting(site, "worker")

    supervisor.process.send_signal(signal.SIGTERM)

    assert supervisor.wait(10) == 0
    assert supervisor.lines("WARNING") == supervisor.lines("ERROR") == []
    assert left_behind(site) == []


def test_a_stop_signal_at_any_point_of_startup_leaves_no_process_behind(site: Site) -> None:
    rng = random.Random(13)
    supervisors = [site.supervise("--processes", "2") for _ in range(3)]
    began = time.monotonic()
    for supervisor, delay in zip(supervisors, sorted(rng.uniform(0, 3) for _ in supervisors), strict=True):
        wait_until(lambda delay=delay: time.monotonic() >= began + delay)
        supervisor.process.send_signal(signal.SIGTERM)

    # Until the command has installed its handlers, the signal terminates it like any other process.
    assert {supervisor.wait(20) for supervisor in supervisors} <= {0, -signal.SIGTERM}
    assert left_behind(site) == []
    assert not any(supervisor.lines("WARNING") + supervisor.lines("ERROR") for supervisor in supervisors)


def test_a_first_worker_killed_during_startup_is_restarted(site: Site) -> None:
    site.dispatch(Brief("one"))
    supervisor = site.supervise("--no-preload", "--stop-when-empty", FAULTS_SLOW="0.5")

    os.kill(starting(site, "worker"), signal.SIGKILL)

    assert supervisor.wait() == 0, supervisor.log
    assert [line for line in supervisor.lines("WARNING") if "SIGKILL" in line]
    assert "could not start" not in supervisor.log
    assert len(site.ledger("end")) == 1


@pytest.mark.release
def test_the_supervisor_exits_if_workers_are_repeatedly_killed_during_startup(site: Site) -> None:
    supervisor = site.supervise("--no-preload", FAULTS_BROKEN="killed")

    assert supervisor.wait() == 1
    assert len([line for line in supervisor.lines("WARNING") if "Worker 1 (pid" in line]) == 5
    assert [line for line in supervisor.lines("ERROR") if "could not start 5 times in a row" in line]


def test_a_worker_that_exceeds_the_start_timeout_is_killed_and_restarted(site: Site) -> None:
    supervisor = site.supervise("--no-preload", "--start-timeout", "0.1")

    wait_until(lambda: supervisor.log.count("is being killed: it was not ready in time") == 2, within=60)
    supervisor.process.send_signal(signal.SIGTERM)

    assert supervisor.wait() == 0


def supervise_during_outage(site: Site) -> Worker:
    """Start a supervisor whose store is unavailable, so that its forked worker keeps waiting."""
    store = {"driver": "redis", "url": f"unix://{site.folder / 'missing.sock'}"}
    supervisor = site.supervise(FAULTS_CONFIG=json.dumps({"JOBS_DEFAULT": "away", "JOBS_CONNECTIONS": {"away": store}}))
    wait_until(lambda: supervisor.lines("WARNING") + supervisor.lines("ERROR"))
    assert len(supervisor.children) == 1
    return supervisor


@needs_forks
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_waiting_first_worker_exits_with_its_supervisor(site: Site, number: signal.Signals) -> None:
    supervisor = supervise_during_outage(site)

    supervisor.process.send_signal(number)

    supervisor.wait()
    wait_until(lambda: not left_behind(site))
    assert "Traceback" not in supervisor.log


def test_a_usage_error_is_reported_once_and_leaves_no_process_behind(site: Site) -> None:
    supervisor = site.supervise("--connection", "elsewhere", FAULTS_SLOW="0.1")

    assert supervisor.wait() == 2
    assert supervisor.log.count("elsewhere") == 1
    assert left_behind(site) == []
