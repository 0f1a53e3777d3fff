"""A stopping supervisor lets jobs finish, and releases those that take too long without using up an attempt."""

from __future__ import annotations

import signal
import time

import pytest

from flask_jobs.driver.stored import State
from flask_jobs.worker.signals import SAME_REQUEST_SECONDS
from tests.support.faults.app import Brief, Gated, RunsSubprocess
from tests.support.faults.hard_jobs import Misbehaving
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


@pytest.mark.alone
def test_ctrl_c_lets_the_job_and_its_subprocess_finish(site: Site) -> None:
    busy = site.supervise()
    idle = site.supervise("--queue", "idle", "--sleep", "60").started()
    site.dispatch(RunsSubprocess())
    wait_until(lambda: site.ledger("begin"))
    site.dispatch(Brief("next"))

    signalled_at = time.monotonic()
    idle.send(signal.SIGINT)
    idle_code, idle_took = idle.wait(), time.monotonic() - signalled_at
    busy.send(signal.SIGINT)

    assert busy.wait() == 0
    assert (idle_code, idle_took < 1) == (0, True)
    (begun,), (ended,) = site.ledger("begin"), site.ledger("end")
    assert ended["at"] - begun["at"] > 3
    assert site.sizes() == (1, 0, 0, 0)
    assert "Traceback" not in busy.log + idle.log
    assert [worker.log.count("Stopping: ") for worker in (busy, idle)] == [1, 0]
    assert busy.log.index("succeeded in") < busy.log.index("worker stopping on database: a stop signal was received")


@pytest.mark.parametrize("way", ["sleep", "swallow all"])
def test_a_second_ctrl_c_releases_the_job_without_using_an_attempt(site: Site, way: str) -> None:
    (job_id,) = site.dispatch(Misbehaving(way))
    worker = site.supervise()
    wait_until(lambda: site.ledger("begin"))

    worker.send(signal.SIGINT)
    message = "Stopping: waiting up to 30 s for 1 running job; a second signal interrupts it.\n"
    wait_until(lambda: message in worker.log)
    time.sleep(SAME_REQUEST_SECONDS)
    was_alive = worker.is_alive
    worker.send(signal.SIGINT)
    code = worker.wait(8)

    stored = site.stored(job_id)
    assert (was_alive, code) == (True, 1)
    assert f"Received a second stop signal (SIGINT); interrupting [job:{job_id}] faults.hard." in worker.log
    assert stored is not None
    assert (stored.state, stored.counters.attempts, stored.counters.interruptions) == (State.READY, 0, 1)
    assert site.sizes() == (1, 0, 0, 0)
    assert worker.log.count("Traceback") == 0
    assert site.ledger("end") == []
    (released,) = [line for line in worker.log.splitlines() if "released" in line]
    who = "worker-1" if way == "sleep" else "supervisor"
    assert f" INFO    {who} [job:{job_id}] faults.hard (queue default, attempt 1) released" in released


@pytest.mark.release
def test_interruptions_after_the_grace_period_do_not_count_as_attempts(site: Site) -> None:
    (job_id,) = site.dispatch(Gated("one"))
    for round_ in range(1, 6):
        worker = site.supervise("--tries", "2", "--grace", "1")
        wait_until(lambda expected=round_: len(site.ledger("begin")) == expected)
        worker.send(signal.SIGTERM)
        assert worker.wait(5) == 1
        assert f"--grace (1 s) has expired; interrupting [job:{job_id}] faults.gated. Increase it to let" in worker.log
        assert site.sizes() == (1, 0, 0, 0)
    interrupted = site.stored(job_id)

    site.open_gate("one", 1)
    last = site.supervise("--tries", "2", "--stop-when-empty")

    assert last.wait() == 0
    assert interrupted is not None
    assert (interrupted.counters.attempts, interrupted.counters.interruptions) == (0, 5)
    assert {line["attempt"] for line in site.ledger("begin")} == {1}
    assert len(site.ledger("end")) == 1
    assert site.sizes() == (0, 0, 0, 0)
