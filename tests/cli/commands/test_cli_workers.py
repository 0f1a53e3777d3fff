"""Remote control with `flask jobs stop` and `flask jobs workers`, which a supervisor obeys within seconds."""

from __future__ import annotations

import getpass
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_jobs.cli import workers as module
from flask_jobs.driver.envelope import NOW, Ack, Counters, Entry, Event, Release
from tests.support.processes import wait_until
from tests.support.servers import own_prefix, required_redis

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("running_clock")]

UNKNOWN = "01890000-0000-7000-8000-000000000000"
ME = f"{getpass.getuser()}@{socket.gethostname()}"


@pytest.fixture(params=["sqlite", pytest.param("redis", marks=pytest.mark.release)])
def shop(shop: Any, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    """The shop, with its jobs in a store that is private to this test."""
    if request.param == "sqlite":
        yield shop
        return
    url = required_redis()
    with own_prefix(url) as prefix:
        shop.config = {"JOBS_DEFAULT": "redis", "JOBS_CONNECTIONS": {"redis": {"url": url, "prefix": prefix}}}
        yield shop


def supervisors(shop: Any) -> list[dict[str, Any]]:
    return list(shop.json("workers")["supervisors"])


@pytest.mark.parametrize("options", [["--threads", "1"], ["--threads", "2"], ["--preload", "--processes", "0-2"]])
def test_stopped_job_cleans_up_and_fails_permanently(shop: Any, options: list[str]) -> None:
    job_id = shop.dispatch(shop.module.Tidy())
    with shop.running("work", *options):
        wait_until(lambda: shop.notes == ["at work"])

        stopped = shop.invoke("stop", job_id, "--why", "wrong file")
        shop.dispatch(shop.module.Note("the next job"))
        wait_until(lambda: not shop.json("list")["jobs"], what="the next job to succeed, with no retry left waiting")

    (failed,) = shop.json("failed")["failed"]
    assert (stopped.exit_code, stopped.output) == (0, f"{job_id} stopped\n")
    assert shop.notes == [
        "at work",
        "tidied up: JobStopped",
        f"failed: The job was stopped by {ME}.",
        "the next job",
    ]
    assert (failed["id"], failed["attempts"], failed["hook"]) == (job_id, 1, "ran")
    assert failed["error"] == {"type": "flask_jobs.control.JobStopped", "message": f"The job was stopped by {ME}."}
    entry = shop.json("log")["actions"][0]
    assert (entry["action"], entry["subject"], entry["why"]) == ("stop", f"job {job_id}", "wrong file")


def test_stopping_an_unresponsive_thread_replaces_the_process_and_reruns_other_jobs(shop: Any) -> None:
    stubborn = shop.dispatch(shop.module.Sleep(3_600))
    shop.dispatch(shop.module.SleepOnce())
    with shop.running("work", "--threads", "2", "--timeout", "0"):
        wait_until(lambda: len(shop.notes) == 2)

        stopped = shop.json("stop", stubborn)
        wait_until(lambda: not shop.json("list")["jobs"])
        deaths = supervisors(shop)[0]["deaths"]

    assert (stopped["stopped"], deaths) == ([stubborn], [])
    assert [job["id"] for job in shop.json("failed")["failed"]] == [stubborn]
    assert shop.notes.count("asleep") == 1
    # The other job was interrupted along with the process, kept its attempt, and then ran to completion.
    first_run, second_run = (note.split(" in process ") for note in shop.notes if note != "asleep")
    assert first_run[0] == second_run[0] == "attempt 1"
    assert first_run[1] != second_run[1]


def test_a_running_job_is_shown_as_stopping_until_it_ends(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_WAIT_SECONDS", 0.0)
    job_id, other = shop.dispatch(shop.module.Note("x")), shop.dispatch(shop.module.Note("x"))
    shop.reserve(count=2)

    result = shop.invoke("stop", job_id)

    assert result.exit_code == 1
    assert f"{job_id} is still running" in result.stderr
    assert f"stopping, as requested by {ME}" in " ".join(shop.invoke("show", job_id).stdout.split())
    assert f"it is stopping, as requested by {ME}." in shop.invoke("explain", job_id).stdout
    assert {job["id"]: job.get("stopped_by") for job in shop.json("list")["jobs"]} == {job_id: ME, other: None}
    assert [line.count("stopping") for line in shop.invoke("list").stdout.splitlines()[-2:]] == [1, 0]


def test_stop_reports_jobs_that_are_not_running(shop: Any) -> None:
    waiting, (failed,) = shop.dispatch(shop.module.Note("x"), delay=60), shop.fail(1)

    document = shop.json("stop", waiting, failed, UNKNOWN, "nonsense", exit_code=1)

    assert document == {
        "connection": document["connection"],
        "stopped": [],
        "ended": [],
        "running": [],
        "waiting": [waiting],
        "unknown": [failed, UNKNOWN, "nonsense"],
    }


def test_job_released_while_being_stopped_fails_instead_of_rerunning(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    job_id = shop.dispatch(shop.module.Note("second attempt"))
    (reserved,) = shop.reserve()

    def release_job(seconds: float) -> None:
        with shop.driver() as driver:
            driver.settle([Release(reserved, NOW, Counters(attempts=1), Entry(Event.RELEASED, reserved.now, 1))])
        monkeypatch.undo()
        with shop.running("work", "--stop-when-empty") as process:
            assert process.wait(40) == 0

    monkeypatch.setattr(module.time, "sleep", release_job)
    document = shop.json("stop", job_id)

    assert document["stopped"] == [job_id]
    assert shop.notes == []


def test_job_that_succeeds_while_being_stopped_is_reported_as_ended(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    job_id = shop.dispatch(shop.module.Note("x"))
    (reserved,) = shop.reserve()

    def acknowledge(seconds: float) -> None:
        with shop.driver() as driver:
            driver.settle([Ack(reserved)])

    monkeypatch.setattr(module.time, "sleep", acknowledge)
    document = shop.json("stop", job_id, exit_code=1)

    assert (document["stopped"], document["ended"]) == ([], [job_id])


def test_workers_obey_pause_resume_and_leave_commands(shop: Any) -> None:
    with shop.running("work", "--processes", "2", "--sleep", "0.2") as process:
        wait_until(
            lambda: [worker["is_ready"] for each in supervisors(shop) for worker in each["workers"]] == [True] * 2
        )
        first, second = supervisors(shop)[0]["workers"]

        output = shop.invoke("workers", "pause", socket.gethostname(), "--why", "disk full").stdout
        wait_until(lambda: supervisors(shop)[0]["is_paused"])
        shop.dispatch(shop.module.Note("x"))
        shop.invoke("workers", "resume", str(second["pid"]))
        wait_until(lambda: shop.notes == ["x"])
        wait_until(lambda: [worker["is_paused"] for worker in supervisors(shop)[0]["workers"]] == [True, False])

        shop.invoke("workers", "leave", f"{socket.gethostname()}:{first['pid']}")
        wait_until(lambda: first["pid"] not in [worker["pid"] for worker in supervisors(shop)[0]["workers"]])
        shop.invoke("workers", "leave", str(process.pid))
        code = process.wait(40)

    assert output == (
        f"The workers of supervisor {process.pid} on {socket.gethostname()} will take no jobs until they are resumed.\n"
    )
    assert code == 0
    commands = [(entry["action"], entry["why"]) for entry in shop.json("log")["actions"]]
    assert commands == [("leave", None), ("leave", None), ("resume", None), ("pause", "disk full")]


THIS_PROCESS = pytest.param(f"{socket.gethostname()}:{os.getpid()}", id="a process that is no worker")


@pytest.mark.parametrize("text", ["web9", "1", "", "ä:b", THIS_PROCESS])
def test_unknown_worker_is_rejected(shop: Any, text: str) -> None:
    result = shop.invoke("workers", "pause", text)

    assert (result.exit_code, result.stdout) == (1, "")
    assert "No worker is named" in result.stderr
