"""Temporary PostgreSQL and MariaDB servers, each on a free port and with its own data folder."""

from __future__ import annotations

import signal
import socket
import subprocess
from abc import abstractmethod
from collections.abc import Sequence
from pathlib import Path

import sqlalchemy as sa

from flask_jobs.drivers.database import open_engine
from tests.support.processes import ServerProcess, free_port, wait_until
from tests.support.programs import program, unprivileged


class DatabaseServer(ServerProcess):
    """A freshly initialized server whose administrator needs no password."""

    url: sa.URL

    @staticmethod
    @abstractmethod
    def is_installed() -> bool:
        """Whether the server's executables are installed."""

    def is_ready(self) -> bool:
        """Whether the server accepts connections."""
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", self.url.port or 0)) != 0:
                return False
        engine = open_engine(self.url)
        try:
            with engine.connect():
                return True
        except sa.exc.DBAPIError:
            return False
        finally:
            engine.dispose()

    def execute(self, statement: str) -> object:
        """Run the statement as the administrator, and return the first value of its result, if any."""
        engine = open_engine(self.url)
        try:
            with engine.connect().execution_options(isolation_level="AUTOCOMMIT", no_parameters=True) as connection:
                result = connection.exec_driver_sql(statement)
                return result.scalar() if result.returns_rows else None
        finally:
            engine.dispose()


class PostgresqlServer(DatabaseServer):
    """PostgreSQL. A graceful stop terminates open sessions."""

    stop_signal = signal.SIGINT
    kill_signal = signal.SIGQUIT  # unlike SIGKILL, this also terminates its child processes

    def __init__(self, folder: Path, *settings: str, primary: PostgresqlServer | None = None) -> None:
        user, data = unprivileged(), folder / "data"
        _give_to_user(folder, user)
        if primary is None:
            _initialize_postgresql(data, user)
        else:
            _clone_postgresql(primary.url, data, user)
        self._settings = settings
        self.url = sa.make_url(f"postgresql://postgres@127.0.0.1:{free_port()}/postgres")
        address = f"-D {data} -k {folder} -h 127.0.0.1 -p {self.url.port}".split()
        # Writes in the OS cache survive a server crash, and no test cuts the power.
        options = [part for setting in ("fsync=off", *settings) for part in ("-c", setting)]
        super().__init__(folder, [_program("postgres", user), *address, *options], user=user)

    @staticmethod
    def is_installed() -> bool:
        return all(program(name, user=unprivileged()) for name in ("initdb", "postgres"))

    def start_standby(self, folder: Path, *, synchronous: bool = False) -> PostgresqlServer:
        """Clone this running server into an empty folder, and return the standby once it is streaming.

        With `synchronous`, commits on this server wait for the standby. The caller must stop the standby.
        """
        standby = PostgresqlServer(folder, *self._settings, primary=self)
        standby.start()
        if synchronous:
            self.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
            self.execute("SELECT pg_reload_conf()")
        sync_state = "sync" if synchronous else "async"
        streaming = f"SELECT 1 FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = '{sync_state}'"
        wait_until(lambda: self.execute(streaming), what="the standby to stream")
        return standby

    def demote(self) -> None:
        """Restart this primary as a read-only server. Its shutdown first sends everything to its standbys."""
        self.stop()
        (self.folder / "data" / "standby.signal").touch()
        self.start()

    def promote(self) -> None:
        """Promote this standby, and wait until it accepts writes."""
        assert self.execute("SELECT pg_promote()"), "The standby was not promoted in time"


class MariadbServer(DatabaseServer):
    """MariaDB."""

    def __init__(self, folder: Path, *settings: str) -> None:
        user, data = unprivileged(), folder / "data"
        _give_to_user(folder, user)
        init_options = [
            "--no-defaults",
            f"--datadir={data}",
            "--auth-root-authentication-method=normal",
            "--skip-test-db",
        ]
        _run([_program("mariadb-install-db", user), *init_options], user)
        self.url = sa.make_url(f"mariadb://root@127.0.0.1:{free_port()}/")
        address = [f"--socket={folder}/socket", f"--port={self.url.port}", "--bind-address=127.0.0.1"]
        small = ["--innodb-buffer-pool-size=32M", "--innodb-flush-log-at-trx-commit=2", f"--pid-file={folder}/pid"]
        options = [f"--{setting}" for setting in settings]
        command = [_program("mariadbd", user), "--no-defaults", f"--datadir={data}", *address, *small, *options]
        super().__init__(folder, command, user=user)

    @staticmethod
    def is_installed() -> bool:
        return all(program(name, user=unprivileged()) for name in ("mariadb-install-db", "mariadbd"))


def _initialize_postgresql(data: Path, user: str | None) -> None:
    options = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-sync", "--no-locale"]
    _run([_program("initdb", user), "--pgdata", data, *options], user)


def _clone_postgresql(primary: sa.URL, data: Path, user: str | None) -> None:
    # The one in PATH may belong to another version than the server.
    pg_basebackup = _program("postgres", user).resolve().with_name("pg_basebackup")
    source = [f"--host={primary.host}", f"--port={primary.port}", f"--username={primary.username}"]
    _run([pg_basebackup, "--pgdata", data, *source, "--write-recovery-conf", "--checkpoint=fast", "--no-sync"], user)


def _program(name: str, user: str | None) -> Path:
    found = program(name, user=user)
    assert found is not None, f"{name} is not installed"
    return found


def _give_to_user(folder: Path, user: str | None) -> None:
    folder.chmod(0o755)
    if user is not None:
        _run(["chown", user, folder], None)


def _run(command: Sequence[str | Path], user: str | None) -> None:
    result = subprocess.run(command, user=user, cwd="/", capture_output=True, text=True, timeout=120)
    assert result.returncode == 0, f"{result.stdout}\n{result.stderr}"
