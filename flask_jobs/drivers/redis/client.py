"""Sends commands to Redis, and translates redis-py's errors into this library's exceptions.

Commands use the client's connections, but bypass redis-py's retries. This way the driver knows whether the server may
have executed a command, and a pop never runs twice.
"""

from __future__ import annotations

import inspect
import re
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

import redis
from redis import Redis, RedisCluster, exceptions

from ... import clock
from ...errors import ConfigurationError, ConnectionLost, Stored, StoreRefused
from .. import first_line
from ..interruptible_wait import InterruptibleWait
from .topology import ClusterTopology, PoolTopology, SentinelTopology, Topology, find_topology

# The retry delays during a Cluster slot migration, in seconds. Following redirections would not help, because the keys
# are split between two nodes and no script can run until the migration completes.
_MIGRATION_DELAYS = (0.0, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.7, 1.0)

# redis-py before 5.3 requires the command name here. Later versions warn if it is passed.
_parameters = inspect.signature(redis.ConnectionPool.get_connection).parameters
_NEEDS_COMMAND_NAME = _parameters["command_name"].default is inspect.Parameter.empty

_EXPLANATIONS = {
    "OOM": "the server has reached its maxmemory; workers keep running and free memory",
    "READONLY": "the server is a read-only replica; point the URL at the primary",
    "MISCONF": "the server cannot save to its disk",
    "NOREPLICAS": "the server has too few replicas to accept writes",
    "MOVED": "the server is a node of a Cluster; use redis+cluster:// in the URL, or pass a RedisCluster as client",
    "NOAUTH": "the credentials are missing or wrong; check the URL (for Sentinels, sentinel_username= and "
    "sentinel_password= in its query)",
    "NOPERM": "the user lacks a permission; it needs all commands on the keys of the prefix",
    "NOTIME": "the TIME command is unavailable; allow it, or set the connection's 'clock' option to 'local'",
}
_TEMPORARY_REFUSALS = ("OOM", "READONLY", "MISCONF", "NOREPLICAS")
_WRONG_TYPE = "WRONGTYPE"
_UNAVAILABLE = ("LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY", "UNBLOCKED")

# These errors may indicate a failover, after which a new connection to the same address may reach the new primary.
_REPLACED = ("READONLY", "NOREPLICAS", "LOADING", "MASTERDOWN", "UNBLOCKED")

# redis-py removes the error code from the message if it has a class for this error.
_CODES = {
    exceptions.OutOfMemoryError: "OOM",
    exceptions.ReadOnlyError: "READONLY",
    exceptions.MovedError: "MOVED",
    exceptions.AuthenticationError: "NOAUTH",
    exceptions.AuthenticationWrongNumberOfArgsError: "NOAUTH",
    exceptions.NoPermissionError: "NOPERM",
    exceptions.BusyLoadingError: "LOADING",
    exceptions.MasterDownError: "MASTERDOWN",
    exceptions.ClusterDownError: "CLUSTERDOWN",
    exceptions.TryAgainError: "TRYAGAIN",
}

# Before Redis 7, errors raised inside a script are wrapped, so the error code may be anywhere in the message.
_CODE = re.compile(rf"\b({'|'.join([*_EXPLANATIONS, *_UNAVAILABLE, _WRONG_TYPE])})\b")


_MOVED = (exceptions.MovedError, exceptions.AskError, exceptions.TryAgainError)

# Errors that come from the server itself, and therefore mean that the command was not executed.
_RETURNED_BY_SERVER = (exceptions.ResponseError, exceptions.AuthenticationError, exceptions.BusyLoadingError)


Part = str | bytes | int | float
"""A command name or argument."""


class UnknownScript(Exception):
    """The server does not know the script's hash, so the script did not run."""


class _ReadOnly(StoreRefused):
    """The write was rejected because the server is a replica."""


class Server:
    """Runs commands on the server that holds the keys of one connection. Thread-safe."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._guard = topology.guard if isinstance(topology, SentinelTopology) else None

    @classmethod
    def at(cls, url: str, *, key: str, wait_for_replicas: bool = True) -> Server:
        """Create a `Server` from a URL. `key` can be any of the connection's Redis keys."""
        try:
            return cls(find_topology(url, key, wait_for_replicas=wait_for_replicas))
        except (ValueError, TypeError) as error:
            # urllib's error includes the invalid port, which is really the password if the "@" is missing.
            reason = "the port is invalid, or no '@' follows the password" if str(error).startswith("Port") else error
            raise ConfigurationError(
                f"Invalid Redis URL: {reason}. Write the URL like 'redis://127.0.0.1:6379/0', "
                "'redis+cluster://host:6379' or 'redis+sentinel://host:26379/primary-name/0'."
            ) from None

    @classmethod
    def of(cls, client: Redis | RedisCluster, *, key: str) -> Server:
        """Wrap an existing client. The client's own timeouts apply, and the caller is responsible for closing it."""
        if isinstance(client, RedisCluster):
            return cls(ClusterTopology(lambda: client, key, is_owned=False))
        if isinstance(client, Redis):
            return cls(PoolTopology(client.connection_pool, is_owned=False))
        raise ConfigurationError(f"client must be a redis.Redis or redis.RedisCluster, not {type(client).__name__}.")

    def run(self, *command: Part) -> Any:
        """Send one command and return the reply, with all text as bytes.

        Raises `StoreRefused`, or `ConnectionLost`, which reports whether the server may have executed the command.
        """
        with suppress(_ReadOnly):  # after a failover, a new connection reaches the new primary
            return self._run(command, _no_wait)
        return self._run(command, _no_wait)

    def run_blocking(self, *command: Part, seconds: float, stopping: Callable[[], bool]) -> Any:
        """Send a command that may block for `seconds`. Returns None soon after `stopping()` becomes true.

        If the command pops an element just as it is being aborted, that element is lost.
        """

        def wait_for_reply(connection: Any) -> bool:
            ends = clock.monotonic() + seconds
            with InterruptibleWait() as interruptible:
                # `can_read` detects data that redis-py has already buffered, but only `wait` also detects signals.
                while (left := ends - clock.monotonic()) > 0 and not (
                    connection.can_read() or interruptible.wait(connection._sock, left)
                ):
                    if stopping():
                        return False
            return True  # if `seconds` elapsed, the reply must now arrive within the normal timeout

        return self._run(command, wait_for_reply)

    def _run(self, command: tuple[Part, ...], wait_for_reply: Callable[[Any], bool]) -> Any:
        for pause in _MIGRATION_DELAYS:
            try:
                return self._run_once(command, wait_for_reply)
            except _MOVED:
                self._topology.rediscover()
                time.sleep(pause)
        raise ConnectionLost(
            "The Redis Cluster is moving the keys of this connection, and no node accepts a command. Nothing was done."
        )

    def close(self) -> None:
        """Close the connections, unless the caller owns them."""
        self._topology.close()

    def close_idle(self) -> None:
        """Close idle connections, unless the caller owns them."""
        self._topology.close(in_use=False)

    def _run_once(self, command: tuple[Part, ...], wait_for_reply: Callable[[Any], bool]) -> Any:
        pool, connection = self._checkout()
        try:
            if self._guard is not None and wait_for_reply is _no_wait:  # a blocking command only awaits a notification
                return self._guard.run(connection, command)
            connection.send_command(*command)
            if not wait_for_reply(connection):
                connection.disconnect()  # also aborts the command on the server
                return None
            return connection.read_response(disable_decoding=True)
        except _RETURNED_BY_SERVER as error:
            if _code(error) in _REPLACED:
                connection.disconnect()
            self._raise_translated(error)
        except (redis.RedisError, OSError) as error:
            # After a timeout the connection may still be open, and the next command must not read the late reply.
            connection.disconnect()
            if isinstance(error.__context__, exceptions.ReadOnlyError):  # behind Sentinel, redis-py replaces this error
                self._raise_translated(error.__context__)
            self._topology.rediscover()
            raise ConnectionLost(
                f"The connection to Redis was lost before the reply arrived ({first_line(error)}). It is unknown "
                "whether the server executed the command.",
                stored=Stored.UNKNOWN,
            ) from error
        except BaseException:
            # Interrupted before the reply, for example by a signal. The next command must not read the late reply.
            connection.disconnect()
            raise
        finally:
            pool.release(connection)

    def _checkout(self) -> tuple[redis.ConnectionPool, Any]:
        try:
            pool = self._topology.pool()
            return pool, pool.get_connection("EVALSHA") if _NEEDS_COMMAND_NAME else pool.get_connection()
        except _RETURNED_BY_SERVER as error:
            self._raise_translated(error)
        except (redis.RedisError, exceptions.RedisClusterException, OSError) as error:
            self._topology.rediscover()
            raise ConnectionLost(
                f"Redis cannot be reached ({first_line(error)}). Nothing was sent. {_advise_on_connecting(error)}"
            ) from error

    def _raise_translated(self, error: redis.RedisError) -> NoReturn:
        if isinstance(error, exceptions.NoScriptError):
            raise UnknownScript from None
        if isinstance(error, _MOVED) and isinstance(self._topology, ClusterTopology):
            raise error
        code = _code(error)
        if code in _UNAVAILABLE or code in _REPLACED:
            self._topology.rediscover()
        if code in _UNAVAILABLE:
            raise ConnectionLost(
                f"Redis is not accepting commands at the moment ({code}). Nothing was done."
            ) from error
        if code == _WRONG_TYPE:  # the script may already have written something
            raise ConnectionLost(
                "Redis aborted a script: another program has changed the type of a key. Find the key under the "
                "connection's prefix with TYPE, and delete it.",
                stored=Stored.UNKNOWN,
            ) from error
        error_class = _ReadOnly if code == "READONLY" else StoreRefused
        raise error_class(
            f"Redis refused: {_EXPLANATIONS.get(code, first_line(error))}. Nothing was written.",
            is_temporary=code in _TEMPORARY_REFUSALS,
        ) from error


def _no_wait(connection: Any) -> bool:
    return True


def _advise_on_connecting(error: Exception) -> str:
    if "CERTIFICATE_VERIFY_FAILED" in str(error):
        return (
            "If the certificate is self-signed, add ?ssl_ca_certs=/path/to/ca.pem to the URL, or ?ssl_cert_reqs=none "
            "to skip verification."
        )
    advice = "Check that the server is running and the connection's URL is correct."
    # A TLS port accepts a plain connection, and then closes it, sends an alert or does not respond.
    if re.search(r"while (reading|writing)|closed by server|Protocol Error|Timeout reading", str(error)):
        return f"{advice} If the server requires TLS, use rediss:// instead of redis://."
    return advice


def _code(error: redis.RedisError) -> str:
    if re.search(r"unknown command .time\b|'time' command", str(error), re.IGNORECASE):
        return "NOTIME"  # as the scripts report it
    for kind, code in _CODES.items():
        if isinstance(error, kind):
            return code
    found = _CODE.search(first_line(error))
    return found.group(1) if found else ""
