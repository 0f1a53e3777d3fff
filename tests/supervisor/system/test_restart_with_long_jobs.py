"""While a long job delays `flask jobs restart`, the queues are still served, and the restart still completes."""

from __future__ import annotations

import os
import signal

import pytest

from tests.support.faults.app import Brief, Gated
from tests.support.faults.hard_jobs import RunsUntilStopping
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until


def start_long_job(site: Site, label: str, queue: str = "default") -> None:
    site.dispatch(Gated(label), queue=queue)
    wait_until(lambda: site.ledger("begin", label=label))


def run_brief_job(site: Site, queue: str = "default") -> int:
    """Dispatch a job, wait until it has run, and return the pid of its worker."""
    (job_id,) = site.dispatch(Brief(), queue=queue)
    return int(wait_until(lambda: site.ledger("end", job=job_id))[0]["pid"])


def wait_for_round(supervisor: Worker, number: int) -> None:
    wait_until(lambda: supervisor.log.count("The restart is waiting for") >= number)


@pytest.mark.release
@pytest.mark.parametrize(
    "options",
    [
        ["--processes", "2"],
        ["--threads", "2"],
        ["--processes", "0-2", "--clear-in", "1", "--preload"],
    ],
)
def test_the_queue_is_served_until_the_long_job_is_done(site: Site, options: list[str]) -> None:
    supervisor = site.supervise("--grace", "0", *options)
    start_long_job(site, "long")

    site.command("restart")
    wait_for_round(supervisor, 1)
    run_brief_job(site)
    wait_until(lambda: "jobs may run the old code" in " ".join(site.command("workers").split()))
    site.open_gate("long", 1)

    assert supervisor.wait() == 0
    assert len(site.ledger("begin", label="long")) == len(site.ledger("end", label="long")) == 1


@pytest.mark.release
def test_a_stream_of_long_jobs_neither_prevents_the_restart_nor_stops_other_pools(site: Site) -> None:
    site.config["JOBS_POOLS"] = {"mail": {"queue": "mail"}, "video": {"queue": "video", "processes": 2}}
    supervisor = site.supervise("--preload")
    start_long_job(site, "first", "video")
    site.command("restart")
    wait_for_round(supervisor, 1)
    start_long_job(site, "second", "video")

    site.open_gate("first", 1)
    wait_for_round(supervisor, 2)
    site.dispatch(Gated("third"), queue="video")
    run_brief_job(site, "mail")
    wait_until(lambda: "All workers of queue video are shutting down" in " ".join(site.command("status").split()))
    site.open_gate("second", 1)

    assert supervisor.wait() == 0
    assert len(site.ledger("end", label="second")) == 1
    assert site.ledger("begin", label="third") == []


def test_a_running_job_learns_of_the_restart_so_that_it_can_stop_early(site: Site) -> None:
    supervisor = site.supervise("--processes", "2", "--preload", "--timeout", "0")
    site.dispatch(RunsUntilStopping())
    wait_until(lambda: site.ledger("begin"))

    site.command("restart")

    assert supervisor.wait() == 0
    assert len(site.ledger("end")) == 1


@pytest.mark.release
def test_the_long_job_finishes_even_if_new_workers_can_no_longer_start(site: Site) -> None:
    settings = site.folder / "pools.json"
    settings.write_text("{}")
    supervisor = site.supervise("--processes", "2", "--grace", "0", FAULTS_POOLS=str(settings))
    start_long_job(site, "long")
    idle = run_brief_job(site)
    site.command("restart")
    wait_for_round(supervisor, 1)

    settings.unlink()
    os.kill(idle, signal.SIGKILL)
    wait_until(lambda: "could not start; trying again until the restart" in supervisor.log)
    settings.write_text("{}")
    run_brief_job(site)
    site.open_gate("long", 1)

    assert supervisor.wait() == 0
    assert len(site.ledger("end", label="long")) == 1


@pytest.mark.release
def test_leave_stops_the_old_code_from_serving_during_a_restart(site: Site) -> None:
    supervisor = site.supervise("--processes", "2", "--preload")
    start_long_job(site, "long")
    site.command("restart")
    wait_for_round(supervisor, 1)

    site.command("workers", "leave", str(supervisor.pid))
    wait_until(lambda: "an operator requested shutdown: waiting for 1 running job" in supervisor.log)
    site.open_gate("long", 1)

    assert supervisor.wait() == 0
