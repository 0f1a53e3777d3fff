"""Starts server processes for tests and waits for them. Shared servers are stopped at the end of the test run."""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn, TypeVar

import pytest

from tests.support import reaper
from tests.support.server_report import record_server_missing

T = TypeVar("T")

LIMIT = 15.0
"""Timeout in seconds for operations on a server."""

_RUN = "JOBS_TEST_RUN"
"""Passes the test run's folder to its subprocesses. It avoids the prefix FLASK_, which marks Flask settings."""


def missing(server: str, why: str) -> NoReturn:
    """Skip the test because a server is unavailable. In CI, where all servers are required, fail it."""
    record_server_missing(server, why)
    if os.environ.get("CI") == "true":
        pytest.fail(why)
    pytest.skip(why)


def wait_until(
    condition: Callable[[], T], *, what: str = "the condition", within: float = 60.0, interval: float = 0.01
) -> T:
    """Poll `condition` and return its first truthy result. Fail after `within` seconds.

    The default timeout only guards against hangs, so it is long enough for a busy machine.
    """
    # Unlike time.monotonic(), this clock keeps running in tests that freeze time.
    deadline = time.clock_gettime(time.CLOCK_MONOTONIC) + within
    while not (result := condition()):
        assert time.clock_gettime(time.CLOCK_MONOTONIC) < deadline, f"Timed out after {within:g} s waiting for {what}"
        time.sleep(interval)
    return result


def minimal_environment() -> dict[str, str]:
    """Return the variables that a Python process needs to start, and to be measured by `make coverage`."""
    names = ("PATH", "HOME", "TMPDIR", "PYTHONPATH", "COVERAGE_PROCESS_CONFIG")
    return {name: os.environ[name] for name in names if name in os.environ}


def free_port() -> int:
    """Return an unused port on the loopback interface."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


class ServerProcess(ABC):
    """A server process with its own data folder. It can be stopped, and restarted with the same data and address."""

    stop_signal = signal.SIGTERM
    """The signal for a graceful shutdown."""

    kill_signal = signal.SIGKILL
    """The signal for an immediate shutdown."""

    def __init__(self, folder: Path, command: Sequence[str | Path], *, user: str | None = None) -> None:
        self.folder = folder
        self._command = command
        self._user = user
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The id of the running process."""
        assert self._process is not None
        return self._process.pid

    @abstractmethod
    def is_ready(self) -> bool:
        """Whether the server accepts connections."""

    def start(self) -> None:
        """Start or restart the server, and wait until it is ready."""
        with (self.folder / "log").open("ab") as log:
            # Use a new session, so that Ctrl-C interrupts the tests before the server.
            self._process = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                user=self._user,
                cwd=self.folder,
                start_new_session=True,
            )
        if _RUN in os.environ:
            reaper.register_server(Path(os.environ[_RUN]), self.pid, self.kill_signal)
        wait_until(self._has_started, what=f"the first answer of {self._command[0]}", within=60)

    def stop(self) -> None:
        """Shut down gracefully, preserving all accepted writes."""
        self._terminate(self.stop_signal)

    def kill(self) -> None:
        """Stop immediately, as in a crash."""
        self._terminate(self.kill_signal)

    def signal(self, number: int) -> None:
        """Send a signal to the server process."""
        os.kill(self.pid, number)

    def _terminate(self, number: int) -> None:
        if self._process is not None:
            self._process.send_signal(number)
            self._process.wait(2 * LIMIT)
            self._process = None

    def _has_started(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self.folder / "log").read_text()[-2_000:]
        return self.is_ready()


@contextmanager
def running_tests() -> Iterator[None]:
    """Wrap a test run, so that the processes it starts are terminated with it, even if it is killed."""
    # Servers run as an unprivileged user, who needs access to the folder.
    folder = Path(tempfile.mkdtemp(prefix="flask_jobs-"))
    folder.chmod(0o755)
    os.environ[_RUN] = str(folder)
    # In its own session, the reaper survives a signal to the process group of the tests.
    command = [sys.executable, "-P", reaper.__file__, str(os.getpid()), folder]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True) as process:
        try:
            yield
        finally:
            process.communicate(b"\n")


def shared(name: str, start: Callable[[Path], tuple[str, ServerProcess]]) -> str:
    """Return the URL of a server shared by the whole test run. The first process that needs the server starts it."""
    run = Path(os.environ[_RUN])
    url_file = run / f"{name}.url"
    with (run / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not url_file.exists():
            folder = run / name
            folder.mkdir()
            url, server = start(folder)
            url_file.write_text(url)
            _children.append(server)
    return url_file.read_text()


# Keep references, because Python warns when a running subprocess is garbage collected.
_children: list[ServerProcess] = []
