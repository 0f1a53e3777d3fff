"""Controlling a supervisor through signals, the store and the app, and its systemd notifications."""

from __future__ import annotations

import secrets
import signal
import socket
import tempfile
import time
from itertools import pairwise
from pathlib import Path

import pytest

from tests.support.faults.app import Brief, Gated, Nap
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def test_signals_pause_and_resume_workers(site: Site) -> None:
    worker = site.supervise("--processes", "2").started()
    worker.process.send_signal(signal.SIGUSR2)
    wait_until(lambda: "Workers paused until SIGCONT." in worker.log)
    time.sleep(0.3)  # the workers are paused in the same loop iteration that logs this

    site.dispatch(Brief("one"))
    time.sleep(1)
    meanwhile = site.sizes()
    worker.process.send_signal(signal.SIGCONT)
    wait_until(lambda: site.ledger("end"))

    assert meanwhile == (1, 0, 0, 0)
    assert len(worker.children) == 2


def test_a_restart_request_stops_the_worker_after_the_current_job(site: Site) -> None:
    worker = site.supervise("--grace", "1").started()
    site.dispatch(Gated("one"))
    wait_until(lambda: site.ledger("begin"))
    site.dispatch(Brief("next"))

    site.command("restart")
    time.sleep(3)  # the supervisor polls every two seconds, and --grace does not apply to a restart
    was_alive = worker.is_alive
    site.open_gate("one", 1)

    assert worker.wait(20) == 0
    assert was_alive
    assert len(site.ledger("end", label="one")) == 1
    assert site.sizes() == (1, 0, 0, 0)
    assert "Stopping because a restart was requested: waiting for 1 running job.\n" in worker.log
    assert "worker stopping on database: a restart was requested" in worker.log
    assert "stop signal was received" not in worker.log


def test_a_stop_signal_during_a_restart_starts_the_grace_period(site: Site) -> None:
    worker = site.supervise("--grace", "0.5", "--processes", "2").started()
    site.dispatch(Gated("one"), Gated("two"))
    wait_until(lambda: len(site.ledger("begin")) == 2)
    site.command("restart")
    wait_until(lambda: "The restart is waiting for" in worker.log)

    worker.process.send_signal(signal.SIGTERM)

    assert worker.wait(20) == 1
    assert "Stopping: waiting up to 0.5 s for 2 running jobs; a second signal interrupts them.\n" in worker.log
    assert site.sizes() == (2, 0, 0, 0)


def test_an_idle_worker_that_starts_over_its_memory_limit_obeys_a_restart(
    site: Site,
) -> None:
    worker = site.work("--memory", "1").started()

    site.command("restart")

    assert worker.wait(20) == 0
    assert "a restart was requested" in worker.log


def test_maintenance_mode_holds_jobs_back_unless_forced(site: Site) -> None:
    site.config["JOBS_MAINTENANCE"] = True
    held_back = site.work().started()
    site.dispatch(Brief("one"))

    time.sleep(1)
    meanwhile = site.sizes()
    forced = site.supervise("--force", "--stop-when-empty")
    code = forced.wait()
    held_back.send(signal.SIGTERM)

    assert meanwhile == (1, 0, 0, 0)
    assert (code, len(site.ledger("end"))) == (0, 1)
    assert "faults.brief" not in held_back.log
    assert held_back.wait() == 0


def test_the_start_and_end_of_maintenance_are_logged_once(site: Site) -> None:
    flag = site.folder / "maintenance"
    flag.touch()
    worker = site.supervise(FAULTS_MAINTENANCE=str(flag)).started()
    begins, ends = "The app is in maintenance mode (JOBS_MAINTENANCE)", "Maintenance has ended"

    wait_until(lambda: begins in worker.log)
    time.sleep(2)  # the worker checks once a second
    flag.unlink()
    wait_until(lambda: ends in worker.log)
    site.dispatch(Brief("one"))
    wait_until(lambda: site.ledger("end"))

    assert (worker.log.count(begins), worker.log.count(ends)) == (1, 1)


def test_without_renewal_a_job_whose_timeout_exceeds_the_lease_fails_without_running(site: Site) -> None:
    site.connection.update(retry_after=5, renew=False)
    site.dispatch(Nap(0, limit=10), Nap(0, limit=4))

    worker = site.supervise("--timeout", "2", "--stop-when-empty")

    assert worker.wait() == 0
    (failed,) = site.failed()
    assert failed.error.type.endswith("ConfigurationError")
    assert "timeout 10 s" in failed.error.message
    assert "its lease lasts less than 4.5 s" in failed.error.message
    assert len(site.ledger("begin")) == len(site.ledger("end")) == 1


@pytest.mark.parametrize("is_abstract", [False, True])
def test_systemd_receives_ready_watchdog_and_stopping_notifications(site: Site, is_abstract: bool) -> None:
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        path = f"@{secrets.token_hex(8)}" if is_abstract else str(Path(folder) / "notify")
        listener.bind("\0" + path[1:] if is_abstract else path)
        listener.settimeout(30)
        messages: list[bytes] = []

        worker = site.supervise(NOTIFY_SOCKET=path, WATCHDOG_USEC="400000")
        while messages.count(b"WATCHDOG=1") < 4 or b"READY=1" not in messages:
            messages.append(listener.recv(100))
        was_up = "worker started" in worker.log or worker.children
        beats = [time.monotonic() for _ in range(4) if listener.recv(100) == b"WATCHDOG=1"]
        worker.send(signal.SIGTERM)
        while b"STOPPING=1" not in messages:
            messages.append(listener.recv(100))

        assert worker.wait() == 0
        assert was_up
        assert messages.count(b"READY=1") == messages.count(b"STOPPING=1") == 1
        assert messages.index(b"READY=1") > 0  # the watchdog is pinged before the first worker is ready
        assert min(later - earlier for earlier, later in pairwise(beats)) < 0.4
