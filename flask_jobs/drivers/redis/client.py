"""Sends commands to Redis, and converts errors of redis-py into errors of this library.

Commands use the client's own connections, but redis-py never repeats them. So it is known whether the server may have
carried out a command, and no pop happens twice.
"""

from __future__ import annotations

import inspect
import re
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

import redis
from redis import Redis, RedisCluster
from redis.exceptions import (
    AskError,
    AuthenticationError,
    AuthenticationWrongNumberOfArgsError,
    BusyLoadingError,
    ClusterDownError,
    MasterDownError,
    MovedError,
    NoPermissionError,
    NoScriptError,
    OutOfMemoryError,
    ReadOnlyError,
    RedisClusterException,
    RedisError,
    ResponseError,
    TryAgainError,
)

from ... import clock
from ...errors import ConfigurationError, ConnectionLost, Stored, StoreRefused
from ..interruptible_wait import InterruptibleWait
from .topology import ClusterTopology, PoolTopology, Topology, find_topology

# Seconds to wait after each try while a Cluster moves the keys. Meanwhile some keys are on the old node and some on the
# new one. No script may run before all keys are on one node, so redirections are not followed.
_PAUSES_WHILE_MOVING = (0.0, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.7, 1.0)

# redis-py before 5.3 requires the command's name here, later versions warn of it.
_parameters = inspect.signature(redis.ConnectionPool.get_connection).parameters
_NAMES_COMMANDS = _parameters["command_name"].default is inspect.Parameter.empty

_EXPLANATIONS = {
    "OOM": "the server has reached its maxmemory; workers keep running and free memory",
    "READONLY": "the server is a read-only replica; point the URL at the primary",
    "MISCONF": "the server cannot save to its disk",
    "NOREPLICAS": "the server has too few replicas to accept writes",
    "MOVED": "the server is a node of a Cluster; use redis+cluster:// in the URL, or pass a RedisCluster as client",
    "NOAUTH": "the credentials are missing or wrong; check the URL (for Sentinels, sentinel_username= and "
    "sentinel_password= in its query)",
    "NOPERM": "the user lacks a permission; it needs all commands on the keys of the prefix",
}
_WRONG_TYPE = "WRONGTYPE"
_UNAVAILABLE = ("LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY", "UNBLOCKED")

# After such an error the server may have been replaced: a new connection to the same address may reach the new primary.
_REPLACED = ("READONLY", "NOREPLICAS", "LOADING", "MASTERDOWN", "UNBLOCKED")

# redis-py removes the error code from the message if it has a class for this error.
_CODES = {
    OutOfMemoryError: "OOM",
    ReadOnlyError: "READONLY",
    MovedError: "MOVED",
    AuthenticationError: "NOAUTH",
    AuthenticationWrongNumberOfArgsError: "NOAUTH",
    NoPermissionError: "NOPERM",
    BusyLoadingError: "LOADING",
    MasterDownError: "MASTERDOWN",
    ClusterDownError: "CLUSTERDOWN",
    TryAgainError: "TRYAGAIN",
}

# Servers before version 7 wrap the error of a command in a script, so the code may be anywhere in the message.
_CODE = re.compile(rf"\b({'|'.join([*_EXPLANATIONS, *_UNAVAILABLE, _WRONG_TYPE])})\b")


_MOVED = (MovedError, AskError, TryAgainError)

# Errors that the server has returned: it did not carry out the command.
_RETURNED_BY_SERVER = (ResponseError, AuthenticationError, BusyLoadingError)


Part = str | bytes | int | float
"""A part of a command."""


class UnknownScript(Exception):
    """The server does not know the script's hash. Nothing was done."""


class _ReadOnly(StoreRefused):
    """The server is a replica. Nothing was written."""


class Server:
    """Runs commands on the server that holds the keys of one connection. Safe to use from several threads."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology

    @classmethod
    def at(cls, url: str, *, key: str) -> Server:
        """Return the server at a URL. `key` is any key of the connection."""
        try:
            return cls(find_topology(url, key))
        except (ValueError, TypeError) as error:
            # urllib quotes an invalid port, which is the password if the "@" is missing.
            reason = "the port is invalid, or no '@' follows the password" if str(error).startswith("Port") else error
            raise ConfigurationError(
                f"Invalid Redis URL: {reason}. Write the URL like 'redis://127.0.0.1:6379/0', "
                "'redis+cluster://host:6379' or 'redis+sentinel://host:26379/primary-name/0'."
            ) from None

    @classmethod
    def of(cls, client: Redis | RedisCluster, *, key: str) -> Server:
        """Return the server of a client. The caller closes the client, whose own time limits apply."""
        if isinstance(client, RedisCluster):
            return cls(ClusterTopology(lambda: client, key, is_owned=False))
        if isinstance(client, Redis):
            return cls(PoolTopology(client.connection_pool, is_owned=False))
        raise ConfigurationError(f"client must be a redis.Redis or redis.RedisCluster, not {type(client).__name__}.")

    def run(self, *command: Part) -> Any:
        """Send one command and return the answer, with all text as bytes.

        Raises `ConnectionLost`, which says whether the server may have carried out the command, or `StoreRefused`.
        """
        with suppress(_ReadOnly):  # after a failover, a new connection leads to the new primary
            return self._run(command, _at_once)
        return self._run(command, _at_once)

    def run_blocking(self, *command: Part, seconds: float, stopping: Callable[[], bool]) -> Any:
        """Send a command that may block for `seconds`. Returns None soon after `stopping()` is true.

        An element that the command removes at that moment is lost.
        """

        def is_answered(connection: Any) -> bool:
            ends = clock.monotonic() + seconds
            with InterruptibleWait() as interruptible:
                # `can_read` sees data that redis-py has already read from the socket. Only `wait` also sees signals.
                while (left := ends - clock.monotonic()) > 0 and not (
                    connection.can_read() or interruptible.wait(connection._sock, left)
                ):
                    if stopping():
                        return False
            return True  # or the time is over, and the answer must come within the usual time limit

        return self._run(command, is_answered)

    def _run(self, command: tuple[Part, ...], is_answered: Callable[[Any], bool]) -> Any:
        for pause in _PAUSES_WHILE_MOVING:
            try:
                return self._run_once(command, is_answered)
            except _MOVED:
                self._topology.rediscover()
                time.sleep(pause)
        raise ConnectionLost(
            "The Redis Cluster is moving the keys of this connection, and no node accepts a command. Nothing was done."
        )

    def close(self) -> None:
        """Close the connections, unless they are the caller's."""
        self._topology.close()

    def close_idle(self) -> None:
        """Close the connections that no thread is using, unless they are the caller's."""
        self._topology.close(in_use=False)

    def _run_once(self, command: tuple[Part, ...], is_answered: Callable[[Any], bool]) -> Any:
        pool, connection = self._checkout()
        try:
            connection.send_command(*command)
            if not is_answered(connection):
                connection.disconnect()  # also ends the command on the server
                return None
            return connection.read_response(disable_decoding=True)
        except _RETURNED_BY_SERVER as error:
            if _code(error) in _REPLACED:
                connection.disconnect()
            self._refuse(error)
        except (RedisError, OSError) as error:
            # After a timeout the connection may still be open, and the next command must not read the late answer.
            connection.disconnect()
            if isinstance(error.__context__, ReadOnlyError):  # behind Sentinel, redis-py replaces this error
                self._refuse(error.__context__)
            self._topology.rediscover()
            raise ConnectionLost(
                f"The connection to Redis was lost before the reply arrived ({_line(error)}). It is unknown whether "
                "the server executed the command.",
                stored=Stored.UNKNOWN,
            ) from error
        except BaseException:
            # Interrupted before the answer, for example by a signal: the next command must not read the late answer.
            connection.disconnect()
            raise
        finally:
            pool.release(connection)

    def _checkout(self) -> tuple[redis.ConnectionPool, Any]:
        try:
            pool = self._topology.pool()
            return pool, pool.get_connection("EVALSHA") if _NAMES_COMMANDS else pool.get_connection()
        except _RETURNED_BY_SERVER as error:
            self._refuse(error)
        except (RedisError, RedisClusterException, OSError) as error:
            self._topology.rediscover()
            raise ConnectionLost(
                f"Redis cannot be reached ({_line(error)}). Nothing was sent. Check that the server is running "
                "and the connection's URL is correct."
            ) from error

    def _refuse(self, error: RedisError) -> NoReturn:
        if isinstance(error, NoScriptError):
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
        if code == _WRONG_TYPE:  # the script may have written something before
            raise ConnectionLost(
                "Redis aborted a script: another program has changed the type of a key. Find the key under the "
                "connection's prefix with TYPE, and delete it.",
                stored=Stored.UNKNOWN,
            ) from error
        refusal = _ReadOnly if code == "READONLY" else StoreRefused
        raise refusal(f"Redis refused: {_EXPLANATIONS.get(code, _line(error))}. Nothing was written.") from error


def _at_once(connection: Any) -> bool:
    return True


def _code(error: RedisError) -> str:
    for kind, code in _CODES.items():
        if isinstance(error, kind):
            return code
    found = _CODE.search(_line(error))
    return found.group(1) if found else ""


def _line(error: BaseException) -> str:
    return (str(error) or type(error).__name__).splitlines()[0]
