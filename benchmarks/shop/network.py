"""Simulates network latency with a proxy in front of each server. It is written in C to take little CPU time."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

from ..contenders import SideError, reason
from ..stores import POSTGRESQL, REDIS, Store

UNENCRYPTED = {"PGSSLMODE": "disable", "PGGSSENCMODE": "disable"}
"""The environment variables that let the proxy read PostgreSQL's replies."""


class NoCompiler(Exception):
    """The proxy cannot be built on this machine."""


class Proxy:
    """A running proxy that listens on `port` of the loopback interface."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self.port = self._read_number()

    def count_round_trips(self) -> int:
        """Return the number of round trips of all clients so far."""
        return self._ask("r")

    def count_statements(self) -> int:
        """Return the number of PostgreSQL statements so far. The clients must use the `UNENCRYPTED` settings."""
        return self._ask("s")

    def set_delay(self, delay: float) -> None:
        """Add `delay` seconds to each round trip from now on."""
        self._ask(f"d {delay * 1e6:.0f}")

    def _ask(self, line: str) -> int:
        assert self._process.stdin
        self._process.stdin.write(f"{line}\n".encode())
        return self._read_number()

    def _read_number(self) -> int:
        assert self._process.stdout
        if line := self._process.stdout.readline():
            return int(line)
        raise SideError("The proxy has exited. Check that the server's URL has an IPv4 host.")


@dataclass(frozen=True, slots=True)
class Network:
    """The proxies in front of PostgreSQL and Redis."""

    postgresql: Proxy
    redis: Proxy

    def get_proxy(self, store: Store) -> Proxy:
        """Return the proxy in front of the store."""
        return self.redis if store.name == "Redis" else self.postgresql

    def reroute(self, settings: Mapping[str, str]) -> dict[str, str]:
        """Return the settings with each URL of a server pointing to its proxy."""
        return {name: self._reroute(value) for name, value in settings.items()}

    def _reroute(self, value: str) -> str:
        if not value.startswith(("postgresql", "redis")) or not (url := urlsplit(value)).netloc:
            return value
        proxy = self.redis if url.scheme.startswith("redis") else self.postgresql
        user, separator, _ = url.netloc.rpartition("@")
        return url._replace(netloc=f"{user}{separator}127.0.0.1:{proxy.port}").geturl()


@contextmanager
def open_network(delay: float) -> Iterator[Network]:
    """Add `delay` seconds to each round trip to PostgreSQL and Redis. Raises `NoCompiler` if `cc` is missing."""
    with open_proxy(POSTGRESQL, 5432, delay) as postgresql, open_proxy(REDIS, 6379, delay) as redis:
        yield Network(postgresql, redis)


@contextmanager
def open_proxy(url: str, default_port: int, delay: float) -> Iterator[Proxy]:
    """Compile the proxy, and run it in front of the server at `url`."""
    if not shutil.which("cc"):
        raise NoCompiler("its proxy needs a C compiler, and `cc` is not on the PATH")
    server = urlsplit(url)
    with TemporaryDirectory(prefix="bench-") as folder:
        program, source = f"{folder}/proxy", Path(__file__).with_name("proxy.c")
        built = subprocess.run(["cc", "-O2", "-pthread", "-o", program, source], capture_output=True, text=True)
        if built.returncode:
            raise SideError(f"The proxy did not compile: {reason(built.stderr)}")
        command = [program, server.hostname or "localhost", str(server.port or default_port), f"{delay * 1e6:.0f}"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
            yield Proxy(process)
