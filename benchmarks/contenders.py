"""The measured libraries, with their stores, options and Python environments."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from .stores import Place

ROOT = Path(__file__).parent.parent
PEERS = ROOT / ".venv-bench"
REQUIREMENTS = Path(__file__).parent / "requirements.txt"

OURS = "flask_jobs"
BARE = "bare loop"

ONE_PROCESS = frozenset({"dispatch and drain"})
THROUGHPUT = ONE_PROCESS | {"two processes"}
PROCESSES = frozenset({"idle", "death", "ten processes"})
COMPARED = THROUGHPUT | {"idle", "sleeping"}


@dataclass(frozen=True, slots=True)
class Contender:
    """A library in one configuration. `options` holds flask_jobs settings, with {} for the connection's name."""

    name: str
    peer: str
    stores: frozenset[str]
    option: str = ""
    options: Mapping[str, str] = field(default_factory=dict)
    measures: frozenset[str] = COMPARED

    @property
    def python(self) -> str:
        """The path of the Python interpreter. Other libraries use a separate environment."""
        return sys.executable if self.peer in ("flask_jobs", "bare") else str(PEERS / "bin" / "python")

    def environment(self, store: str, place: Place, folder: Path, recorded: Path) -> dict[str, str]:
        """The environment variables of the processes."""
        connection = "redis" if store == "Redis" else "database"
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("FLASK_", "PYTHON"))}
        return {
            **inherited,
            "PYTHONPATH": str(ROOT),
            "BENCH_STORE": store,
            "BENCH_URL": place.url,
            "BENCH_OPTION": self.option,
            "BENCH_FOLDER": str(folder),
            "BENCH_RECORD": str(recorded),
            **place.environment,
            **{name.format(connection): value for name, value in self.options.items()},
        }


class SideError(Exception):
    """A measured process failed, or took too long."""


def run_side(contender: Contender, environment: Mapping[str, str], *action: object, limit: float = 60) -> object:
    """Run `benchmarks.side`, and return the JSON value that it prints."""
    command = [contender.python, "-m", "benchmarks.side", contender.peer, *map(str, action)]
    try:
        done = subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, timeout=limit)
    except subprocess.TimeoutExpired:
        raise SideError(f"{action[0]} took longer than {limit:.0f} s") from None
    if done.returncode:
        raise SideError(f"{action[0]}: {reason(done.stderr)}")
    return json.loads(done.stdout.splitlines()[-1])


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


def _on(*stores: str) -> frozenset[str]:
    return frozenset(stores)


EVERYWHERE = _on("Redis", "PostgreSQL", "SQLite", "MariaDB")

CONTENDERS = (
    Contender(OURS, "flask_jobs", EVERYWHERE | {"RabbitMQ"}, measures=COMPARED | PROCESSES),
    Contender("… JOBS_SIGN off", "flask_jobs", EVERYWHERE, options={"FLASK_JOBS_SIGN": "false"}, measures=ONE_PROCESS),
    Contender(
        "… prefetch 1",
        "flask_jobs",
        EVERYWHERE,
        options={"FLASK_JOBS_CONNECTIONS__{}__prefetch": "1"},
        measures=ONE_PROCESS,
    ),
    Contender(
        "… after_commit off",
        "flask_jobs",
        EVERYWHERE,
        options={"FLASK_JOBS_CONNECTIONS__{}__after_commit": "false"},
        measures=ONE_PROCESS,
    ),
    Contender("… --preload", "flask_jobs", _on("Redis", "PostgreSQL"), option="--preload", measures=PROCESSES),
    Contender(
        "… classic queues",
        "flask_jobs",
        _on("RabbitMQ"),
        options={"FLASK_JOBS_CONNECTIONS__rabbit__queue_type": "classic"},
        measures=ONE_PROCESS,
    ),
    Contender("RQ", "rq", _on("Redis"), measures=COMPARED - {"sleeping"}),  # 32 processes would mostly measure forks
    Contender("RQ, SimpleWorker", "rq", _on("Redis"), option="rq.SimpleWorker"),
    Contender("Celery", "celery", _on("Redis", "RabbitMQ"), measures=COMPARED - {"sleeping"}),
    Contender("Celery, solo", "celery", _on("Redis"), option="solo", measures=ONE_PROCESS),
    Contender("Celery, threads", "celery", _on("Redis"), option="threads", measures=_on("sleeping")),
    Contender("Celery, confirmed", "celery", _on("RabbitMQ"), option="confirmed", measures=ONE_PROCESS),
    Contender("Dramatiq", "dramatiq", _on("Redis", "RabbitMQ")),
    Contender("Dramatiq, confirmed", "dramatiq", _on("RabbitMQ"), option="confirmed", measures=ONE_PROCESS),
    Contender("Huey", "huey", _on("Redis", "PostgreSQL", "SQLite")),
    Contender("Taskiq", "taskiq", _on("Redis")),
    Contender("SAQ", "saq", _on("Redis", "PostgreSQL")),
    Contender("Procrastinate", "procrastinate", _on("PostgreSQL")),
    Contender("PgQueuer", "pgqueuer", _on("PostgreSQL")),
    Contender(BARE, "bare", EVERYWHERE, measures=THROUGHPUT),
)
