"""Database server errors are translated into library errors.

PostgreSQL gives no error code for a rejected connection, and reports the reason in the server's language.
"""

import struct

import psycopg
import psycopg2
import pymysql
import pytest
import sqlalchemy as sa

from flask_jobs.drivers.database.servers.errors import ReadOnly
from flask_jobs.drivers.database.servers.mysql.dialect import translate as translate_mysql
from flask_jobs.drivers.database.servers.postgresql.protocol import translate
from flask_jobs.errors import ConfigurationError, ConnectionLost, Stored

PREFIX = 'connection to server at "shop" (10.0.0.7), port 5432 failed: '

DENIED = [
    'FATAL:  database "shop" does not exist',
    'FATAL:  role "web" does not exist',
    'FATAL:  password authentication failed for user "web"',
    'FATAL:  no pg_hba.conf entry for host "10.0.0.8", user "web", database "shop", no encryption',
    "FATAL:  Datenbank »shop« existiert nicht",
    "FATAL:  le rôle « web » n'existe pas",
    "FATAL:  no such database: shop",
    "fe_sendauth: no password supplied",
]

UNAVAILABLE = [
    "Connection refused\n\tIs the server running on that host and accepting TCP/IP connections?",
    "FATAL:  the database system is starting up",
    "FATAL:  das Datenbanksystem startet",
    "FATAL:  sorry, too many clients already",
    'FATAL:  remaining connection slots are reserved for roles of "pg_use_reserved_connections"',
    'FATAL:  too many connections for role "web"',
    'FATAL:  too many connections for database "shop"',
    "server closed the connection unexpectedly",
]


@pytest.fixture(params=[psycopg, psycopg2], ids=["psycopg", "psycopg2"])
def module(request):
    return request.param


def translated(module, message):
    engine = sa.create_engine(f"postgresql+{module.__name__}://web@shop/shop")
    error = translate(module.OperationalError(PREFIX + message), engine, Stored.NO)
    engine.dispose()
    return error


@pytest.mark.parametrize("message", DENIED)
def test_wrong_role_password_or_database_is_a_configuration_error(module, message):
    error = translated(module, message)

    assert isinstance(error, ConfigurationError)
    assert message.removeprefix("FATAL:  ") in str(error)


@pytest.mark.parametrize("message", UNAVAILABLE)
def test_starting_or_overloaded_server_raises_connection_lost(module, message):
    assert isinstance(translated(module, message), ConnectionLost)


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (1290, "The MySQL server is running with the --super-read-only option so it cannot execute this statement"),
        (1836, "Running in read-only mode"),
        (1792, "Cannot execute statement in a READ ONLY transaction."),
    ],
)
def test_demoted_mysql_server_raises_a_read_only_error(code, message):
    engine = sa.create_engine("mysql+pymysql://web@shop/shop")
    with pytest.raises(pymysql.Error) as raised:
        pymysql.err.raise_mysql_exception(b"\xff" + struct.pack("<h", code) + b"#HY000" + message.encode())

    error = translate_mysql(raised.value, engine, Stored.NO)

    assert isinstance(error, ReadOnly)
    assert "nothing was written" in str(error)
