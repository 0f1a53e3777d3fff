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

_GONE = (errno.EPIPE, errno.EIO, errno.ECONNRESET, errno.ENOTCONN)

_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class _Output(io.FileIO):
    """A file that drops its output once the reader has gone, and while the disk is full."""

    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno in _FULL:
                return len(data)
            if error.errno not in _GONE:
                raise
        _drop(self.fileno())
        return super().write(data)


@contextmanager
def lasting_streams() -> Iterator[Callable[[], None]]:
    """Within the block, drop output to standard output and error once their readers have gone.

    Otherwise each `print` of a job would raise, and the programs that jobs start would be killed. Streams that are not
    plain files of this process, such as those of a test runner, stay as they are.

    Programs that jobs start write to the files directly. Their output is dropped once the function that the block gets
    was called, which starts a thread.
    """
    before = sys.stdout, sys.stderr
    now = _lasting(sys.stdout), _lasting(sys.stderr)
    sys.stdout, sys.stderr = now
    outputs = [stream.fileno() for stream, old in zip(now, before, strict=True) if stream is not old]
    try:
        with contextlib.ExitStack() as stack:
            yield lambda: stack.enter_context(_watching(outputs)) if outputs and can_poll() else None
    finally:
        for stream, old in zip(now, before, strict=True):
            if stream is not old:
                with contextlib.suppress(OSError, ValueError):  # a job has closed it
                    stream.flush()
        if (sys.stdout, sys.stderr) == now:  # otherwise the application has replaced the streams
            sys.stdout, sys.stderr = before


def _lasting(stream: Any) -> Any:
    """Return a stream that writes to the same file, and drops output once the reader has gone."""
    buffer = getattr(stream, "buffer", None)
    raw = getattr(buffer, "raw", buffer)
    if type(stream) is not io.TextIOWrapper or type(raw) is not io.FileIO:
        return stream
    with contextlib.suppress(OSError):  # its reader has gone already
        stream.flush()
    output = _Output(raw.fileno(), "wb", closefd=False)
    return io.TextIOWrapper(
        output if buffer is raw else io.BufferedWriter(output),  # python -u has no buffer
        encoding=stream.encoding,
        errors=stream.errors,
        newline=os.linesep,
        line_buffering=stream.line_buffering,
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
        with contextlib.suppress(OSError), ours, theirs:  # a job may have closed them
            if thread.is_alive():  # not in a process that a job has forked
                ours.shutdown(socket.SHUT_RDWR)
                thread.join(1.0)


def _watch(outputs: Sequence[int], stop: int) -> None:
    """Send further output nowhere when the readers of these files have gone, until the socket `stop` is shut down."""
    poll, left = select.poll(), {*outputs, stop}
    for descriptor in left:
        poll.register(descriptor, select.POLLIN if descriptor == stop else 0)
    while stop in left:
        poll.poll()
        # Poll again: a job may have closed the file, and another file may have its number by now.
        for descriptor, event in poll.poll(0):
            poll.unregister(descriptor)
            left.remove(descriptor)
            # POLLNVAL: closed, or of a kind that the system cannot watch.
            if descriptor != stop and not event & select.POLLNVAL:
                _drop(descriptor)


def _drop(descriptor: int) -> None:
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, descriptor)
    os.close(nowhere)
