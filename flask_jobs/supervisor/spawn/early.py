"""Forks the first worker before the application is loaded, to avoid importing the library twice.

The child waits for a `SupervisorHandle`, then loads the application like any other worker. It exits silently if the
supervisor fails first.
"""

from __future__ import annotations

import importlib
import os
import signal
import socket
from contextlib import suppress

from ...worker.process import VARIABLE, SupervisorHandle
from .fork_safety import detach_from_parent, flush_streams, renew_random_state
from .fork_server import ForkedProcess, receive_request


class EarlyWorker:
    """The supervisor's connection to a worker process that was forked before the app was loaded."""

    def __init__(self, pid: int, connection: socket.socket) -> None:
        self._pid = pid
        self._connection = connection

    def import_module(self, name: str) -> None:
        """Have the child import a module concurrently with the supervisor."""
        with suppress(OSError):  # the child has exited, which `begin` detects
            self._connection.send(name.encode())

    def begin(self, handle: SupervisorHandle) -> ForkedProcess | None:
        """Start the worker by sending it its `SupervisorHandle`. Return None if the child has exited."""
        process = ForkedProcess(self._pid)
        with self._connection:
            try:
                socket.send_fds(self._connection, [str(handle).encode()], handle.descriptors)
            except OSError:
                process.poll()
                return None
        return process

    def discard(self) -> None:
        """Kill the unused child."""
        self._connection.close()
        with suppress(ChildProcessError):  # other code has reaped the child, and its pid may have been reused
            if os.waitpid(self._pid, os.WNOHANG) == (0, 0):
                os.kill(self._pid, signal.SIGKILL)
                os.waitpid(self._pid, 0)


_waiting: list[EarlyWorker] = []


def import_early(name: str) -> None:
    """Preload a module in the early worker process, if there is one."""
    for worker in _waiting:
        worker.import_module(name)


def take_early_worker() -> EarlyWorker | None:
    """Take ownership of the waiting child, if any."""
    return _waiting.pop() if _waiting else None


def discard_early_worker() -> None:
    """Kill the waiting child, if any."""
    if (worker := take_early_worker()) is not None:
        worker.discard()


def fork_early_worker() -> None:
    """Fork the first worker. In the child, this blocks until the `SupervisorHandle` is in the environment.

    The caller must ensure that there are no threads or open connections.
    """
    flush_streams()
    # Block signals, so that a service-wide signal cannot kill the child before the supervisor is monitoring it.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        connection, served = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with served:
            pid = os.fork()
            if pid:
                with suppress(OSError):  # the child has already done this
                    os.setpgid(pid, pid)
                _waiting.append(EarlyWorker(pid, connection))
            else:
                _wait_for_handle(connection, served)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _wait_for_handle(connection: socket.socket, served: socket.socket) -> None:
    """Set up the process group, files and environment of a newly started worker, or exit."""
    try:
        connection.close()
        os.setpgid(0, 0)
        _close_inherited_files()
        detach_from_parent()
        request, descriptors = receive_request(served)
        while request and not descriptors:
            with suppress(Exception):  # the supervisor imports it, too, and reports the error
                importlib.import_module(request.decode())
            request, descriptors = receive_request(served)
        if not request:
            os._exit(0)
        renew_random_state()
        os.environ[VARIABLE] = str(SupervisorHandle.parse(request.decode()).with_descriptors(descriptors))
    except BaseException:  # the child must never continue as a second supervisor
        os._exit(1)


def _close_inherited_files() -> None:
    """Close descriptors inherited from the supervisor's parent, such as a lock file."""
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):  # the descriptor used to list the directory is already closed
            # Files that Python itself opens are not inheritable.
            if descriptor > 2 and os.get_inheritable(descriptor):
                os.close(descriptor)
