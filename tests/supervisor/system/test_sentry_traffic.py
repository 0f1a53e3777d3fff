"""What real supervisors and workers send to Sentry before they exit."""

from __future__ import annotations

import os
import signal

import psutil

from tests.support.faults import sentry_app
from tests.support.faults.sentry_app import FailsOnRequest, read_sent
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until


def supervise(site: Site, *arguments: str) -> Worker:
    return site.flask("--app", f"{sentry_app.__file__}:create_app", "jobs", "work", "--sleep", "0.1", *arguments)


def test_few_traces_are_queued_ahead_of_a_timeout(site_on_each_store: Site) -> None:
    site = site_on_each_store
    site.dispatch(FailsOnRequest())

    supervisor = supervise(site, "--timeout", "1", "--stop-when-empty")

    assert supervisor.wait(100) == 0, supervisor.log
    traces = read_sent(site.folder, "trace")
    assert read_sent(site.folder, "event").count("faults.fails-on-request") == 1
    assert set(traces) <= {"flask jobs work", "flask_jobs schema check", "faults.fails-on-request"}
    assert len(traces) <= 15


def test_a_worker_without_a_supervisor_sends_its_failure_before_it_kills_itself(site: Site) -> None:
    site.dispatch(FailsOnRequest())
    supervisor = supervise(site, "--grace", "60")
    worker = psutil.Process(wait_until(lambda: site.ledger("begin"), within=60)[0]["pid"])

    try:
        os.kill(supervisor.pid, signal.SIGKILL)
        wait_until(lambda: "The supervisor has exited" in supervisor.log, within=60)
    finally:
        (site.folder / "fail").touch()

    wait_until(lambda: not worker.is_running() or read_sent(site.folder, "event"), within=60)
    assert read_sent(site.folder, "event") == ["faults.fails-on-request"]
