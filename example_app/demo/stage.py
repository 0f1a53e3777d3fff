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
import textwrap
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any

ROOT = Path(__file__).resolve().parents[2]


WIDTH = 80
"""The width of the output, in columns."""


class DemoFailed(Exception):
    """A step of the demo did not have the expected result."""


class Process:
    """A command in the background. Its output is printed and recorded."""

    def __init__(self, title: str, popen: subprocess.Popen[str], *, shown: bool) -> None:
        self.title = title
        self.lines: list[str] = []
        self._popen = popen
        self._shown = shown
        self._in_traceback = False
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

    def found(self, pattern: str) -> re.Match[str] | None:
        """The first match in the output so far."""
        return next((match for line in list(self.lines) if (match := re.search(pattern, line))), None)

    def _read(self) -> None:
        assert self._popen.stdout is not None
        with self._popen.stdout as lines:
            for line in lines:
                if self._shown:
                    self._show(line.rstrip())
                self.lines.append(line.rstrip())  # append after printing, because other code waits for the line

    def _show(self, line: str) -> None:
        if line.startswith("Traceback "):
            self._in_traceback = True
            line = "  (its traceback is left out here; it is kept with the failed job)"
        elif self._in_traceback:
            self._in_traceback = line.startswith(" ")
            return
        say(line, begin=f"    {self.title}", indent="  ")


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
            "COLUMNS": str(WIDTH - 4),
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

    def start(self, title: str, *command: str, shown: bool = True, **settings: str) -> Process:
        """Start a flask command in the background."""
        show_command(command, settings)
        return self._spawn(f"{title} │ ", command, settings, shown=shown)

    def flask(self, *command: str) -> None:
        """Run a flask command to completion, and show its output."""
        show_command(command, {})
        self._finish(self._spawn("", command, {}, shown=True), command)

    def flask_until(self, *command: str, text: str) -> None:
        """Repeat a flask command until its output contains the text, and show that output."""
        lines: list[str] = []

        def has_text() -> bool:
            lines[:] = self._output(command)
            return text in " ".join(lines)

        self.wait_for(has_text, what=f"`flask {shlex.join(command)}` says {text!r}")
        show_command(command, {})
        for line in lines:
            say(line, indent="  ")

    def flask_json(self, *command: str) -> Any:
        """Run a flask command, and return its JSON output."""
        return json.loads("\n".join(self._output(command)))

    def wait_for(self, condition: Callable[[], object], *, what: str, timeout: float = 30) -> None:
        """Wait until the condition is true. After `timeout` seconds, raise `DemoFailed` with the description `what`."""
        deadline = time.monotonic() + timeout
        while not condition():
            if time.monotonic() > deadline:
                raise DemoFailed(f"Timed out after {timeout:g} seconds: {what}.")
            time.sleep(0.05)

    def _output(self, command: tuple[str, ...]) -> list[str]:
        process = self._spawn("", command, {}, shown=False)
        self._finish(process, command)
        return process.lines

    def _spawn(self, title: str, command: tuple[str, ...], settings: dict[str, str], *, shown: bool) -> Process:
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
        process = Process(title, popen, shown=shown)
        self._processes.append(process)
        return process

    def _finish(self, process: Process, command: tuple[str, ...]) -> None:
        if process.wait(30):
            output = "\n".join(process.lines)
            raise DemoFailed(f"`flask {shlex.join(command)}` did not succeed:\n{output}")


def show_command(command: tuple[str, ...], settings: dict[str, str]) -> None:
    """Print a command as typed in a shell."""
    words = [*(f"{key}={value}" for key, value in settings.items()), f"flask {shlex.join(command)}"]
    print()
    say(" ".join(words), begin="  $ ", indent="  ")


def say(line: str, *, begin: str = "    ", indent: str = "") -> None:
    """Print a line with the prefix `begin`. Longer text is wrapped, and continued lines are indented by `indent`."""
    if len(begin) + len(line) > WIDTH:
        words = textwrap.TextWrapper(WIDTH - len(begin), break_long_words=False, break_on_hyphens=False)
        words.subsequent_indent = indent
        line = f"\n{begin}".join(words.wrap(line))
    print(f"{begin}{line}".rstrip(), flush=True)
