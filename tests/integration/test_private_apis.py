"""Each private API of a dependency exists in the installed release, and has an upper bound or a fallback."""

import tomllib
from contextlib import closing
from operator import attrgetter

import amqp.transport
import psycopg
import pytest
import sqlalchemy as sa
from flask.cli import ScriptInfo
from packaging.requirements import Requirement
from sqlalchemy.orm import Session

from flask_jobs.driver.envelope import Ack
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.testing.contract.support import pop_one, push
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.servers import plain_client, required_redis


@pytest.mark.parametrize("package", ["sqlalchemy", "psycopg", "PyMySQL", "redis", "amqp"])
def test_dependencies_with_private_api_usage_have_an_upper_version_bound(pytestconfig, package):
    project = tomllib.loads(pytestconfig.inipath.read_text())["project"]
    extras = [line for name, lines in project["optional-dependencies"].items() if name != "dev" for line in lines]

    (requirement,) = [each for each in map(Requirement, project["dependencies"] + extras) if each.name == package]

    assert "<" in {specifier.operator for specifier in requirement.specifier}


def test_sqlalchemy_has_the_internals_that_are_used():
    engine = sa.create_engine("sqlite://")

    with closing(engine.pool._invoke_creator(None)) as connection:
        assert connection.execute("SELECT 1").fetchone() == (1,)
    assert callable(engine.pool.dispatch.connect)
    assert list(engine.dialect.dispatch.do_connect) == []
    assert Session()._flushing is False
    assert callable(Session()._after_attach)
    assert Session()._autobegin_t()._connections == {}
    assert engine.dialect._on_connect_isolation_level is None
    assert sa.select(1)._for_update_arg is None
    assert sa.select(1).with_for_update()._for_update_arg is not None


def test_flask_script_info_has_the_loaded_app_attribute():
    assert ScriptInfo()._loaded_app is None


def test_the_rabbitmq_client_has_the_methods_that_are_overridden():
    methods = attrgetter("Connection.Transport", "Connection.blocking_read", "transport.TCPTransport.read_frame")

    assert all(map(callable, methods(amqp)))


def test_pymysql_has_the_internals_that_are_used(databases):
    with closing(databases(MARIADB, open_engine).raw_connection()) as pooled:
        connection = pooled.driver_connection

        assert connection._sock.fileno() == connection._rfile.fileno()
        assert connection._read_timeout == connection._write_timeout == 10
        assert callable(connection._execute_command)
        assert callable(connection._read_query_result)


def test_the_redis_client_exposes_its_socket():
    with closing(plain_client(required_redis())) as pooled, closing(pooled.client()) as client:
        client.ping()

        assert client.connection._sock.fileno() >= 0


@pytest.mark.parametrize("has_internals", [True, False])
def test_postgresql_falls_back_to_cursors_only_if_psycopg_internals_are_missing(databases, monkeypatch, has_internals):
    cursors, client_cursor = [], psycopg.ClientCursor
    monkeypatch.setattr(psycopg, "ClientCursor", lambda raw: cursors.append(raw) or client_cursor(raw))
    if not has_internals:
        monkeypatch.delattr(psycopg, "generators")

    with closing(DatabaseDriver(open_engine(databases.url(POSTGRESQL)))) as driver:
        for _ in range(2):  # the second round uses prepared statements
            ids = push(driver)
            reservation = pop_one(driver)
            assert [reservation.envelope.id] == ids
            assert driver.settle([Ack(reservation)]).stale == ()
        assert driver.size("default") == Sizes()

    assert bool(cursors) is not has_internals


def test_listening_for_engine_disposal_does_not_enable_connection_events(jobs_shop):
    assert "_has_events" not in vars(jobs_shop.engine)
