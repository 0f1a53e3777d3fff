"""Run real worker processes for the app in `app.py`, and observe them."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil
from flask import Flask

from flask_jobs import Job
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import Driver
from flask_jobs.driver.stored import FailedJob, StoredJob
from tests.support.processes import minimal_environment, wait_until

from .app import create_app, db, jobs

APP = Path(__file__).parent / "app.py"


class Worker:
    """A `flask jobs ...` process in its own process group, with its stderr captured as the log."""

    def __init__(self, command: list[str], *, environment: dict[str, str], folder: Path, log: Path) -> None:
        self._log = log
        with log.open("w") as stderr, log.with_suffix(".out").open("w") as stdout:
            self.process = subprocess.Popen(
                command,
                env=environment,
                cwd=folder,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
            )

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def log(self) -> str:
        return self._log.read_text()

    @property
    def output(self) -> str:
        return self._log.with_suffix(".out").read_text()

    @property
    def is_alive(self) -> bool:
        return self.process.poll() is None

    def lines(self, level: str) -> list[str]:
        """Return the log lines at this level."""
        return [line for line in self.log.splitlines() if re.match(rf"\S+Z {level} ", line)]

    def started(self) -> Worker:
        """Wait until the worker has started, and return it."""
        wait_until(lambda: "worker started" in self.log or not self.is_alive)
        assert self.is_alive, self.log
        return self

    def send(self, number: signal.Signals) -> None:
        """Signal the worker's process group, as a terminal does."""
        os.killpg(self.pid, number)

    def wait(self, limit: float = 60) -> int:
        """Wait for the process to exit, and return its exit code."""
        return self.process.wait(limit)

    @property
    def children(self) -> list[int]:
        """The pids of its live child processes."""
        if not self.is_alive:
            return []
        return [child.pid for child in psutil.Process(self.pid).children() if _is_alive(child)]

    def send_all(self, number: signal.Signals) -> None:
        """Signal the process groups of the worker and all its children, to simulate a host failure."""
        for pid in [self.pid, *self.children]:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pid, number)

    def end(self) -> None:
        """Kill the process and its children if it is still running."""
        if self.is_alive:
            self.send_all(signal.SIGKILL)
            self.process.wait(60)  # can be slow on a busy machine


class Site:
    """An app in its own folder, used both by the test process and by worker processes."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.name = "database"
        self.connection: dict[str, Any] = {}
        self.config: dict[str, Any] = {}
        self.environment: dict[str, str] = {}
        self.workers: list[Worker] = []
        self._app: Flask | None = None

    @property
    def app(self) -> Flask:
        if self._app is None:
            self._app = create_app(str(self.folder), self._config)
            with self._app.app_context():
                db.create_all()
                jobs.driver().prepare()
        return self._app

    @contextmanager
    def driver(self) -> Iterator[Any]:
        """The driver of the app in this process."""
        with self.app.app_context():
            driver: Driver = jobs.driver()
            yield driver

    def dispatch(self, *dispatched: Job, **options: Any) -> list[str]:
        """Dispatch the jobs in one call, and return their ids."""
        with self.app.app_context():
            return [one.id for one in jobs.dispatch_many(dispatched, **options)]

    def work(self, *arguments: str, **environment: str) -> Worker:
        """Start a worker without a supervisor. It is killed at the end of the test.

        If it dies, no supervisor settles its jobs, as when a whole host fails.
        """
        return self.flask("jobs", "work", "--in-process", "--sleep", "1", *arguments, **environment)

    def supervise(self, *arguments: str, **environment: str) -> Worker:
        """Start a supervisor with its workers, as in production. All are killed at the end of the test."""
        return self.flask("jobs", "work", "--sleep", "1", *arguments, **environment)

    def flask(self, *arguments: str, **environment: str) -> Worker:
        """Start `flask ...` as a subprocess."""
        _ = self.app  # creates the tables
        command = [sys.executable, "-m", "flask", "--app", f"{APP}:create_app", *arguments]
        inherited = minimal_environment()
        ours = {"FAULTS_FOLDER": str(self.folder), "FAULTS_CONFIG": json.dumps(self._config)}
        worker = Worker(
            command,
            environment={**inherited, **ours, **self.environment, **environment},
            folder=self.folder,
            log=self.folder / f"log-{len(self.workers)}",
        )
        self.workers.append(worker)
        return worker

    def command(self, *arguments: str) -> str:
        """Run `flask jobs ...` in this process, assert that it succeeds, and return its output."""
        result = self.app.test_cli_runner().invoke(jobs_cli, arguments)
        assert result.exit_code == 0, result.output
        return result.stdout

    def drain(self, *arguments: str) -> None:
        """Run all due jobs in this process."""
        self.command("work", "--stop-when-empty", *arguments)

    def open_gate(self, label: str, attempt: int) -> None:
        """Let this attempt of a gated job finish."""
        (self.folder / f"{label}-{attempt}").touch()

    def ledger(self, event: str | None = None, **fields: Any) -> list[dict[str, Any]]:
        """Return the ledger entries that match `event` and `fields`."""
        path = self.folder / "ledger"
        # The last line may be only partly written.
        lines = path.read_text().splitlines(keepends=True) if path.exists() else []
        entries = [json.loads(line) for line in lines if line.endswith("\n")]
        criteria = fields if event is None else {"event": event, **fields}
        return [entry for entry in entries if criteria.items() <= entry.items()]

    def stored(self, job_id: str) -> StoredJob | None:
        """Return the stored job, or None."""
        with self.driver() as driver:
            found: StoredJob | None = driver.find(job_id)
            return found

    def failed(self) -> list[FailedJob]:
        with self.driver() as driver:
            return list(driver.failed(limit=1_000))

    def sizes(self) -> tuple[int, int, int, int]:
        """How many jobs are ready, delayed, reserved and failed."""
        with self.driver() as driver:
            size = driver.size("default")
            return size.ready, size.delayed, size.reserved, driver.count_failed()

    def close(self) -> None:
        """Kill all workers and close the connections."""
        with contextlib.ExitStack() as stack:  # kill the others even if one cannot be killed
            stack.callback(self.reset_app)
            for worker in self.workers:
                stack.callback(worker.end)

    def reset_app(self) -> None:
        """Close the app in this process. The next use creates a new one with the current settings."""
        if self._app is not None:
            with self._app.app_context():
                self._app.extensions["flask_jobs"].connections.close()
                for engine in db.engines.values():
                    engine.dispose()
        self._app = None

    @property
    def _config(self) -> dict[str, Any]:
        return {"JOBS_DEFAULT": self.name, "JOBS_CONNECTIONS": {self.name: self.connection}, **self.config}


def _is_alive(process: psutil.Process) -> bool:
    try:
        return bool(process.status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:  # it has exited since it was listed
        return False
