"""Forks the first worker from the supervisor, so that the application is loaded only once.

The fork happens before the supervisor starts threads or connects to the store. The child waits for a
`SupervisorHandle`, and exits silently if the supervisor fails first.

All other workers load the application themselves, so no two workers inherit the same values.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
from contextlib import suppress

from ...worker.process import SupervisorHandle
from .fork_safety import detach_from_parent, flush_streams, list_descriptors
from .fork_server import ForkedProcess, receive_handle

# The pid of the child that is waiting to start, if there is one, and the connection to it.
_waiting: list[tuple[int, socket.socket]] = []


def start_early_worker(handle: SupervisorHandle) -> ForkedProcess | None:
    """Start the waiting child by sending it its `SupervisorHandle`. Return None if there is none, or it has exited."""
    if _waiting:
        pid, connection = _waiting.pop()
        with connection, suppress(OSError):
            socket.send_fds(connection, [str(handle).encode()], handle.descriptors)
            return ForkedProcess(pid)
        ForkedProcess(pid).poll()
    return None


def discard_early_worker() -> None:
    """Kill the waiting child, if any."""
    if _waiting:
        pid, connection = _waiting.pop()
        with connection, suppress(ChildProcessError):  # other code has reaped the child; its pid may have been reused
            if os.waitpid(pid, os.WNOHANG) == (0, 0):
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)


def fork_early_worker() -> SupervisorHandle | None:
    """Fork the first worker. Returns None in the caller, and a `SupervisorHandle` in the child once it must start.

    The caller must ensure that the process is safe to fork; see `LoadObserver`.
    """
    flush_streams()
    gc.freeze()  # the garbage collector would write to every object, so memory pages would no longer be shared
    # Block signals, so that a service-wide signal cannot kill the child before the supervisor is monitoring it.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        connection, served = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with served:
            if (pid := os.fork()) == 0:
                return _wait_for_handle(connection, served)
            with suppress(OSError):  # the child has already done this
                os.setpgid(pid, pid)
            _waiting.append((pid, connection))
            return None
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _wait_for_handle(connection: socket.socket, served: socket.socket) -> SupervisorHandle:
    """Set up the process group, files and environment of a newly started worker, or exit."""
    try:
        connection.close()
        os.setpgid(0, 0)
        for descriptor in filter(os.get_inheritable, list_descriptors()):
            os.close(descriptor)  # inherited from the supervisor's parent, such as a lock file
        detach_from_parent()
        return receive_handle(served)
    except BaseException:  # the child must never continue as a second supervisor
        os._exit(1)
