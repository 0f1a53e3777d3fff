"""The supervisor's interface to the operating system: signals, systemd, kernel limits and orphaned processes."""

from __future__ import annotations

import contextlib
import math
import os
import select
import signal
import socket
from collections.abc import Collection, Iterator
from types import FrameType

from .. import clock
from .._internal.threads import install_handler, restore_handler
from ..worker.memory import read_control_group
from ..worker.signals import STOP_SIGNALS, ShutdownRequests, handled_stop_signals, inherit_requests
from ..worker.subprocesses import THIS_THREAD_ONLY, list_processes


class SupervisorSignals:
    """Records stop signals, and tracks whether the workers should pause (SIGUSR2) or resume (SIGCONT)."""

    def __init__(self) -> None:
        self.requests = ShutdownRequests()
        self.is_paused = False
        self._reading = -1

    @contextlib.contextmanager
    def handling(self) -> Iterator[None]:
        """Handle the signals during the `with` block."""
        self.requests = inherit_requests()
        with contextlib.ExitStack() as stack:
            self._reading, writing = os.pipe()
            for descriptor in (self._reading, writing):
                stack.callback(os.close, descriptor)
                os.set_blocking(descriptor, False)
            stack.callback(signal.set_wakeup_fd, signal.set_wakeup_fd(writing, warn_on_full_buffer=False))
            for number in (*handled_stop_signals(), signal.SIGUSR2, signal.SIGCONT, signal.SIGCHLD):
                stack.callback(restore_handler, number, install_handler(number, self._receive))
            yield

    def wait(self, seconds: float) -> None:
        """Wait up to `seconds` for a signal, including the SIGCHLD of an exiting child."""
        if select.select([self._reading], [], [], seconds)[0]:
            os.read(self._reading, 4_096)

    def _receive(self, number: int, frame: FrameType | None) -> None:
        if number in STOP_SIGNALS:
            self.requests.record(number)
        elif number in (signal.SIGUSR2, signal.SIGCONT):
            self.is_paused = number == signal.SIGUSR2


SYSTEMD_VARIABLES = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")
"""systemd watches the supervisor, so workers must not send it notifications."""

# During startup, ask systemd every 10 s to extend the timeout by 60 s.
_START_EXTENSION = 60.0
_EXTEND_EVERY = 10.0


class SystemdNotifier:
    """Reports the service's state to systemd. Does nothing unless systemd started this process.

    systemd restarts the service after `WATCHDOG_USEC` microseconds without a heartbeat.
    """

    def __init__(self) -> None:
        self._address = os.environ.get("NOTIFY_SOCKET")
        span = os.environ.get("WATCHDOG_USEC", "")
        is_for_us = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        # Twice as often as systemd requires, as its manual advises.
        self._heartbeat_every = int(span) / 1_000_000 / 2 if span.isdigit() and is_for_us else None
        self._last_heartbeat = 0.0
        self._last_extension = float("-inf")

    def notify_ready(self) -> None:
        """Report that the service has started."""
        self._send(b"READY=1")

    def notify_stopping(self, *, within: float) -> None:
        """Report that the service is stopping, and will exit in at most `within` seconds."""
        self._send(b"STOPPING=1")
        self._extend_time_limit(within)

    def send_heartbeat(self, *, is_starting: bool = False) -> None:
        """Send a watchdog heartbeat if one is due. During startup, also extend the start timeout."""
        if is_starting and clock.monotonic() >= self._last_extension + _EXTEND_EVERY:
            self._last_extension = clock.monotonic()
            self._extend_time_limit(_START_EXTENSION)
        if self._heartbeat_every is not None and clock.monotonic() >= self._last_heartbeat + self._heartbeat_every:
            self._last_heartbeat = clock.monotonic()
            self._send(b"WATCHDOG=1")

    def _extend_time_limit(self, seconds: float) -> None:
        self._send(b"EXTEND_TIMEOUT_USEC=%d" % (seconds * 1_000_000))

    def _send(self, message: bytes) -> None:
        if not self._address:
            return
        # A leading @ denotes the abstract namespace.
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.sendto(message, address)


class OomKillCounter:
    """Counts the kernel's out-of-memory kills in this control group. Always 0 without cgroup v2."""

    def __init__(self) -> None:
        self._count = self._read()

    def has_increased(self) -> bool:
        """Whether the kernel's out-of-memory killer has killed a process since the last call."""
        before = self._count
        self._count = self._read()
        return self._count > before

    def _read(self) -> int:
        lines = read_control_group("memory.events").splitlines()
        return sum(int(line.split()[1]) for line in lines if line.startswith("oom_kill "))


def usable_cores() -> int:
    """Return the number of CPU cores available to this process."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    quota, _, period = read_control_group("cpu.max").partition(" ")
    return min(cores, math.ceil(int(quota) / int(period))) if quota.isdigit() else cores


class AdoptedProcesses:
    """Reaps orphaned processes that were reparented to this process.

    This applies to PID 1 in a container, and to a supervisor with a fork server.

    Only the main thread adopts processes. Children that this program started itself, in any thread, are not reaped,
    because the code that started them needs their exit codes. `adopted` lists the children adopted earlier.
    """

    def __init__(self, *, has_fork_server: bool = False, adopted: Collection[int] = ()) -> None:
        self._adopts = (has_fork_server or os.getpid() == 1) and hasattr(os, "waitid")
        self._own = _child_pids().difference(adopted) if self._adopts else set()

    def reap(self, workers: Collection[int]) -> None:
        """Reap adopted processes that have exited. Call this in the main thread."""
        if not self._adopts or not _has_exited(os.P_ALL, 0, os.WNOWAIT):
            return
        children = _child_pids()
        self._own &= children
        for pid in children.difference(self._own, workers):
            _has_exited(os.P_PID, pid)


def _has_exited(kind: int, pid: int, options: int = 0) -> bool:
    with contextlib.suppress(OSError):  # there is no such child, or the kernel is too old for `__WNOTHREAD`
        return os.waitid(kind, pid, os.WEXITED | os.WNOHANG | THIS_THREAD_ONLY | options) is not None
    return False


def _child_pids() -> set[int]:
    """Return the child processes of all threads of this process."""
    return {process.pid for process in list_processes() if process.parent == os.getpid()}
