"""PgBouncer in transaction mode, configured like that of a hosted service."""

from __future__ import annotations

import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import sqlalchemy as sa

from tests.support.processes import ServerProcess, free_port, missing
from tests.support.programs import program, unprivileged

_CONFIG = """
[databases]
{database} = {server} connect_query='SET extra_float_digits = 0'
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = {size}
"""


class PgBouncer(ServerProcess):
    """A pool of `size` server connections to one database. Its sessions round floats."""

    def __init__(self, folder: Path, database: sa.URL, *, size: int) -> None:
        executable = program("pgbouncer", user=unprivileged())
        if executable is None:
            missing("PgBouncer", "PgBouncer is not installed; on Debian, run `apt-get install pgbouncer`")
        self.url = database.set(host="127.0.0.1", port=free_port(), query={})
        address = database.translate_connect_args(username="user", database="dbname")
        server = " ".join(f"{name}='{value}'" for name, value in address.items())
        config = folder / "pgbouncer.ini"
        config.write_text(_CONFIG.format(database=database.database, server=server, port=self.url.port, size=size))
        folder.chmod(0o755)
        super().__init__(folder, [executable, config], user=unprivileged())

    def is_ready(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.url.port or 0)) == 0


@contextmanager
def pgbouncer(database: sa.URL, *, size: int) -> Iterator[sa.URL]:
    """Start PgBouncer for the database, and yield the URL that goes through it."""
    with tempfile.TemporaryDirectory() as folder:
        pooler = PgBouncer(Path(folder), database, size=size)
        try:
            pooler.start()
            yield pooler.url
        finally:
            pooler.kill()
