"""Keeps a Sentinel failover from discarding commands that the old primary has answered.

`SENTINEL FAILOVER` promotes a replica without telling the primary, which accepts writes for ten more seconds and then
discards them. The first sign is that the promoted replica stops confirming. A reply therefore counts only if every
replica has confirmed the command, or if the Sentinels say that the server is still the primary.
"""

from __future__ import annotations

import logging
import math
import time
from dataclasses import dataclass
from typing import Any

import redis
from redis import exceptions

from ... import clock
from ..._internal.app_warnings import warn
from ...errors import ConnectionLost, Stored
from .sentinels import POLL_INTERVAL, Address, Report, SentinelGroup

logger = logging.getLogger(__name__)

# The seconds that replicas have to confirm a command. A newly synchronized one receives nothing for up to a second.
_WAIT_SECONDS = 1.2

# The seconds for which commands do not wait for a replica that has failed to confirm.
_EXCUSED_SECONDS = 10.0

# The seconds between reports while all replicas confirm. They reveal new replicas, and failovers that were missed.
_ROUTINE_AGE = 1.0

# A report that is this many seconds old still rules out a promotion. A Sentinel announces its failover, and then takes
# at least two ticks of its timer, or a tenth of a second, to promote the replica.
_CONCLUSIVE_AGE = 0.05

# The seconds within which all Sentinels learn of a promotion from the one that leads it.
_PROPAGATION_SECONDS = 3.0

# redis-py raises the last two as connection errors, although they are replies.
_ERROR_REPLIES = (exceptions.ResponseError, exceptions.AuthenticationError, exceptions.BusyLoadingError)


class PrimaryReplaced(ConnectionLost):
    """The primary was replaced during a command. The new one is ready, and may or may not have the command's writes."""


@dataclass(frozen=True, slots=True)
class _Shortfall:
    """Only `confirmed` replicas of `primary` were keeping up, so commands wait for no more until the time `until`."""

    primary: Address | None = None
    confirmed: int = 0
    until: float = -math.inf


class FailoverGuard:
    """Runs commands on a primary behind Sentinel, and returns only replies that survive a failover. Thread-safe."""

    def __init__(self, sentinels: SentinelGroup) -> None:
        self._sentinels = sentinels
        self._shortfall = _Shortfall()
        self._may_wait = True

    def find_primary(self) -> Address | None:
        """Return the primary's address once no promotion is under way, or None if it is unknown."""
        if not self._may_wait:
            return None
        return self._sentinels.report(max_age=_ROUTINE_AGE).primary

    def verify_primary(self, address: Address) -> Address:
        """Return the primary's address, given the one that a single Sentinel has just reported."""
        if not self._may_wait:
            return address
        if self._sentinels.latest.primary is None:  # none of them answered, but one is evidently back
            self._sentinels.include_skipped()
        return self._sentinels.report(max_age=_CONCLUSIVE_AGE).primary or address

    def run(self, connection: Any, command: tuple[Any, ...]) -> Any:
        """Send the command and return its reply. Raises `PrimaryReplaced`, or one of redis-py's errors."""
        report = self._sentinels.latest
        if self._may_wait:  # another thread may have learned of a failover since this one took its connection
            _check_is_primary(_address(connection), report)
        if not (self._may_wait and report.replicas):
            connection.send_command(*command)
            return connection.read_response(disable_decoding=True)
        wanted = self._count_wanted(report)
        wait = ("WAIT", wanted, round(_WAIT_SECONDS * 1_000))
        connection.send_packed_command(connection.pack_commands([command, wait]))
        try:
            reply = self._read_reply(connection)
        except exceptions.ResponseError:
            self._confirm(connection, report, wanted)
            raise
        self._confirm(connection, report, wanted)
        return reply

    def close(self, *, in_use: bool) -> None:
        """Close idle connections to the Sentinels, and busy ones too if `in_use` is true."""
        self._sentinels.close(in_use=in_use)

    def _count_wanted(self, report: Report) -> int:
        shortfall = self._shortfall
        if clock.monotonic() < shortfall.until and report.primary in (shortfall.primary, None):
            return min(report.healthy_replicas, shortfall.confirmed)
        return report.healthy_replicas

    def _confirm(self, connection: Any, report: Report, wanted: int) -> None:
        """Read the reply to WAIT, and raise if the command may be discarded."""
        server = _address(connection)
        confirmed = self._read_confirmations(connection)
        if confirmed is None:
            return
        if confirmed < wanted:
            self._rule_out_promotion(server)
            self._shortfall = _Shortfall(server, confirmed, until=clock.monotonic() + _EXCUSED_SECONDS)
        elif confirmed < report.replicas:
            # WAIT only counts. A replica that has recovered may have confirmed in place of one that was promoted.
            _check_is_primary(server, self._sentinels.report(max_age=_CONCLUSIVE_AGE))

    def _read_confirmations(self, connection: Any) -> int | None:
        """Return how many replicas have confirmed, or None if this user may not run WAIT."""
        try:
            return int(self._read_reply(connection, blocks_for=_WAIT_SECONDS))
        except _ERROR_REPLIES as error:  # the command itself has run, so this must not pass for its refusal
            if not isinstance(error, exceptions.NoPermissionError) and "unknown command" not in str(error):
                return 0
            self._may_wait = False
            message = "A Sentinel failover can lose jobs, because the Redis user may not run WAIT. Grant it +wait."
            warn(logger, "failover-permission", message, once=message)
            return None

    def _read_reply(self, connection: Any, *, blocks_for: float = 0.0) -> Any:
        """Return the next reply. The server may take `blocks_for` seconds longer than a short timeout allows."""
        try:
            if (connection.socket_timeout or math.inf) < 2 * blocks_for:
                connection.can_read(timeout=blocks_for)
            return connection.read_response(disable_decoding=True)
        except exceptions.ResponseError:
            raise
        except redis.RedisError as error:
            connection.disconnect()  # the next command must not read the reply to WAIT
            if _was_closed(error):  # as in Valkey's coordinated failover
                _check_is_primary(_address(connection), self._sentinels.report(max_age=_CONCLUSIVE_AGE))
            raise

    def _rule_out_promotion(self, server: Address) -> None:
        """Raise if a replica is missing because it was promoted."""
        ends = clock.monotonic() + _PROPAGATION_SECONDS
        self._sentinels.include_skipped()
        while True:
            report = self._sentinels.report(max_age=_CONCLUSIVE_AGE)
            _check_is_primary(server, report)
            # A Sentinel that was not heard may be leading a failover, of which the others learn later.
            if report.is_complete or report.primary is None or clock.monotonic() >= ends:
                return
            time.sleep(POLL_INTERVAL)


def _was_closed(error: redis.RedisError) -> bool:
    # redis-py also turns some refusals into connection errors. A refused command is known not to have run.
    return type(error) is redis.ConnectionError and not isinstance(error.__context__, exceptions.ReadOnlyError)


def _address(connection: Any) -> Address:
    return connection.host, connection.port


def _check_is_primary(server: Address, report: Report) -> None:
    if report.primary not in (server, None):
        raise PrimaryReplaced(
            "The Sentinels replaced the Redis primary during a command. It is unknown whether the new primary "
            "has the command's changes.",
            stored=Stored.UNKNOWN,
        )
