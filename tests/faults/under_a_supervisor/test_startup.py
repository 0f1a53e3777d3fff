"""Startup that is interrupted by a stop signal or by the death of a worker."""

from __future__ import annotations

import os
import random
import signal
import sys
import time

import psutil
import pytest

from tests.faults.app import Brief
from tests.faults.workers import Site, Worker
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
    supervisor = site.supervise(FAULTS_SLOW="3")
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
    supervisor = site.supervise("--stop-when-empty", FAULTS_SLOW="0.5")

    os.kill(starting(site, "worker"), signal.SIGKILL)

    assert supervisor.wait() == 0, supervisor.log
    assert [line for line in supervisor.lines("WARNING") if "SIGKILL" in line]
    assert "could not start" not in supervisor.log
    assert len(site.ledger("end")) == 1


@pytest.mark.slow
def test_the_supervisor_exits_if_workers_are_repeatedly_killed_during_startup(site: Site) -> None:
    supervisor = site.supervise(FAULTS_BROKEN="killed")

    assert supervisor.wait() == 1
    assert len([line for line in supervisor.lines("WARNING") if "Worker 1 (pid" in line]) == 5
    assert [line for line in supervisor.lines("ERROR") if "could not start 5 times in a row" in line]


def test_a_worker_that_exceeds_the_start_timeout_is_killed_and_restarted(site: Site) -> None:
    supervisor = site.supervise("--start-timeout", "0.1")

    wait_until(lambda: supervisor.log.count("is being killed: it was not ready in time") == 2, within=60)
    supervisor.process.send_signal(signal.SIGTERM)

    assert supervisor.wait() == 0


def waiting(supervisor: Worker) -> int:
    """Return the pid of the worker that is waiting for its supervisor to load the app."""
    (pid,) = wait_until(lambda: supervisor.children)
    return pid


@needs_forks
def test_the_first_worker_waits_while_the_supervisor_loads_the_app(site: Site) -> None:
    site.dispatch(Brief("one"))
    supervisor = site.supervise("--stop-when-empty", FAULTS_SLOW="1")
    starting(site, "command")

    early = waiting(supervisor)

    assert not (site.folder / "worker-is-starting").exists()
    assert supervisor.wait() == 0, supervisor.log
    assert [entry["pid"] for entry in site.ledger("end")] == [early]


@needs_forks
def test_a_worker_that_dies_while_waiting_for_the_supervisor_is_replaced_silently(site: Site) -> None:
    site.dispatch(Brief("one"))
    supervisor = site.supervise("--stop-when-empty", FAULTS_SLOW="1")
    starting(site, "command")

    os.kill(waiting(supervisor), signal.SIGKILL)

    assert supervisor.wait() == 0, supervisor.log
    assert len(site.ledger("end")) == 1
    assert supervisor.lines("WARNING") == supervisor.lines("ERROR") == []


def test_a_usage_error_is_reported_once_and_leaves_no_process_behind(site: Site) -> None:
    supervisor = site.supervise("--connection", "elsewhere", FAULTS_SLOW="0.1")

    assert supervisor.wait() == 2
    assert supervisor.log.count("elsewhere") == 1
    assert left_behind(site) == []


@needs_forks
def test_the_first_worker_exits_if_the_supervisor_is_killed_while_loading_the_app(site: Site) -> None:
    supervisor = site.supervise(FAULTS_SLOW="60")
    starting(site, "command")
    waiting(supervisor)

    os.kill(supervisor.pid, signal.SIGKILL)

    wait_until(lambda: not left_behind(site))
    supervisor.wait()
    assert supervisor.log == supervisor.output == ""
