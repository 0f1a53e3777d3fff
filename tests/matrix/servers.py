"""A pytest plugin that starts a server, usually from a conda environment, and points the tests to it."""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.brokers import RABBITMQ
from tests.support.database_servers import MariadbServer, PostgresqlServer
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.processes import ServerProcess, free_port, shared
from tests.support.programs import program, unprivileged
from tests.support.servers import REDIS, RedisServer


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--server", choices=list(_SERVERS), help="the server to start")
    parser.addoption("--server-prefix", type=Path, help="the conda environment that contains it; default: installed")


@pytest.fixture(scope="session", autouse=True)
def _server(pytestconfig: pytest.Config) -> None:
    kind, prefix = pytestconfig.getoption("server"), pytestconfig.getoption("server_prefix")
    variable, executable, start = _SERVERS[kind]
    if prefix is not None:
        _put_on_path(prefix / "bin", executable, user=unprivileged() if kind == "postgresql" else None)
    os.environ[variable] = shared(kind, start)


def _put_on_path(folder: Path, executable: str, *, user: str | None) -> None:
    os.environ["PATH"] = f"{folder}{os.pathsep}{os.environ['PATH']}"
    # Otherwise the row would silently test the system's server.
    if program(executable, user=user) != folder / executable:
        pytest.exit(f"Cannot run {folder / executable}. Set JOBS_MATRIX_CACHE to a folder that all users can read.")


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class TcpServer(ServerProcess):
    """A server that is ready once it accepts connections."""

    def __init__(self, folder: Path, command: Sequence[str], port: int) -> None:
        super().__init__(folder, command)
        self.port = port

    def is_ready(self) -> bool:
        return is_listening(self.port)


def _start_postgresql(folder: Path) -> tuple[str, ServerProcess]:
    server = PostgresqlServer(folder)
    server.start()
    return str(server.url), server


def _start_redis(folder: Path) -> tuple[str, ServerProcess]:
    server = RedisServer(folder, "--save", "")
    server.start()
    return server.url, server


def _start_mysql(folder: Path) -> tuple[str, ServerProcess]:
    port = free_port()
    no_fsync = ["--innodb-flush-method=nosync", "--innodb-flush-log-at-trx-commit=0", "--sync-binlog=0"]
    command = ["mysqld", "--no-defaults", f"--user={os.geteuid()}", f"--datadir={folder}/data", *no_fsync]
    subprocess.run([*command, "--initialize-insecure"], check=True, timeout=120)
    address = ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={folder}/socket", "--loose-mysqlx=off"]
    server = TcpServer(folder, [*command, *address], port)
    server.start()
    return f"mysql://root@127.0.0.1:{port}/", server


def _start_mariadb(folder: Path) -> tuple[str, ServerProcess]:
    """The other tests cover MariaDB without snapshot isolation. A server that lacks the setting fails to start."""
    server = MariadbServer(folder, "innodb-snapshot-isolation=ON")
    server.start()
    return str(server.url), server


def _start_port_mapper(folder: Path) -> tuple[str, ServerProcess]:
    """Erlang would otherwise start its port mapper as a daemon that outlives the tests."""
    port = free_port()
    server = TcpServer(folder, ["epmd", "-address", "127.0.0.1", "-port", str(port)], port)
    server.start()
    return str(port), server


def _start_rabbitmq(folder: Path) -> tuple[str, ServerProcess]:
    port, config = free_port(), folder / "rabbitmq.conf"
    config.write_text(f"listeners.tcp.1 = 127.0.0.1:{port}\ndistribution.listener.interface = 127.0.0.1\n")
    variables = [
        f"HOME={folder}",
        f"ERL_EPMD_PORT={shared('epmd', _start_port_mapper)}",
        f"RABBITMQ_CONFIG_FILE={config}",
        f"RABBITMQ_DIST_PORT={free_port()}",
        f"RABBITMQ_ENABLED_PLUGINS_FILE={folder}/plugins",
        f"RABBITMQ_LOG_BASE={folder}",
        f"RABBITMQ_MNESIA_BASE={folder}/data",
        "RABBITMQ_NODENAME=matrix@localhost",
    ]
    server = TcpServer(folder, ["env", *variables, "rabbitmq-server"], port)
    server.start()
    return f"amqp://guest:guest@127.0.0.1:{port}", server


_SERVERS = {
    "mariadb": (MARIADB, "mariadbd", _start_mariadb),
    "mysql": (MARIADB, "mysqld", _start_mysql),
    "postgresql": (POSTGRESQL, "postgres", _start_postgresql),
    "redis": (REDIS, "redis-server", _start_redis),
    "rabbitmq": (RABBITMQ, "rabbitmq-server", _start_rabbitmq),
}
