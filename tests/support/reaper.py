"""Cleans up after a test run, even a killed one: terminates its processes and deletes its folder.

`python reaper.py PID FOLDER` waits until its parent, PID, exits or writes to its standard input.
"""

from __future__ import annotations

import json
import os
import select
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

_SERVERS = "servers.jsonl"


def register_server(folder: Path, pid: int, stop_signal: int) -> None:
    """Have this folder's reaper send `stop_signal` to the server, if it is still running at cleanup."""
    with (folder / _SERVERS).open("a") as servers:
        servers.write(json.dumps([pid, psutil.Process(pid).create_time(), stop_signal]) + "\n")


def is_alive(process: psutil.Process) -> bool:
    """Whether the process has not exited. In a container, an orphan may stay a zombie."""
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def main(parent: int, folder: Path) -> None:
    descendants = _track_descendants(parent)
    servers = dict(_registered_servers(folder))
    for process in descendants - servers.keys():
        _send(process, signal.SIGSTOP)  # so that no test starts anything new
    servers.update(_registered_servers(folder))
    for process in [*descendants, *servers]:
        descendants |= _descendants_of(process.pid) if is_alive(process) else set()
    for process in [*servers, *descendants - servers.keys()]:
        _send(process, servers.get(process, signal.SIGKILL))
    deadline = time.monotonic() + 5
    while any(map(is_alive, servers)) and time.monotonic() < deadline:
        time.sleep(0.02)
    for server in servers:
        _send(server, signal.SIGKILL)
    shutil.rmtree(folder, ignore_errors=True)


def _track_descendants(parent: int) -> set[psutil.Process]:
    """Collect them until the run ends. Afterwards they have another parent, and many have their own session."""
    found: set[psutil.Process] = set()
    has_ended = False
    while not has_ended and os.getppid() == parent:
        has_ended = bool(select.select([sys.stdin], [], [], 1)[0])
        found = set(filter(is_alive, found)) | _descendants_of(parent)
    return found


def _descendants_of(pid: int) -> set[psutil.Process]:
    """Only those started during the run: a shell may have given pytest an older child, such as `tee`."""
    reaper = psutil.Process()
    with suppress(psutil.NoSuchProcess):
        children = psutil.Process(pid).children(recursive=True)
        return {child for child in children if child != reaper and child.create_time() >= reaper.create_time()}
    return set()


def _registered_servers(folder: Path) -> Iterator[tuple[psutil.Process, int]]:
    path = folder / _SERVERS
    for pid, created, stop_signal in map(json.loads, path.read_text().splitlines() if path.exists() else []):
        with suppress(psutil.NoSuchProcess):
            if (server := psutil.Process(pid)).create_time() == created:  # else the pid was reused
                yield server, stop_signal


def _send(process: psutil.Process, number: int) -> None:
    with suppress(psutil.NoSuchProcess):
        process.send_signal(number)


if __name__ == "__main__":
    main(int(sys.argv[1]), Path(sys.argv[2]))
