"""Keeps standard output and error usable when their terminal or pipe is closed, or their disk is full."""

from __future__ import annotations

import contextlib
import errno
import io
import os
import select
import socket
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from .._internal.portability import can_poll
from .._internal.threads import start_with_signals_blocked

_DISCONNECTED = (errno.EPIPE, errno.EIO, errno.ECONNRESET, errno.ENOTCONN)

_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class _Output(io.FileIO):
    """A file that discards writes if its reader has disconnected or the disk is full."""

    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno in _FULL:
                return len(data)
            if error.errno not in _DISCONNECTED:
                raise
        _drop(self.fileno())
        return super().write(data)


@contextmanager
def resilient_streams() -> Iterator[Callable[[], None]]:
    """Within the block, discard writes to stdout and stderr once their readers have disconnected.

    Otherwise every `print` in a job would raise, and the job's subprocesses would be killed. Streams that are not plain
    files, such as a test runner's, are left unchanged. The others are line-buffered, so that output appears at once in
    a pipe or file, and is not lost if the worker is killed.

    Subprocesses write to the file descriptors directly. To protect them too, call the yielded function, which starts a
    watcher thread.
    """
    before = sys.stdout, sys.stderr
    now = _resilient(sys.stdout), _resilient(sys.stderr)
    sys.stdout, sys.stderr = now
    outputs = [stream.fileno() for stream, old in zip(now, before, strict=True) if stream is not old]
    try:
        with contextlib.ExitStack() as stack:
            yield lambda: stack.enter_context(_watching(outputs)) if outputs and can_poll() else None
    finally:
        for stream, old in zip(now, before, strict=True):
            if stream is not old:
                with contextlib.suppress(OSError, ValueError):  # a job may have closed the stream
                    stream.flush()
        if (sys.stdout, sys.stderr) == now:  # otherwise the application has replaced the streams
            sys.stdout, sys.stderr = before


def _resilient(stream: Any) -> Any:
    """Return a stream for the same file that discards writes once the reader has disconnected."""
    buffer = getattr(stream, "buffer", None)
    raw = getattr(buffer, "raw", buffer)
    if type(stream) is not io.TextIOWrapper or type(raw) is not io.FileIO:
        return stream
    with contextlib.suppress(OSError):  # the reader may already have disconnected
        stream.flush()
    output = _Output(raw.fileno(), "wb", closefd=False)
    return io.TextIOWrapper(
        output if buffer is raw else io.BufferedWriter(output),  # python -u has no buffer
        encoding=stream.encoding,
        errors=stream.errors,
        newline=os.linesep,
        line_buffering=True,
        write_through=stream.write_through,
    )


@contextmanager
def _watching(outputs: Sequence[int]) -> Iterator[None]:
    ours, theirs = socket.socketpair()
    thread = threading.Thread(target=_watch, args=(outputs, theirs.fileno()), name="outputs", daemon=True)
    start_with_signals_blocked(thread)
    try:
        yield
    finally:
        with contextlib.suppress(OSError), ours, theirs:  # a job may have closed the sockets
            if thread.is_alive():  # the thread is not alive in a process forked by a job
                ours.shutdown(socket.SHUT_RDWR)
                thread.join(1.0)


def _watch(outputs: Sequence[int], stop: int) -> None:
    """Redirect each output to the null device when its reader disconnects, until the `stop` socket is shut down."""
    poll = select.poll()
    left = {*outputs, stop}
    for descriptor in left:
        poll.register(descriptor, select.POLLIN if descriptor == stop else 0)
    while stop in left:
        poll.poll()
        # Poll again: a job may have closed the file, and its descriptor may have been reused.
        for descriptor, event in poll.poll(0):
            poll.unregister(descriptor)
            left.remove(descriptor)
            # POLLNVAL means that the file is closed, or that the system cannot poll this file type.
            if descriptor != stop and not event & select.POLLNVAL:
                _drop(descriptor)


def _drop(descriptor: int) -> None:
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, descriptor)
    os.close(devnull)
