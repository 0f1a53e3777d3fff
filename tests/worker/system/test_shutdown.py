"""A stop signal lets the running job finish. A second one releases it without using up an attempt."""

from __future__ import annotations

import signal
import time

import psutil
import pytest

from flask_jobs.driver.stored import State
from flask_jobs.worker.signals import SAME_REQUEST_SECONDS
from tests.support.faults.app import Brief, Gated, RunsSubprocess
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def test_ctrl_c_reaches_the_whole_process_group_and_the_job_completes(site: Site) -> None:
    busy = site.work()
    idle = site.work("--queue", "idle", "--sleep", "600").started()
    site.dispatch(RunsSubprocess(seconds=600))
    wait_until(lambda: any(child.name() == "sleep" for child in psutil.Process(busy.pid).children(recursive=True)))
    site.dispatch(Brief("next"))

    idle.send(signal.SIGINT)
    idle_code = idle.wait()
    busy.send(signal.SIGINT)

    assert busy.wait() == 0
    assert idle_code == 0
    assert len(site.ledger("begin")) == len(site.ledger("end")) == 1
    assert site.sizes() == (1, 0, 0, 0)
    assert "Traceback" not in busy.log + idle.log


def test_a_second_ctrl_c_releases_the_job_without_using_an_attempt(site: Site) -> None:
    (job_id,) = site.dispatch(Gated("one"))
    worker = site.work()
    wait_until(lambda: site.ledger("begin"))

    worker.send(signal.SIGINT)
    wait_until(lambda: "Stopping: waiting for 1 running job; a second signal interrupts it.\n" in worker.log)
    time.sleep(SAME_REQUEST_SECONDS)
    was_alive = worker.is_alive
    worker.send(signal.SIGINT)
    code = worker.wait()

    stored = site.stored(job_id)
    assert was_alive
    assert "Received a second stop signal (SIGINT); interrupting 1 running job." in worker.log
    assert code == 1
    assert stored is not None
    assert (stored.state, stored.counters.attempts, stored.counters.interruptions) == (State.READY, 0, 1)
    assert site.sizes() == (1, 0, 0, 0)
    assert worker.log.count("Traceback") == 0


@pytest.mark.release
def test_interruptions_do_not_count_as_attempts(site: Site) -> None:
    (job_id,) = site.dispatch(Gated("one"))
    for round_ in range(1, 6):
        worker = site.work("--tries", "2")
        wait_until(lambda expected=round_: len(site.ledger("begin")) == expected)
        worker.send(signal.SIGTERM)
        wait_until(lambda stopping=worker: "Stopping: " in stopping.log)
        time.sleep(SAME_REQUEST_SECONDS)
        worker.send(signal.SIGQUIT)
        assert worker.wait() == 1
        assert site.sizes() == (1, 0, 0, 0)
    interrupted = site.stored(job_id)

    site.open_gate("one", 1)
    last = site.work("--tries", "2", "--stop-when-empty")

    assert last.wait() == 0
    assert interrupted is not None
    assert (interrupted.counters.attempts, interrupted.counters.interruptions) == (0, 5)
    assert {line["attempt"] for line in site.ledger("begin")} == {1}
    assert len(site.ledger("end")) == 1
    assert site.sizes() == (0, 0, 0, 0)


@pytest.mark.alone  # measures the time to exit
def test_an_idle_worker_exits_within_a_second(site: Site) -> None:
    worker = site.work("--sleep", "60").started()
    signalled_at = time.monotonic()

    worker.send(signal.SIGTERM)

    assert worker.wait() == 0
    assert time.monotonic() - signalled_at < 1
    assert "Stopping" not in worker.log


def test_a_stopping_worker_waits_for_the_jobs_in_all_threads(site: Site) -> None:
    site.dispatch(Gated("one"), Gated("two"))
    worker = site.work("--threads", "3")
    wait_until(lambda: len(site.ledger("begin")) == 2)

    worker.send(signal.SIGTERM)
    wait_until(lambda: "Stopping: waiting for 2 running jobs; a second signal interrupts them.\n" in worker.log)
    for label in ("one", "two"):
        site.open_gate(label, 1)

    assert worker.wait() == 0
    assert worker.log.count("Stopping") == 1
