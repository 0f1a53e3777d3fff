"""Redis errors are translated into library errors, however each server version words them."""

import pytest
import redis
from redis import exceptions

from flask_jobs.drivers.redis.client import Server
from flask_jobs.drivers.redis.driver import check_server
from flask_jobs.errors import ConfigurationError, ConnectionLost, Stored, StoreRefused


class FakePool(redis.ConnectionPool):
    """A fake pool whose single connection returns the same reply to every command."""

    def __init__(self, reply):
        super().__init__()
        self.reply = reply
        self.sent = []
        self.disconnected = False

    def get_connection(self, *_):
        return self

    def send_command(self, *command):
        self.sent.append(command)

    def read_response(self, **_):
        if isinstance(self.reply, BaseException):
            raise self.reply
        return self.reply

    def release(self, connection):
        pass

    def disconnect(self, inuse_connections=None):
        # Only a call on the pool passes `inuse_connections`; a call on the connection passes no argument.
        self.disconnected = self.disconnected or inuse_connections is None


def fake_server(reply):
    pool = FakePool(reply)
    return Server.of(redis.Redis(connection_pool=pool), key="{a:b}:"), pool


@pytest.mark.parametrize(
    ("reply", "message"),
    [
        (exceptions.OutOfMemoryError("command not allowed when used memory > 'maxmemory'."), "maxmemory"),
        (
            exceptions.ResponseError(
                "Error running script (call to f_1): @user_script:9: @user_script: 9: -OOM command not allowed"
            ),
            "maxmemory",
        ),
        (exceptions.ReadOnlyError("You can't write against a read only replica."), "replica"),
        (exceptions.ResponseError("Error running script: @user_script:9: -READONLY You can't write"), "replica"),
        (exceptions.ResponseError("MISCONF Redis is configured to save RDB snapshots"), "disk"),
        (exceptions.ResponseError("NOREPLICAS Not enough good replicas to write."), "replicas"),
        (exceptions.NoPermissionError("this user has no permissions"), "permi|may not"),
        (exceptions.AuthenticationError("Authentication required."), "credentials"),
        (exceptions.MovedError("1 127.0.0.1:7000"), r"redis\+cluster://"),
        (exceptions.ResponseError("ERR something new"), "something new"),
    ],
)
def test_a_rejected_command_raises_with_the_cause_and_is_retried_only_after_a_failover(reply, message):
    server, pool = fake_server(reply)

    with pytest.raises(StoreRefused, match=message):
        server.run("EVALSHA", "x")

    assert len(pool.sent) == (2 if message == "replica" else 1)


@pytest.mark.parametrize(
    "reply",
    [
        exceptions.BusyLoadingError("Redis is loading the dataset in memory"),
        exceptions.MasterDownError("Link with MASTER is down"),
        exceptions.ClusterDownError("The cluster is down"),
        exceptions.TryAgainError("Multiple keys request during rehashing of slot"),
        exceptions.ResponseError("BUSY Redis is busy running a script."),
        exceptions.ResponseError("UNBLOCKED force unblock from blocking operation, instance state changed"),
    ],
)
def test_temporary_server_error_reports_the_job_as_not_stored(reply):
    server, _ = fake_server(reply)

    with pytest.raises(ConnectionLost) as lost:
        server.run("EVALSHA", "x")

    assert lost.value.stored is Stored.NO


@pytest.mark.parametrize(
    "reply",
    [
        exceptions.ReadOnlyError("You can't write against a read only replica."),
        # The wording inside a script before Redis 7.
        exceptions.ResponseError(
            "Error running script (call to f_1): @user_script:9: @user_script: 9: -READONLY You can't write against a "
            "read only replica."
        ),
        exceptions.ResponseError("NOREPLICAS Not enough good replicas to write."),
        exceptions.MasterDownError("Link with MASTER is down"),
        exceptions.BusyLoadingError("Redis is loading the dataset in memory"),
        exceptions.ResponseError("UNBLOCKED force unblock from blocking operation, instance state changed"),
    ],
)
def test_connection_is_closed_after_a_possible_failover(reply):
    server, pool = fake_server(reply)

    with pytest.raises((ConnectionLost, StoreRefused)):
        server.run("EVALSHA", "x")

    assert pool.disconnected


def test_connection_is_kept_after_an_out_of_memory_error():
    server, pool = fake_server(exceptions.OutOfMemoryError("command not allowed when used memory > 'maxmemory'."))

    with pytest.raises(StoreRefused):
        server.run("EVALSHA", "x")

    assert not pool.disconnected


def test_a_write_to_a_primary_demoted_by_sentinel_is_reported_as_rejected():
    lost = exceptions.ConnectionError("The previous master is now a slave")
    lost.__context__ = exceptions.ReadOnlyError("You can't write against a read only replica.")
    server, pool = fake_server(lost)

    with pytest.raises(StoreRefused, match="replica"):
        server.run("EVALSHA", "x")

    assert pool.disconnected


@pytest.mark.parametrize(
    "error", [exceptions.ConnectionError("gone"), exceptions.TimeoutError("slow"), OSError("reset")]
)
def test_a_lost_reply_closes_the_connection_and_reports_an_unknown_outcome_without_retrying(error):
    server, pool = fake_server(error)

    with pytest.raises(ConnectionLost) as lost:
        server.run("EVALSHA", "x")

    assert lost.value.stored is Stored.UNKNOWN
    assert len(pool.sent) == 1
    assert pool.disconnected


def test_interrupted_command_closes_the_connection():
    server, pool = fake_server(KeyboardInterrupt())

    with pytest.raises(KeyboardInterrupt):
        server.run("EVALSHA", "x")

    assert pool.disconnected


def test_unsupported_server_version_is_rejected():
    server, _ = fake_server(b"# Server\r\nredis_version:5.0.14\r\nmaxmemory_policy:noeviction\r\n")

    with pytest.raises(ConfigurationError, match=r"5\.0\.14"):
        check_server(server)


@pytest.mark.parametrize("version", [b"6.2.0", b"7.2.4", b"8.0.1", b"10.0.0"])
def test_supported_server_versions_are_accepted(version):
    server, _ = fake_server(b"redis_version:" + version + b"\r\nserver_name:valkey\r\nmaxmemory_policy:noeviction\r\n")

    check_server(server)
