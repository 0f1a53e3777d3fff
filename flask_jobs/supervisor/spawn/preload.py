"""Starts the fork server for `--preload`, after checking that the loaded application is safe to fork."""

from __future__ import annotations

import logging

from ..._internal.app_warnings import warn
from ...errors import ConfigurationError
from ...worker.process import SupervisorHandle
from .fork_safety import close_idle_connections, find_obstacles, find_shared_resources
from .fork_server import ForkServer, adopt_descendants, requested_connection, spawn_fork_server

logger = logging.getLogger(__name__)


def start_fork_server() -> tuple[ForkServer, SupervisorHandle | None]:
    """Start the fork server. Each worker forked later gets a `SupervisorHandle`, and the supervisor gets None.

    Raises `ConfigurationError` if the application has started threads or opened connections.
    """
    close_idle_connections()
    if obstacles := list(find_obstacles()):
        raise ConfigurationError(
            f"--preload cannot fork workers, because loading the application has left open: {', '.join(obstacles)}. "
            "Open them on first use or in a `worker_process_started` receiver, or remove --preload."
        )
    if shared := dict.fromkeys(find_shared_resources()):
        message = "With --preload, all workers share these: %s. If each worker needs its own, open it on first use."
        warn(logger, "preload", message, ", ".join(shared))
    try:
        adopt_descendants()
    except (OSError, AttributeError) as error:
        raise ConfigurationError(f"--preload is not possible on this system: {error}") from error
    fork_server = ForkServer()
    forked = spawn_fork_server(fork_server.connect(), release=fork_server.discard)
    if forked is None:
        fork_server.wait()
    return fork_server, forked


def renew_fork_server(handle: SupervisorHandle) -> SupervisorHandle:
    """Spawn a new fork server if the supervisor requested one. Return the calling process's `SupervisorHandle`."""
    connection = requested_connection()
    if connection is None:
        return handle
    close_idle_connections()
    if obstacles := list(find_obstacles(own=handle.descriptors)):
        connection.close()
        message = "--preload is disabled and each worker loads the app itself, because the app left these open: %s."
        warn(logger, "preload", message, ", ".join(obstacles))
        return handle
    return spawn_fork_server(connection, release=handle.close) or handle
