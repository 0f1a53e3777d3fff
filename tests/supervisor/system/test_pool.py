"""A pool replaces every worker that exits, and its exit code reports success or failure."""

from __future__ import annotations

import os
import signal
from collections import Counter

import psutil
import pytest

from flask_jobs.driver.envelope import Hook
from tests.support.faults.app import Brief, Gated
from tests.support.faults.hard_jobs import Misbehaving
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until


def zombies(worker: Worker) -> list[int]:
    children = psutil.Process(worker.pid).children()
    return [child.pid for child in children if child.status() == psutil.STATUS_ZOMBIE]


@pytest.mark.release
@pytest.mark.parametrize("kills", [3, pytest.param(10, marks=pytest.mark.volume)])
def test_dead_workers_are_replaced_and_workers_exit_when_the_supervisor_dies(site: Site, kills: int) -> None:
    site.connection["retry_after"] = 600
    worker = site.supervise("--processes", "3").started()
    flowing = [job_id for _ in range(kills) for job_id in site.dispatch(*(Brief("flow", 0.05) for _ in range(20)))]
    killed = []
    for _ in range(kills):
        before = wait_until(lambda: len(worker.children) == 3 and worker.children)
        seen = len(site.ledger("begin"))
        os.kill(before[0], signal.SIGKILL)
        killed.append(before[0])
        wait_until(lambda gone=before[0]: gone not in worker.children and len(worker.children) == 3)
        wait_until(lambda seen=seen: len(site.ledger("begin")) > seen or len(site.ledger("end")) >= len(flowing))
    exiting = site.dispatch(Misbehaving("sys.exit", tries=1), Misbehaving("os._exit", tries=1))
    wait_until(lambda: {failed.envelope.id for failed in site.failed()} == set(exiting))
    wait_until(lambda: site.sizes()[:3] == (0, 0, 0), within=60)
    wait_until(lambda: {failed.hook for failed in site.failed()} == {Hook.RAN})
    wait_until(lambda: len(worker.children) == 3)
    left = zombies(worker)

    errors = {failed.envelope.id: (failed.error.type, failed.error.message) for failed in site.failed()}
    assert {line["job"] for line in site.ledger("end", label="flow")} == set(flowing)
    # A job runs again only if its worker was killed, which may be after the job's end and before its acknowledgement.
    ends = site.ledger("end", label="flow")
    last_ends = {line["job"]: line for line in ends}
    repeated_by = [line["pid"] for line in ends if line is not last_ends[line["job"]]]
    assert Counter(repeated_by) <= Counter(killed)
    assert errors[exiting[0]][0].endswith("SystemExit")
    assert errors[exiting[1]][0].endswith("WorkerDied")
    assert "exited with code 3" in errors[exiting[1]][1]
    assert sorted(line["way"] for line in site.ledger("hook")) == ["os._exit", "sys.exit"]
    assert left == []

    (last,) = site.dispatch(Gated("last"))
    wait_until(lambda: site.ledger("begin", label="last"))
    orphans = worker.children
    worker.process.kill()
    worker.wait()
    wait_until(lambda: sum(psutil.pid_exists(pid) for pid in orphans) == 1)
    site.dispatch(Brief("unserved"))  # any sooner, an idle worker might not have noticed the kill yet
    site.open_gate("last", 1)
    wait_until(lambda: not any(psutil.pid_exists(pid) for pid in orphans))

    assert [line["job"] for line in site.ledger("end", label="last")] == [last]
    assert site.sizes() == (1, 0, 0, 2)
    assert site.ledger("begin", label="unserved") == []


def test_stop_when_empty_exits_cleanly(site: Site) -> None:
    site.dispatch(Brief("one"))

    worker = site.supervise("--stop-when-empty")

    assert worker.wait() == 0
    assert len(site.ledger("end")) == 1
    assert worker.lines("WARNING") == worker.lines("ERROR") == []


def test_a_worker_startup_error_is_reported_once_and_the_supervisor_exits(site: Site) -> None:
    worker = site.supervise("--processes", "3", "--no-preload", FAULTS_BROKEN="yes")

    assert worker.wait() == 1
    assert worker.log.count("Traceback (most recent call last)") == 1
    assert worker.log.count("RuntimeError: no worker can have this app") == 1
    assert len([line for line in worker.lines("ERROR") if "could not start" in line]) == 1
