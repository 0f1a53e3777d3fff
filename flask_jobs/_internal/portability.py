"""Features that some operating systems and Python builds lack, and their fallbacks.

Features are detected rather than inferred from the platform, because some Linux builds lack them too. Detection happens
at call time where possible: gevent and eventlet may patch the standard library after this module is imported.
"""

from __future__ import annotations

import errno
import math
import os
import select
import signal
import sys
import tempfile
from collections.abc import Iterable


def can_supervise() -> bool:
    """Whether the system has the signals and process groups that a supervisor needs. Windows does not."""
    return hasattr(os, "killpg") and hasattr(signal, "SIGKILL")


def can_fork_workers() -> bool:
    """Whether workers can be forked safely. That requires `fork()` and a way to list threads and open connections."""
    return can_supervise() and hasattr(os, "fork") and os.path.isdir("/proc/self/task")


def can_poll() -> bool:
    """Whether `select.poll` is available to wait for pipes and files. Windows lacks it, and eventlet removes it."""
    return hasattr(select, "poll")


def find_green_thread_library() -> str | None:
    """Return "gevent" or "eventlet" if that library has replaced threads with greenlets."""
    gevent = sys.modules.get("gevent.monkey")
    eventlet = sys.modules.get("eventlet.patcher")
    if gevent is not None and gevent.is_module_patched("threading"):
        return "gevent"
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        return "eventlet"
    return None


def wait_readable(descriptors: Iterable[int], seconds: float) -> list[int]:
    """Wait up to `seconds`, and return the readable or disconnected descriptors. Windows supports only sockets."""
    seconds = max(0.0, seconds)
    if not can_poll():
        return select.select(list(descriptors), [], [], seconds)[0]
    # Preferred, because select() rejects descriptors above 1023.
    poll = select.poll()
    for descriptor in descriptors:
        poll.register(descriptor, select.POLLIN)
    return [descriptor for descriptor, _ in poll.poll(math.ceil(seconds * 1_000))]


def find_signals(*names: str) -> tuple[signal.Signals, ...]:
    """Return the named signals that exist on this system."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


def block_signals(numbers: Iterable[int]) -> set[int]:
    """Block the signals in this thread and return the previous mask. Does nothing on systems without signal masks."""
    return signal.pthread_sigmask(signal.SIG_BLOCK, numbers) if hasattr(signal, "pthread_sigmask") else set()


def restore_signal_mask(mask: Iterable[int]) -> None:
    """Restore a mask that `block_signals` returned."""
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def open_shared_memory(size: int) -> int:
    """Return the file descriptor of `size` bytes of anonymous memory.

    Falls back to a temporary file. Its space is allocated up front, because writing to a mapped page on a full disk
    would kill the process.
    """
    try:
        descriptor = os.memfd_create("flask_jobs")
    except (AttributeError, OSError):  # missing from this build of Python, or denied by a sandbox
        try:
            # Memory-backed, and writable even in a container with a read-only root file system.
            return _allocate_temporary_file(size, "/dev/shm")
        except OSError:
            return _allocate_temporary_file(size, None)
    os.ftruncate(descriptor, size)
    return descriptor


def _allocate_temporary_file(size: int, directory: str | None) -> int:
    with tempfile.TemporaryFile(prefix="flask_jobs-", dir=directory) as file:
        file.write(bytes(size))
        file.flush()
        return os.dup(file.fileno())


def read_peak_memory() -> int | None:
    """Return the peak resident memory of this process in bytes, or None if Python cannot measure it."""
    try:
        import resource
    except ImportError:
        return None
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1_024


def is_out_of_descriptors() -> bool:
    """Whether this process has used nine tenths of its file descriptors. False if the platform cannot count them."""
    try:
        used = len(os.listdir("/dev/fd"))
    except OSError as error:
        return error.errno == errno.EMFILE
    return hasattr(os, "sysconf") and 0 < 0.9 * os.sysconf("SC_OPEN_MAX") <= used
