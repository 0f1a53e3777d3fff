"""The processes of the demo. All of them are stopped at the end, also after an error."""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any, NoReturn

ROOT = Path(__file__).resolve().parents[2]


class DemoFailed(Exception):
    """A step of the demo did not have the expected result."""


class Process:
    """A command in the background. Its output is recorded."""

    def __init__(self, popen: subprocess.Popen[str]) -> None:
        self.lines: list[str] = []
        self._popen = popen
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    @property
    def pid(self) -> int:
        """The process id."""
        return self._popen.pid

    @property
    def has_exited(self) -> bool:
        """Whether the process has exited."""
        return self._popen.poll() is not None

    def children(self) -> list[int]:
        """The ids of the child processes."""
        table = subprocess.run(["ps", "-A", "-o", "pid=,ppid="], capture_output=True, text=True, check=True).stdout
        pairs = [line.split() for line in table.splitlines()]
        return [int(child) for child, parent in pairs if int(parent) == self.pid]

    def wait(self, timeout: float) -> int:
        """Wait until the process has exited and its output has been read, and return the exit code."""
        code = self._popen.wait(timeout)
        self._reader.join(timeout)
        return code

    def stop(self, signum: signal.Signals, *, timeout: float = 10) -> int:
        """Send the signal, wait, and return the exit code. After `timeout` seconds, send the signal again."""
        if not self.has_exited:
            self._popen.send_signal(signum)
        try:
            return self.wait(timeout)
        except subprocess.TimeoutExpired:
            self._popen.send_signal(signum)
            return self.wait(timeout)

    def wait_for_output(self, pattern: str, *, what: str) -> re.Match[str]:
        """Wait for a line that matches the pattern, and return the first match."""
        self.wait_for(lambda: self._search(pattern), what=what)
        match = self._search(pattern)
        assert match is not None
        return match

    def wait_for(self, condition: Callable[[], object], *, what: str, timeout: float = 30) -> None:
        """Wait until the condition is true. On a timeout, or if the process exits, raise `DemoFailed` with its log."""
        deadline = time.monotonic() + timeout
        while not condition():
            if self.has_exited:
                self._fail(f"The process exited with code {self.wait(timeout)}", what)
            if time.monotonic() > deadline:
                self._fail(f"Timed out after {timeout:g} seconds", what)
            time.sleep(0.05)

    def _fail(self, problem: str, what: str) -> NoReturn:
        raise DemoFailed("\n".join([f"{problem} while waiting until {what}. Output:", *self.lines]))

    def _search(self, pattern: str) -> re.Match[str] | None:
        return next((match for line in list(self.lines) if (match := re.search(pattern, line))), None)

    def _read(self) -> None:
        assert self._popen.stdout is not None
        with self._popen.stdout as lines:
            for line in lines:
                self.lines.append(line.rstrip())


class Stage:
    """The folder, the environment and the processes of one run of the demo. Leaving the block stops all processes."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.started = time.monotonic()
        self.bank_token = f"demo-{secrets.token_hex()}"
        self._processes: list[Process] = []
        self._environment = {key: value for key, value in os.environ.items() if not key.startswith("FLASK_")}
        self._environment |= {
            "FLASK_APP": "example_app",
            "FLASK_SHOP_FOLDER": str(folder),
            "FLASK_SECRET_KEY": f"demo-{secrets.token_hex()}",  # all processes of one app share it
            "FLASK_SHOP_BANK_TOKEN": self.bank_token,
            "PYTHONPATH": str(ROOT),
            "PYTHONUNBUFFERED": "1",
        }

    def __enter__(self) -> Stage:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for signum in (signal.SIGINT, signal.SIGTERM):
            signal.signal(signum, signal.SIG_IGN)  # a second Ctrl-C must not leave a process behind
        for process in self._processes:
            process.stop(signal.SIGTERM, timeout=5)

    def start(self, *command: str, **settings: str) -> Process:
        """Start a flask command in the background."""
        popen = subprocess.Popen(
            [sys.executable, "-m", "flask", *command],
            env=self._environment | settings,
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            encoding="utf-8",
            start_new_session=True,  # so that Ctrl-C reaches only the demo, which then stops the processes in order
        )
        process = Process(popen)
        self._processes.append(process)
        return process

    def flask(self, *command: str) -> list[str]:
        """Run a flask command to completion, and return the lines of its output."""
        process = self.start(*command)
        if process.wait(30):
            output = "\n".join(process.lines)
            raise DemoFailed(f"`flask {shlex.join(command)}` did not succeed:\n{output}")
        return process.lines

    def flask_json(self, *command: str) -> Any:
        """Run a flask command, and return its JSON output."""
        return json.loads("\n".join(self.flask(*command)))
