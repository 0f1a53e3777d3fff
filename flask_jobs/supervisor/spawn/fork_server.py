"""The fork server of `--preload`: a process that has loaded the application and forks a worker per request.

The supervisor is a subreaper, so the server and its workers become its children and are monitored like any other
worker. The server exits with the supervisor.
"""

from __future__ import annotations

import ctypes
import errno
import gc
import logging
import os
import signal
import socket
import traceback
from collections.abc import Callable, MutableMapping
from contextlib import suppress

from ..._internal import log
from ...worker.process import SupervisorHandle
from .fork_safety import detach_from_parent, flush_streams, renew_random_state, reopen_files

logger = logging.getLogger(__name__)

FORK_SERVER_VARIABLE = "_TEMPLATE_OF_FLASK_JOBS"
"""The environment variable that asks a new worker to spawn a fork server, and specifies the socket to use."""

# How long the supervisor waits for a forked worker, in seconds. A fork takes a few milliseconds.
_PATIENCE = 5.0

# The maximum size of a message in bytes, and the maximum number of file descriptors per message.
_LONGEST = 131_072
_FILES = 8

# Linux's `PR_SET_CHILD_SUBREAPER`.
_SET_SUBREAPER = 36


def adopt_descendants() -> None:
    """Become a subreaper, which adopts orphaned descendants. Raises `OSError` if unsupported."""
    system = ctypes.CDLL(None, use_errno=True)
    if system.prctl(_SET_SUBREAPER, 1, 0, 0, 0) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


class ForkedProcess:
    """A forked worker that is a child of this process."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def poll(self) -> int | None:
        """Reap the process and return its wait status, or None while it is running."""
        with suppress(ChildProcessError):
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            return status if pid else None
        return 0


class ForkServer:
    """The supervisor's connection to the fork server. If the server exits, the next worker spawns a new one."""

    def __init__(self) -> None:
        self.pid = 0
        """The server's process id, or 0 until the server is ready."""
        self._connection: socket.socket | None = None

    def connect(self) -> socket.socket:
        """Open a new connection and return the server's end, which the caller must close."""
        self.discard()
        self._connection, served = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        return served

    @property
    def is_awaited(self) -> bool:
        """Whether the supervisor is still waiting for a new worker to spawn the server."""
        return self._connection is not None and not self.is_ready

    @property
    def is_ready(self) -> bool:
        """Whether the fork server can fork workers."""
        if self._connection is not None and not self.pid:
            with suppress(BlockingIOError):
                self.pid = _number(self._connection, socket.MSG_DONTWAIT)
                if not self.pid:  # the worker exited early, or is not safe to fork
                    self.discard()
        return self.pid != 0

    def wait(self) -> None:
        """Wait until the fork server, which was just forked, is ready."""
        if self._connection is not None:
            self.pid = _number(self._connection)

    def fork(self, handle: SupervisorHandle) -> ForkedProcess | None:
        """Fork a worker. Return None if the server has exited; raise `OSError` if the fork fails."""
        assert self._connection is not None
        pid = 0
        with suppress(OSError):  # includes timeouts
            self._connection.settimeout(_PATIENCE)
            socket.send_fds(self._connection, [str(handle).encode()], handle.descriptors)
            pid = _number(self._connection)
        if pid < 0:
            raise OSError(-pid, os.strerror(-pid))
        if pid == 0:
            log.write(logger, logging.WARNING, "The fork server has exited; the next worker loads the app again.")
            self.discard()
            return None
        return ForkedProcess(pid)

    def discard(self) -> None:
        """Shut down the server. Its workers keep running."""
        if self._connection is not None:
            self._connection.close()
        self._connection = None
        self.pid = 0


def requested_connection(environment: MutableMapping[str, str] = os.environ) -> socket.socket | None:
    """Return the socket on which this worker should spawn a fork server, if the supervisor requested one."""
    text = environment.pop(FORK_SERVER_VARIABLE, None)
    return None if text is None else socket.socket(fileno=int(text))


def spawn_fork_server(connection: socket.socket, *, release: Callable[[], object]) -> SupervisorHandle | None:
    """Spawn a fork server. Returns None in the caller, and a `SupervisorHandle` in each worker forked later.

    `release` runs in the server to close the caller's private files.
    """
    with connection:
        flush_streams()
        # The garbage collector would write to every object, so memory pages would no longer be shared.
        gc.collect()
        gc.freeze()
        if _fork():
            return None
        release()
        return _serve(connection)


def _serve(connection: socket.socket) -> SupervisorHandle:
    """Fork a worker for each request, and exit when the connection closes. Returns only in the forked workers."""
    # Service managers and terminals signal all processes, and a stopping supervisor may still need a worker.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        detach_from_parent()
        reopen_files()
        connection.send(str(os.getpid()).encode())
        while True:
            handle = receive_handle(connection)
            try:
                pid = _fork()
            except OSError as error:  # out of memory or processes; may be temporary
                pid = -(error.errno or errno.EAGAIN)
            if pid == 0:
                reopen_files()
                break
            handle.close()
            connection.send(str(pid).encode())
    except BaseException:  # never return into the parent's code
        traceback.print_exc()
        os._exit(1)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    renew_random_state()
    return handle


def receive_handle(connection: socket.socket) -> SupervisorHandle:
    """Receive a `SupervisorHandle` with its file descriptors. Exit this process if the peer has disconnected."""
    with suppress(ConnectionError):
        request, descriptors, _, _ = socket.recv_fds(connection, _LONGEST, _FILES, socket.MSG_CMSG_CLOEXEC)
        if request:
            return SupervisorHandle.parse(request.decode()).with_descriptors(descriptors)
    os._exit(0)


def _fork() -> int:
    """Double-fork a process group leader for the supervisor to adopt. Return its pid, or 0 in the new process."""
    reading, writing = os.pipe()
    try:
        parent = os.fork()
        if parent == 0:
            pid = _fork_again(writing)
            if pid == 0:
                return 0
            os._exit(0)
        os.close(writing)
        writing = -1
        answer = os.read(reading, _LONGEST)
        with suppress(ChildProcessError):  # other code in this process has already reaped the child
            os.waitpid(parent, 0)
    finally:
        for descriptor in (reading, writing):
            with suppress(OSError):
                os.close(descriptor)
    pid = int(answer or -errno.EAGAIN)
    if pid < 0:
        raise OSError(-pid, os.strerror(-pid))
    return pid


def _fork_again(writing: int) -> int:
    """Fork, and write the child's pid to the pipe. On failure, write the negated errno instead."""
    try:
        pid = os.fork()
        if pid:
            os.setpgid(pid, pid)
    except OSError as error:
        pid = -(error.errno or errno.EAGAIN)
    if pid:
        os.write(writing, str(pid).encode())
    return pid


def _number(connection: socket.socket, flags: int = 0) -> int:
    """Receive an integer, or return 0 if the peer has disconnected."""
    with suppress(ConnectionError):
        return int(connection.recv(_LONGEST, flags) or 0)
    return 0
