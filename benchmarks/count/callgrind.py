"""Runs one row under valgrind's callgrind, and reads the counts from its output."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeVar

import psutil

from ..contenders import ROOT, SideError, reason
from ..shop.deployment import open_databases
from ..stores import STORES
from .probe import COUNTED, PRODUCER, WARM_UP
from .readings import REQUESTS, Reading, Row

T = TypeVar("T")

TIMEOUT = 600.0

BACKLOG = WARM_UP + COUNTED + 100
"""More jobs than will run, so that every fetch is full."""

# The arguments after `python -m`. Huey's scheduler would add work that depends on the elapsed time.
_WORKERS = {
    "bare": "benchmarks.shop.with_bare",
    "huey": "huey.bin.huey_consumer benchmarks.shop.with_huey.queue --quiet --no-periodic --scheduler-interval 60",
    "dramatiq": "benchmarks.shop.with_dramatiq",
    "flask_jobs": "flask --app benchmarks.shop.with_flask_jobs jobs work",
}
_VALGRIND = "valgrind --tool=callgrind --instr-atstart=no --trace-children=yes --trace-syscalls=yes --vgdb=no"


def measure(row: Row, *, keep: Path | None, cancelled: threading.Event) -> Reading:
    """Measure a row in empty databases, and copy callgrind's profiles to the folder `keep`."""
    store = next(each for each in STORES if each.name == row.store)
    with open_databases(row.contender, store) as (_, settings):
        # Nothing else is inherited, and the hash seed is fixed, because both affect the count.
        environment = {**settings, "PATH": os.environ["PATH"], "PYTHONHASHSEED": "0", "LANG": "C.UTF-8"}
        folder = Path(settings["BENCH_FOLDER"])
        _compile_marks(folder)
        if row.name not in REQUESTS:
            _fill_queue(row, environment)
        with _start(row, folder, environment) as process:
            return _Output(process, folder, cancelled).read(row, keep)


def count_round_trips(trace: str) -> int:
    """Return the number of messages sent between each pair of marks in valgrind's system call trace."""
    counted = "".join(trace.split(") sys_getsid ")[1::2])
    if not (messages := counted.count(") sys_sendto ")):
        raise SideError("Valgrind's system call trace shows no round trips.")
    return messages


def count_type_lookups(profile: str) -> int:
    """Return the instructions that CPython spent on misses of its type cache, or 0 if it was built without symbols."""
    # A profile names each function once, and then refers to it by number. The line after a call has its total cost.
    function = re.search(r"^c?fn=\((\d+)\) find_name_in_mro$", profile, re.MULTILINE)
    if function is None:
        return 0
    return sum(map(int, re.findall(rf"^cfn=\({function[1]}\).*\ncalls=.*\n\S+ (\d+)", profile, re.MULTILINE)))


def _compile_marks(folder: Path) -> None:
    command = ["cc", "-shared", "-fPIC", str(Path(__file__).with_name("marks.c")), "-o", str(folder / "marks.so")]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        error = done.stderr.partition("\n")[0]
        raise SideError(f"Could not compile marks.c. Check that valgrind's headers are installed ({error}).")


def _fill_queue(row: Row, environment: Mapping[str, str]) -> None:
    command = [row.contender.python, "-m", PRODUCER, row.contender.peer]
    request = f"{BACKLOG} invoice\n"
    done = subprocess.run(command, env=environment, cwd=ROOT, input=request, capture_output=True, text=True)
    if done.returncode:
        raise SideError(f"Could not dispatch the jobs of {row}: {reason(done.stderr)}")


@contextmanager
def _start(row: Row, folder: Path, environment: Mapping[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """Run the row's command under valgrind. Leaving the block kills it and its children."""
    valgrind = [*_VALGRIND.split(), f"--callgrind-out-file={folder}/profile.%p", f"--log-file={folder}/trace.%p"]
    library = row.contender
    arguments = [PRODUCER, library.peer] if row.name in REQUESTS else _WORKERS[library.peer].split()
    command = [*valgrind, library.python, "-m", "benchmarks.count.probe", *arguments]
    requests = folder / "requests"
    requests.write_text(f"{WARM_UP + COUNTED} {REQUESTS.get(row.name)}\n")  # workers ignore their input
    with requests.open() as stdin, (folder / "log").open("w") as log:
        process = subprocess.Popen(
            command, env=environment, cwd=ROOT, stdin=stdin, stdout=log, stderr=log, start_new_session=True
        )
    try:
        yield process
    finally:
        _kill(process)


def _kill(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is not None:
        return
    parent = psutil.Process(process.pid)
    for each in [parent, *parent.children(recursive=True)]:
        with suppress(psutil.NoSuchProcess):
            each.kill()
    process.wait()


class _Output:
    """The files that valgrind and the probe write for a running command."""

    def __init__(self, process: subprocess.Popen[bytes], folder: Path, cancelled: threading.Event) -> None:
        self._process = process
        self._folder = folder
        self._cancelled = cancelled

    def read(self, row: Row, keep: Path | None) -> Reading:
        done = self._wait_for(lambda: next(self._folder.glob("done.*"), None))
        pid = int(done.suffix.removeprefix("."))
        name = f"callgrind.out.{row.store}.{row.name}"
        instructions = self._read_instructions(pid, copy=keep / name if keep else None) / COUNTED
        type_lookups = count_type_lookups((self._folder / f"profile.{pid}.1").read_text(errors="replace")) / COUNTED
        has_supervisor = pid != self._process.pid
        if has_supervisor:
            self._process.send_signal(signal.SIGRTMIN)
            total = self._read_instructions(self._process.pid, copy=keep / f"{name}.supervisor" if keep else None)
            instructions += total / (WARM_UP + COUNTED)
        trace = (self._folder / f"trace.{pid}").read_text(errors="replace")
        return Reading(round(instructions), count_round_trips(trace) / COUNTED, round(type_lookups))

    def _read_instructions(self, pid: int, *, copy: Path | None) -> int:
        profile = self._folder / f"profile.{pid}.1"
        total = self._wait_for(lambda: _read_total(profile))
        if copy:
            shutil.copyfile(profile, copy)
        return total

    def _wait_for(self, find: Callable[[], T | None]) -> T:
        deadline = time.monotonic() + TIMEOUT
        while (found := find()) is None:
            if self._process.poll() is not None:
                raise SideError(f"The measured command has exited: {self._read_reason()}")
            if time.monotonic() > deadline:
                raise SideError(f"The measured command did not finish within {TIMEOUT:.0f} s: {self._read_reason()}")
            if self._cancelled.wait(0.2):
                raise SideError("The measurement was cancelled.")
        return found

    def _read_reason(self) -> str:
        return reason((self._folder / "log").read_text(errors="replace"))


def _read_total(profile: Path) -> int | None:
    """Return the instructions in a profile, or None until callgrind has written its last line."""
    if not profile.exists():
        return None
    found = re.search(rb"^totals: (\d+)\n", profile.read_bytes(), re.MULTILINE)
    return int(found[1]) if found else None
