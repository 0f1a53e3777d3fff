"""The option `--preload` of `flask jobs work`: workers are forked from a process that has loaded the application."""

from __future__ import annotations

import gc
import logging
import os
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import click

from .. import log
from ..portability import can_fork_workers
from ..supervisor.template import Template, adopt_descendants, leave_template, requested_connection
from ..worker.process import SupervisorHandle

logger = logging.getLogger(__name__)


def refuse_other_systems(context: click.Context, parameter: click.Parameter, is_wanted: bool) -> bool:
    """Return the value of the option. Raises a usage error if this system cannot fork workers safely."""
    if is_wanted and not can_fork_workers():
        raise click.BadParameter("Workers can be forked on Linux only. Leave out --preload.", context, parameter)
    return is_wanted


def start_template() -> tuple[Template, SupervisorHandle | None]:
    """Fork the template of this supervisor. In a worker that is forked from it later, also return the worker's handle.

    Raises a usage error if the application has started threads or opened connections.
    """
    _close_idle_connections()
    if obstacles := list(find_obstacles()):
        raise click.UsageError(
            f"--preload cannot fork workers, because loading the application has left open: {', '.join(obstacles)}. "
            "Open them when they are first used, or leave out --preload."
        )
    try:
        adopt_descendants()
    except (OSError, AttributeError) as error:
        raise click.UsageError(f"--preload is not possible on this system: {error}") from error
    template = Template()
    forked = leave_template(template.connect(), release=template.discard)
    if forked is None:
        template.wait()
    return template, forked


def renew_template(handle: SupervisorHandle) -> SupervisorHandle:
    """Leave a template in this new worker process if its supervisor has none. In workers forked from it, as above."""
    connection = requested_connection()
    if connection is None:
        return handle
    _close_idle_connections()
    if obstacles := list(find_obstacles()):
        connection.close()
        message = "Workers cannot be forked (--preload) and load the app themselves. Loading it has left open: %s."
        log.write(logger, logging.WARNING, message, ", ".join(obstacles))
        return handle
    return leave_template(connection, release=handle.close) or handle


# What a forked process must not inherit: threads, which end, and connections, which two processes would use.

_SQLITE = b"SQLite format 3\0"


def _close_idle_connections() -> None:
    """Close the connections that SQLAlchemy keeps after a use, such as `create_all()`. They open again when needed."""
    if "sqlalchemy" not in sys.modules:
        return
    from sqlalchemy import Engine
    from sqlalchemy.pool import QueuePool

    for found in gc.get_objects():
        # A pool of another class may hold a database in memory, which would end with its connection.
        if issubclass(type(found), Engine) and isinstance(found.pool, QueuePool):
            found.dispose()


def find_obstacles() -> Iterator[str]:
    """Name the threads and connections of this process that keep it from being forked."""
    threads = [thread for thread in threading.enumerate() if thread is not threading.current_thread()]
    for thread in threads:
        yield f"the thread {thread.name!r}"
    if not threads:
        yield from (f"the thread {name!r} of a library" for name in _native_threads())
    for descriptor in sorted(int(name) for name in os.listdir("/proc/self/fd")):
        with suppress(OSError):  # the one that listed the folder is closed
            # Python closes on exec what it opens. The others are older than this program, such as a log of systemd.
            if not os.get_inheritable(descriptor):
                yield from _connection(descriptor)


def _native_threads() -> Iterator[str]:
    """Return the names of the threads that libraries have started, and do not end for the time of a fork."""
    if len(os.listdir("/proc/self/task")) == 1:
        return
    # Before a fork OpenBLAS, for one, ends its threads, and starts them when they are needed again.
    pid = os.fork()
    if pid == 0:
        os._exit(0)
    os.waitpid(pid, 0)
    for task in Path("/proc/self/task").iterdir():
        if int(task.name) != os.getpid():
            yield (task / "comm").read_text().strip()


def _connection(descriptor: int) -> Iterator[str]:
    path = os.readlink(f"/proc/self/fd/{descriptor}")
    if path.startswith("socket:"):
        with socket.socket(fileno=os.dup(descriptor)) as connection:
            # Datagrams, such as those of syslog and statsd, do not mix.
            if connection.type is not socket.SOCK_DGRAM:
                yield _describe(connection)
    elif os.path.isfile(path) and os.pread(descriptor, len(_SQLITE), 0) == _SQLITE:
        yield f"the SQLite file {path}"


def _describe(connection: socket.socket) -> str:
    with suppress(OSError):
        if name := _text(connection.getpeername()):
            return f"the connection to {name}"
    if name := _text(connection.getsockname()):
        return f"the port {name}"
    return "a pair of sockets, as event loops have"


def _text(address: object) -> str:
    match address:
        case (str() as host, int() as port, *_):
            return f"{host}:{port}"
        case str() | bytes():
            return os.fsdecode(address)
        case _:
            return ""
