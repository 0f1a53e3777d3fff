"""Server processes that tests start, and waiting for them; those that one run of the tests shares end with it."""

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
from tests.support.ran_where import note_missing

T = TypeVar("T")

LIMIT = 15.0
"""Timeout in seconds for operations on a server."""

_RUN = "JOBS_TEST_RUN"
"""Names the folder of this run of the tests to all of its processes. It is no setting of Flask's, as FLASK_... are."""


def missing(server: str, why: str) -> NoReturn:
    """Skip the test with one clear line; where all servers must be there, fail it."""
    note_missing(server, why)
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


def free_port() -> int:
    """A port of the loopback that no process listens on."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


class ServerProcess(ABC):
    """A server of a test's own, with its data in a folder: it may be stopped, and started again where it was."""

    stopping = signal.SIGTERM
    """Asks it to end politely."""

    killing = signal.SIGKILL
    """Ends it at once."""

    def __init__(self, folder: Path, command: Sequence[str | Path], *, user: str | None = None) -> None:
        self.folder = folder
        self._command = command
        self._user = user
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The process, which runs."""
        assert self._process is not None
        return self._process.pid

    @abstractmethod
    def answers(self) -> bool:
        """Whether it serves."""

    def start(self) -> None:
        """Start, or start again with the data that was kept, and wait until it answers."""
        with (self.folder / "log").open("ab") as log:
            # A session of its own, so that Ctrl-C ends the tests first.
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
            reaper.register_server(Path(os.environ[_RUN]), self.pid, self.killing)
        wait_until(self._has_begun, what=f"the first answer of {self._command[0]}", within=60)

    def stop(self) -> None:
        """Stop politely: what it has accepted is kept."""
        self._end(self.stopping)

    def kill(self) -> None:
        """Stop at once, as a crash does."""
        self._end(self.killing)

    def signal(self, number: int) -> None:
        """Send the server's process a signal."""
        os.kill(self.pid, number)

    def _end(self, number: int) -> None:
        if self._process is not None:
            self._process.send_signal(number)
            self._process.wait(2 * LIMIT)
            self._process = None

    def _has_begun(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self.folder / "log").read_text()[-2_000:]
        return self.answers()


@contextmanager
def running_tests() -> Iterator[None]:
    """A run of the tests: the processes that it starts end with it, even if it is killed."""
    # Servers run as another user than root, who has to reach the folder.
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
    """The URL of the server that this run of the tests shares, started by the first process that asks for it."""
    run = Path(os.environ[_RUN])
    note = run / f"{name}.url"
    with (run / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not note.exists():
            folder = run / name
            folder.mkdir()
            url, server = start(folder)
            note.write_text(url)
            _children.append(server)
    return note.read_text()


# Kept, for Python warns of a child that is forgotten while it runs.
_children: list[ServerProcess] = []
