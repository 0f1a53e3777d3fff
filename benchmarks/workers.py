"""The worker processes of a library: start, pause, measure and stop them."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import psutil

from .contenders import ROOT, SideError, reason
from .record import Run, count, now, runs

START_LIMIT = 20.0
IDLE_LIMIT = 5.0
IDLE_CPU_SECONDS = 0.03
"""The maximum CPU time that an idle worker uses in half a second, in seconds."""


class Workers:
    """A command and all processes that it has started. Leaving the block kills them."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        self._arguments = command
        self._environment = environment
        self._recorded = Path(environment["BENCH_RECORD"])
        self._folder = Path(environment["BENCH_FOLDER"])
        self._log = self._folder / "worker.log"
        self._sessions: set[int] = set()

    def __enter__(self) -> Workers:
        self._recorded.write_bytes(b"")
        self._start()
        return self

    def _start(self) -> None:
        with self._log.open("wb") as log:
            self._command = subprocess.Popen(
                self._arguments,
                env=self._environment,
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._sessions.add(self._command.pid)

    def __exit__(self, *_error: object) -> None:
        for _ in range(100):
            left = self._processes()
            for process in left:
                _signal(process, signal.SIGKILL)
            self._command.poll()
            if not left:
                break
            time.sleep(0.02)
        self._command.wait(10)

    def recorded(self) -> list[Run]:
        """The recorded runs of the jobs."""
        return runs(self._recorded)

    def count(self) -> int:
        """The number of recorded runs."""
        return count(self._recorded)

    def forget(self) -> None:
        """Delete the recorded runs."""
        os.truncate(self._recorded, 0)

    def wait_for(self, amount: int, limit: float) -> bool:
        """Wait until `amount` jobs have run. Returns whether they did so within `limit` seconds."""
        return self._wait(lambda: count(self._recorded) >= amount, limit)

    def wait_for_first(self, amount: int = 1) -> None:
        """Wait for the first jobs. On a timeout, the error includes the worker's output."""
        if not self.wait_for(amount, START_LIMIT):
            raise SideError(f"no job has begun within {START_LIMIT:.0f} s: {self._reason()}")

    def kill_running(self, limit: float) -> float | None:
        """Kill the process whose job started last, and return the seconds until a job starts again.

        Returns None if none starts within `limit` seconds. If the command exits, it is restarted, as by a service
        manager.
        """
        before = self.recorded()
        os.kill(before[-1].pid, signal.SIGKILL)
        killed = now()
        while count(self._recorded) == len(before):
            if now() - killed > limit * 1e9:
                return None
            if self._command.poll() is not None:
                self._start()
            time.sleep(0.01)
        return (self.recorded()[-1].began - killed) / 1e9

    def wait_until_still(self, limit: float = IDLE_LIMIT) -> None:
        """Wait until the workers have been idle for half a second, for at most `limit` seconds."""
        used = [self.used()]

        def is_idle() -> bool:
            time.sleep(0.25)
            used.append(self.used())
            return len(used) > 2 and used[-1] - used[-3] <= IDLE_CPU_SECONDS

        self._wait(is_idle, limit)

    def hold(self) -> None:
        """Pause all processes."""
        for process in self._processes():
            _signal(process, signal.SIGSTOP)

    def let_go(self) -> None:
        """Resume all processes."""
        for process in self._processes():
            _signal(process, signal.SIGCONT)

    def used(self) -> float:
        """The CPU time of all processes, including their exited children, in seconds."""
        return sum(sum(process.info["cpu_times"][:4]) for process in self._processes())

    def memory(self) -> float:
        """The memory of all processes in megabytes. Shared memory counts once, if the system supports this."""
        infos = []
        for process in self._processes():
            with contextlib.suppress(psutil.NoSuchProcess):  # some libraries fork for each job
                infos.append(process.memory_full_info())
        return float(sum(getattr(info, "pss", info.rss) for info in infos)) / 1_000_000

    def _wait(self, condition: Callable[[], bool], limit: float) -> bool:
        deadline = time.monotonic() + limit
        while not condition():
            if self._command.poll() is not None:
                raise SideError(f"its worker has ended: {self._reason()}")
            if time.monotonic() > deadline:
                return False
            time.sleep(0.02)
        return True

    def _processes(self) -> list[psutil.Process]:
        """The processes of the commands' sessions, whose parents may have died, and all their children."""
        processes = list(psutil.process_iter(["ppid", "status", "cpu_times"]))
        found = {process.pid for process in processes if _session(process.pid) in self._sessions}
        children = found
        while children:
            children = {process.pid for process in processes if process.info["ppid"] in found} - found
            found |= children
        return [each for each in processes if each.pid in found and each.info["status"] != psutil.STATUS_ZOMBIE]

    def _reason(self) -> str:
        return reason(self._log.read_text(errors="replace"))


def _signal(process: psutil.Process, number: int) -> None:
    with contextlib.suppress(psutil.NoSuchProcess):
        process.send_signal(number)


def _session(pid: int) -> int | None:
    try:
        return os.getsid(pid)
    except OSError:
        return None
