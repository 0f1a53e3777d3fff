"""A `flask jobs work` command under test: its processes and its expected exit code."""

from __future__ import annotations

import contextlib
import json
import os
import sys
from collections.abc import Collection
from pathlib import Path

import psutil

from tests.chaos.stores import Connection
from tests.support.faults.workers import Worker
from tests.support.processes import minimal_environment, wait_until

ROOT = Path(__file__).parents[2]

_DISCONNECT_MESSAGES = (
    "Check that the server is running and the URL",
    "was lost before the reply arrived",
    "A worker could not start",
)


class Command:
    """A supervisor and its workers, in a separate process session. `release` is a folder with another flask_jobs."""

    def __init__(
        self,
        folder: Path,
        connection: Connection,
        number: int,
        *options: str,
        app: str = "tests.chaos.app",
        release: Path | None = None,
    ) -> None:
        inherited = minimal_environment()
        path = os.pathsep.join(str(entry) for entry in (release, ROOT) if entry is not None)
        variables = {"CHAOS_FOLDER": str(folder), "CHAOS_CONNECTION": json.dumps(connection), "PYTHONPATH": path}
        flask = [sys.executable, "-m", "flask", "--app", f"{app}:create_app"]
        self._process = Worker(
            [*flask, "jobs", "work", "--sleep", "0.5", *options],
            environment={**inherited, **variables},
            folder=folder,
            log=folder / f"log-{number}",
        )
        self.release = release
        self.expects_kill = False
        self._stop_signals = 0
        self.process = psutil.Process(self._process.pid)

    @property
    def is_alive(self) -> bool:
        return self._process.is_alive

    @property
    def log(self) -> str:
        return self._process.log

    def workers(self, known: Collection[int]) -> list[psutil.Process]:
        """Return the command's worker processes whose PIDs are in `known`."""
        with contextlib.suppress(psutil.NoSuchProcess):
            return [child for child in self.process.children() if child.pid in known]
        return []

    def stop(self) -> None:
        """Ask for a graceful shutdown. Before the command has set its signal handlers, SIGTERM would kill it."""
        wait_until(lambda: "worker started" in self.log or not self.is_alive, within=120)
        with contextlib.suppress(psutil.NoSuchProcess):
            self.terminate()

    def terminate(self) -> None:
        """Send a stop signal."""
        self.process.terminate()
        self._stop_signals += 1

    def exit_error(self, *, may_be_disconnected: bool) -> str | None:
        """Wait for the command to exit, and describe the problem if it failed without being killed on purpose.

        A connection cut may hit a command during startup. It then reports the error and exits, which is acceptable.
        So is exit code 1 after a second stop signal, which interrupts the running jobs.
        """
        code = self._process.wait(60)
        if self.expects_kill or code == 0 or (code == 1 and self._stop_signals > 1 and "interrupt" in self.log):
            return None
        if (
            may_be_disconnected
            and code == 1
            and "worker started" not in self.log
            and any(map(self.log.count, _DISCONNECT_MESSAGES))
        ):
            return None
        return f"a command exited with {code}: {self.log[-2_000:]}"

    def end(self) -> None:
        """Kill the process and its children."""
        with contextlib.suppress(psutil.NoSuchProcess):
            for child in self.process.children():
                child.kill()
        self._process.end()
