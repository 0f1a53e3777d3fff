"""Waits for data on a socket in a way that signals can interrupt."""

from __future__ import annotations

import os
import signal
import threading
from typing import Any

from .._internal.portability import can_poll, wait_readable

MAX_INTERRUPTIBLE_WAIT, MAX_FALLBACK_WAIT = 0.5, 0.1
"""The maximum wait in seconds. The shorter fallback applies when signals cannot interrupt the wait."""


class InterruptibleWait:
    """A context manager for waiting on a socket until it has data or a signal arrives.

    Signals interrupt the wait only in the main thread, and only if they have a handler. Waits are capped at
    `MAX_FALLBACK_WAIT` seconds outside the main thread, if `select.poll` is missing, or if a wakeup fd is already set.
    """

    def __init__(self) -> None:
        self._pipe: tuple[int, int] | None = None

    def __enter__(self) -> InterruptibleWait:
        if threading.current_thread() is not threading.main_thread() or not can_poll():
            return self
        reading, writing = os.pipe()
        os.set_blocking(reading, False)
        os.set_blocking(writing, False)
        self._pipe = reading, writing
        if (other := signal.set_wakeup_fd(writing, warn_on_full_buffer=False)) != -1:
            signal.set_wakeup_fd(other)
            self._close()
        return self

    def __exit__(self, *exception: object) -> None:
        if self._pipe is not None:
            signal.set_wakeup_fd(-1)
            self._close()

    def wait(self, socket: Any, limit: float) -> bool:
        """Wait for at most `limit` seconds. Returns whether the socket has data."""
        descriptors = [socket if isinstance(socket, int) else socket.fileno()]
        if self._pipe is not None:
            descriptors.append(self._pipe[0])
        longest = MAX_FALLBACK_WAIT if self._pipe is None else MAX_INTERRUPTIBLE_WAIT
        # Wait at least a millisecond, because a limit of 0 would put the caller in a busy loop.
        woken = wait_readable(descriptors, max(0.001, min(limit, longest)))
        if self._pipe is not None and self._pipe[0] in woken:
            os.read(self._pipe[0], 4_096)
            woken.remove(self._pipe[0])
        return bool(woken)

    def _close(self) -> None:
        for descriptor in self._pipe or ():
            os.close(descriptor)
        self._pipe = None
