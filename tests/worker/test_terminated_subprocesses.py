"""Which errors count as an interruption, because the shutdown has terminated the job's subprocess."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor

import pytest

from flask_jobs import Job, current_job
from tests.support.in_memory.worker_harness import WorkerHarness

TERMINATED = "kill -TERM $$"


def run(script: str) -> None:
    subprocess.run(["sh", "-c", script], check=True)


def check_result(script: str) -> None:
    result = subprocess.run(["sh", "-c", script], check=False)
    raise RuntimeError(result.returncode)


def run_in_task_group(script: str) -> None:
    async def convert() -> None:
        process = await asyncio.create_subprocess_shell(script)
        raise RuntimeError(await process.wait())

    async def convert_all() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(convert())

    asyncio.run(convert_all())


def run_in_process_pool(script: str) -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        pool.submit(os.execlp, "sh", "sh", "-c", script).result()


def wrap_error(script: str) -> None:
    try:
        run(script)
    except subprocess.CalledProcessError:
        raise RuntimeError from None


def fail_explicitly(script: str) -> None:
    try:
        run(script)
    except subprocess.CalledProcessError as error:
        current_job.fail(error)


@pytest.mark.parametrize(
    ("call", "script", "expected"),
    [
        (run, TERMINATED, "job-released"),
        (run, "exit 143", "job-released"),
        (run, "exit 255", "job-released"),
        (check_result, TERMINATED, "job-released"),
        (run_in_task_group, TERMINATED, "job-released"),
        (run_in_process_pool, TERMINATED, "job-released"),
        (wrap_error, TERMINATED, "job-released"),
        (run, "exit 1", "job-failed"),
        (run, "kill -KILL $$", "job-failed"),
        (fail_explicitly, TERMINATED, "job-failed"),
    ],
)
def test_the_exit_code_decides_the_outcome_during_a_shutdown(
    harness: WorkerHarness, call: Callable[[str], None], script: str, expected: str
) -> None:
    def handle(self: Job) -> None:
        signal.raise_signal(signal.SIGTERM)
        call(script)

    harness.register("demo", handle, max_attempts=1)
    harness.store.add("demo")

    harness.work()

    assert expected in harness.signals()


@pytest.mark.parametrize("call", [run, run_in_process_pool])
def test_the_signal_may_reach_the_subprocess_first(
    harness: WorkerHarness, call: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    def handle(self: Job) -> None:
        try:
            call(TERMINATED)
        finally:
            threading.Timer(0.05, worker.stop).start()

    monkeypatch.setattr("flask_jobs.worker.abort.SAME_REQUEST_SECONDS", 30)
    harness.register("demo", handle, max_attempts=1)
    harness.store.add("demo")
    worker = harness.worker()

    worker.run()

    assert "job-interrupted" in harness.signals()


@pytest.mark.parametrize(("call", "script"), [(run, TERMINATED), (run, "exit 255"), (run_in_process_pool, TERMINATED)])
def test_the_job_fails_if_there_is_no_shutdown(
    harness: WorkerHarness, call: Callable[[str], None], script: str
) -> None:
    harness.register("demo", lambda self: call(script), max_attempts=1)
    harness.store.add("demo")

    harness.work()

    assert "job-failed" in harness.signals()
