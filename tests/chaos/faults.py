"""Injects faults, and records each in the ledger with its start and end time."""

from __future__ import annotations

import random
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import psutil

from flask_jobs.driver.locks import Store
from flask_jobs.worker import stopping
from tests.chaos.command import Command
from tests.chaos.ledger import Ledger
from tests.support.processes import ServerProcess
from tests.support.proxy import Proxy

WORKERS_ONLY = {"kill worker": 6, "freeze": 1}
"""Faults that the supervisor survives, so that jobs are recovered immediately and no lease expires."""

ALL = {
    "kill worker": 8,
    "freeze": 2,
    "freeze past lease": 1,
    "kill supervisor": 1,
    "kill tree": 1,
    "terminate": 1,
    "restart": 1,
    "restart server": 1,
    "cut": 3,
    "hang": 1,
}

# Low bits that turn a PID into the id of its CPU clock; see clock_getcpuclockid(3).
_PROCESS_CPU_CLOCK = 2


@dataclass
class Faults:
    """Injects one fault at a time. `lease` is the lease duration in seconds."""

    rng: random.Random
    ledger: Ledger
    store: Store
    proxy: Proxy | None
    server: ServerProcess | None
    lease: float
    _scheduled: list[tuple[float, Callable[[], None]]] = field(default_factory=list)

    def inject(self, kind: str, commands: Sequence[Command], known: Collection[int]) -> bool:
        """Inject a fault of this kind. Return False if it has no target."""
        try:
            return self._inject(kind, commands, known)
        except psutil.NoSuchProcess:
            return False

    def end_expired(self, *, force: bool = False) -> None:
        """End the temporary faults whose duration has elapsed, or all of them with `force`."""
        now = time.monotonic()
        expired = [action for at, action in self._scheduled if force or at <= now]
        self._scheduled = [] if force else [entry for entry in self._scheduled if entry[0] > now]
        for action in expired:
            action()

    def _inject(self, kind: str, commands: Sequence[Command], known: Collection[int]) -> bool:
        if kind == "restart":
            with self._recording(kind):
                stopping.request_restart(self.store)
            return True
        if kind == "restart server":
            return self._restart_server(kind)
        if kind in ("cut", "hang"):
            return self._break_connections(kind)
        if kind in ("kill worker", "freeze", "freeze past lease"):
            workers = [worker for command in commands for worker in command.workers(known)]
            return bool(workers) and self._inject_into_worker(kind, self.rng.choice(workers))
        ready = [command for command in commands if command.is_alive and command.workers(known)]
        return bool(ready) and self._inject_into_command(kind, self.rng.choice(ready))

    def _inject_into_worker(self, kind: str, worker: psutil.Process) -> bool:
        with self._recording(kind, worker):
            worker.kill() if kind == "kill worker" else worker.suspend()
        if kind != "kill worker":
            is_long = kind == "freeze past lease"
            seconds = self.lease + 1 if is_long else self.rng.uniform(0.02, min(1.0, self.lease / 3))
            self._after(seconds, lambda: _resume(worker))
            # The run's own thread may block on a row that the frozen worker has locked, and then could not resume it.
            threading.Timer(seconds + 0.1, _resume, [worker]).start()
        return True

    def _inject_into_command(self, kind: str, command: Command) -> bool:
        if kind == "terminate":
            with self._recording(kind):
                command.terminate()
            return True
        command.expects_kill = True
        workers = command.process.children()
        if kind == "kill supervisor":
            # The kernel sends SIGHUP to an orphaned process group with a stopped member, which terminates the group.
            stopped = [worker for worker in workers if worker.status() == psutil.STATUS_STOPPED]
            with self._recording(kind, *stopped):
                command.process.kill()
            return True
        with self._recording(kind, *workers):
            for process in (command.process, *workers):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
        return True

    def _restart_server(self, kind: str) -> bool:
        if self.server is None:
            return False
        with self._recording(kind):
            self.server.stop()
            self.server.start()
        return True

    def _break_connections(self, kind: str) -> bool:
        if self.proxy is None:
            return False
        with self._recording(kind):
            if kind == "hang":
                self.proxy.freeze()
                self._after(self.rng.uniform(0.05, min(1.0, self.lease / 3)), self.proxy.thaw)
            else:
                cut = self.rng.choice([self.proxy.cut_before, self.proxy.drop_reply])
                cut(self.rng.randrange(5), matching=b"")
        return True

    @contextmanager
    def _recording(self, kind: str, *processes: psutil.Process) -> Iterator[None]:
        pids = [process.pid for process in processes]
        began, cpu_times = time.monotonic(), [_cpu_time(pid) for pid in pids]
        yield
        self.ledger.record_event("fault", at=began, until=time.monotonic(), kind=kind, pids=pids, computed=cpu_times)

    def _after(self, seconds: float, action: Callable[[], None]) -> None:
        self._scheduled.append((time.monotonic() + seconds, action))


def _resume(process: psutil.Process) -> None:
    with suppress(psutil.NoSuchProcess):
        process.resume()


def _cpu_time(pid: int) -> float | None:
    """Return the CPU seconds of the process, or None if it has exited or the platform cannot report them."""
    with suppress(OSError):
        return time.clock_gettime((~pid << 3) | _PROCESS_CPU_CLOCK) if sys.platform == "linux" else None
    return None
