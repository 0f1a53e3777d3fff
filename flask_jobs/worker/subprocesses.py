"""Finds and kills the subprocesses of one job. Finding running processes requires Linux's `/proc`."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from .. import clock
from ..execution.frames import walk_errors

THIS_THREAD_ONLY = 0x2000_0000
"""Linux's `__WNOTHREAD` for `waitid`: ignore the children of other threads."""


@dataclass(frozen=True, slots=True)
class Process:
    """A process table entry. `started` is the start time in clock ticks since boot, used to detect pid reuse."""

    pid: int
    parent: int
    started: int


def list_processes() -> list[Process]:
    """Read the process table."""
    return [process for folder in Path("/proc").glob("[0-9]*") if (process := _read(int(folder.name)))]


def find_process_trees(parent: int, *, since: float) -> dict[int, list[Process]]:
    """Return the process trees of the children of `parent` started after `since` (monotonic), keyed by pid."""
    processes = list_processes() if hasattr(time, "clock_gettime") and hasattr(time, "CLOCK_BOOTTIME") else []
    if not processes:
        return {}
    uptime = time.clock_gettime(time.CLOCK_BOOTTIME) - (clock.monotonic() - since)
    first_tick = int(uptime * os.sysconf("SC_CLK_TCK"))
    trees = {child.pid: [child] for child in processes if child.parent == parent and child.started >= first_tick}
    for tree in trees.values():
        for member in tree:
            tree.extend(process for process in processes if process.parent == member.pid)
    return trees


def kill_processes(processes: Iterable[Process]) -> None:
    """Kill the given processes if they still exist."""
    for process in processes:
        if (current := _read(process.pid)) and current.started == process.started:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(process.pid, signal.SIGKILL)


def is_child_of_this_thread(pid: int) -> bool:
    """Whether the calling thread started the process and has not reaped it."""
    try:
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT | THIS_THREAD_ONLY)
    except OSError:
        return False
    return True


def find_children_of_thread(native_id: int) -> list[int]:
    """Return the pids of the processes that a thread started. Empty on kernels without `CONFIG_PROC_CHILDREN`."""
    with suppress(OSError):
        return [int(pid) for pid in Path(f"/proc/self/task/{native_id}/children").read_bytes().split()]
    return []


def find_pids_on_stack(frame: FrameType | None) -> Iterator[int]:
    """Yield the pids of `Popen` objects in the stack's local variables, for example inside `subprocess.run`."""
    while frame is not None:
        for value in list(frame.f_locals.values()):
            if issubclass(type(value), subprocess.Popen):  # `isinstance` would resolve proxies
                yield getattr(value, "pid", 0)
        frame = frame.f_back


def find_exit_codes(error: BaseException) -> set[int]:
    """Return the exit codes of the subprocesses in an error, its causes and the local variables of their tracebacks."""
    kinds: tuple[type, ...] = (subprocess.CalledProcessError, subprocess.CompletedProcess, subprocess.Popen)
    if async_process := getattr(sys.modules.get("asyncio.subprocess"), "Process", None):
        kinds += (async_process,)
    values: list[object] = []
    for cause in walk_errors([error]):
        values.append(cause)
        for frame, _ in traceback.walk_tb(cause.__traceback__):
            values.extend(frame.f_locals.values())
    codes = (getattr(value, "returncode", None) for value in values if issubclass(type(value), kinds))
    return {code for code in codes if isinstance(code, int)}


def is_from_broken_pool(error: BaseException) -> bool:
    """Whether the error or one of its causes reports that a process of a `ProcessPoolExecutor` has died."""
    kind = getattr(sys.modules.get("concurrent.futures.process"), "BrokenProcessPool", None)
    return kind is not None and any(isinstance(cause, kind) for cause in walk_errors([error]))


def _read(pid: int) -> Process | None:
    with suppress(OSError, IndexError):  # the process has just exited
        # The name of the program comes first, in parentheses, and may contain any character.
        fields = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
        return Process(pid, int(fields[1]), int(fields[19]))
    return None
