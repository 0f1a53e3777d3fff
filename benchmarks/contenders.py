"""A measured library in one configuration, and the Python environment that it is installed in."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parent.parent
PEERS = ROOT / ".venv-bench"
REQUIREMENTS = Path(__file__).parent / "requirements.txt"

OURS, NO_QUEUE = "flask_jobs", "no queue"


@dataclass(frozen=True, slots=True)
class Contender:
    """A library in one configuration. Its adapter interprets `variant`; `arguments` go to its worker command."""

    library: str
    stores: frozenset[str]
    threads: int = 1
    variant: str = ""
    arguments: str = ""

    @property
    def peer(self) -> str:
        """The name of the library's adapter and of its distribution."""
        return "bare" if self.library == NO_QUEUE else self.library.lower()

    @property
    def name(self) -> str:
        """The label of the rows that do not depend on the worker."""
        return f"{self.library}, {self.variant}" if self.variant else self.library

    @property
    def label(self) -> str:
        """The label of the rows that measure the worker."""
        threads = "1 thread" if self.threads == 1 else f"{self.threads} threads"
        return f"{self.name}, {threads}" + (f", `{self.arguments}`" if self.arguments else "")

    @property
    def python(self) -> str:
        """The path of the Python interpreter. Other libraries use a separate environment."""
        return sys.executable if self.library in (OURS, NO_QUEUE) else str(PEERS / "bin" / "python")


class SideError(Exception):
    """A measured process failed, or took too long."""


def reason(printed: str) -> str:
    """The most useful line of a failed process's output: the last exception line, or else the last line."""
    lines = [line.strip() for line in printed.splitlines() if line.strip()] or ["it printed nothing"]
    return next((line for line in reversed(lines) if re.match(r"[\w.]+(Error|Exception)\b", line)), lines[-1])


def version(library: str, python: str) -> str:
    """The version of the library in this Python environment."""
    code = f"import importlib.metadata; print(importlib.metadata.version({library!r}))"
    try:
        done = subprocess.run([python, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=60)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SideError(str(error)) from error
    if done.returncode:
        raise SideError(reason(done.stderr))
    return done.stdout.strip()


def find_installed(contenders: Sequence[Contender]) -> tuple[list[Contender], dict[str, str]]:
    """Return the installed contenders and their versions, and print the missing ones."""
    versions = {}
    for library, python in {each.peer: each.python for each in contenders if each.peer != "bare"}.items():
        try:
            versions[library] = version(library, python)
        except SideError as error:
            print(f"Left out: {library} ({error}). Run with --install to install it.")
    return [each for each in contenders if each.peer == "bare" or each.peer in versions], versions


def install(limit: float = 600) -> None:
    """Install the other libraries: all in one step or, if that fails, one by one."""
    if not (PEERS / "bin" / "python").exists():
        subprocess.run([sys.executable, "-m", "venv", str(PEERS)], check=False, timeout=limit)
    if _pip(["--requirement", str(REQUIREMENTS)], limit) is None:
        return
    for line in _requirements():
        failure = _pip(["--constraint", str(REQUIREMENTS), line], limit)
        if failure:
            print(f"{line} is not installed: {failure}", file=sys.stderr)


def _requirements() -> Iterable[str]:
    lines = REQUIREMENTS.read_text().splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def _pip(arguments: list[str], limit: float) -> str | None:
    """Run pip install. Returns the reason if it fails, else None."""
    command = [str(PEERS / "bin" / "python"), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    try:
        done = subprocess.run([*command, *arguments], capture_output=True, text=True, timeout=limit)
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    return reason(done.stderr) if done.returncode else None
