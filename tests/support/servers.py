"""Redis servers for tests: a shared one, or a private one that a test may stop, fill and break."""

from __future__ import annotations

import os
import secrets
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.processes import LIMIT, ServerProcess, free_port, missing, shared, wait_until
from tests.support.programs import STEPS, program
from tests.support.server_report import record_server_used

__all__ = ["LIMIT", "free_port", "missing", "wait_until"]

REDIS = "JOBS_TEST_REDIS"

_DEFAULT_URL = "redis://127.0.0.1:6379/0"

_SLOTS = 16_384

# Before Redis 7, the port of the Cluster bus cannot be configured.
_BUS_OFFSET = 10_000


def plain_client(url: str) -> redis.Redis:
    """Return a client for inspecting a server. It never retries."""
    return redis.Redis.from_url(url, retry=Retry(NoBackoff(), 0), socket_timeout=5, socket_connect_timeout=2)


@cache
def find_redis() -> str | None:
    """Return the URL of the Redis test server: from the environment, at the default port, or started for this run."""
    configured = os.environ.get(REDIS)
    for url in [configured] if configured else [_DEFAULT_URL] if "port" in STEPS else []:
        if version(url) is not None:
            return url
    if configured or _binary() is None:
        return None
    return shared("redis", _start)


def _start(folder: Path) -> tuple[str, ServerProcess]:
    server = RedisServer(folder, "--save", "")
    server.start()
    return server.url, server


def _binary() -> Path | None:
    return program("redis-server", "valkey-server")


@cache
def supports_tls() -> bool:
    """Whether the installed server supports TLS. If so, it exits with an error when it has no certificate."""
    command = [_binary() or "redis-server", "--port", "0", "--bind", "127.0.0.1", "--tls-port", str(free_port())]
    result = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False)
    return "No tls-cert-file configured" in result.stdout


def required_redis() -> str:
    """Return the URL of the Redis test server. If none is available, skip the test, or fail it in CI."""
    url = find_redis()
    if url is None:
        where = os.environ.get(REDIS, _DEFAULT_URL)
        missing("Redis", f"no Redis server answers at {where}, and none is installed; set {REDIS}")
    record_server_used(_server_name(url))
    return url


@cache
def _server_name(url: str) -> str:
    return version(url) or "Redis"


def version(url: str) -> str | None:
    """Return the product name and version of the server, or None if it is unreachable."""
    client = plain_client(url)
    try:
        info = client.info("server")
    except redis.RedisError:
        return None
    finally:
        client.close()
    if "valkey_version" in info:
        return f"Valkey {info['valkey_version']}"
    return f"Redis {info['redis_version']}"


@contextmanager
def own_prefix(url: str) -> Iterator[str]:
    """Yield a unique key prefix, and delete its keys afterwards."""
    prefix = f"test-{secrets.token_hex(6)}"
    try:
        yield prefix
    finally:
        client = plain_client(url)
        delete_keys(client, prefix)
        client.close()


def delete_keys(client: redis.Redis, prefix: str) -> None:
    """Delete all keys under the prefix."""
    keys: list[bytes] = []
    for key in client.scan_iter(match=f"{{{prefix}:*", count=1_000):
        keys.append(key)
        if len(keys) == 1_000:
            client.unlink(*keys)
            keys.clear()
    if keys:
        client.unlink(*keys)


def keys_of(client: redis.Redis, prefix: str) -> set[str]:
    """Return the names of all keys under the prefix."""
    return {key.decode() for key in client.scan_iter(match=f"{{{prefix}:*", count=1_000)}


class RedisServer(ServerProcess):
    """A private Redis server on a free port, with its data in a temporary folder."""

    kind = ""
    """Appended to the server's version in the test summary."""

    def __init__(self, folder: Path, *options: str, sentinel: Path | None = None) -> None:
        binary = _binary()
        if binary is None:
            missing("Redis", "no redis-server or valkey-server is installed")
        self.port = self._choose_port()
        address = ["--bind", "127.0.0.1", "--port", str(self.port), "--dir", str(folder)]
        # A Sentinel needs its own configuration file, to which it writes its state.
        super().__init__(folder, [binary, *([str(sentinel), "--sentinel"] if sentinel else []), *address, *options])

    def _choose_port(self) -> int:
        return free_port()

    @property
    def url(self) -> str:
        """The server's URL. Reading it records the server as used by the current test."""
        url = f"redis://127.0.0.1:{self.port}/0"
        if self._process is not None:
            record_server_used(f"{_server_name(url)}{self.kind}")
        return url

    def client(self) -> redis.Redis:
        """Return a new client for the server."""
        return plain_client(self.url)

    def is_ready(self) -> bool:
        """Whether the server responds to PING."""
        client = plain_client(f"redis://127.0.0.1:{self.port}/0")
        try:
            return bool(client.ping())
        except redis.RedisError:
            return False
        finally:
            client.close()


@contextmanager
def redis_server(folder: Path, *options: str, sentinel: Path | None = None) -> Iterator[RedisServer]:
    """Yield a running private server. With a `sentinel` configuration file, it is a Sentinel."""
    server = RedisServer(folder, *options, sentinel=sentinel)
    server.start()
    try:
        yield server
    finally:
        server.kill()


class ClusterNode(RedisServer):
    """A Cluster node. The other nodes connect to its `bus` port."""

    kind = " Cluster"

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, "--cluster-enabled", "yes", "--save", "")
        self.bus = self.port + _BUS_OFFSET

    def _choose_port(self) -> int:
        while True:
            port = free_port() - _BUS_OFFSET
            with socket.socket() as probe, suppress(OSError):
                probe.bind(("127.0.0.1", port))
                return port


@contextmanager
def redis_cluster(folder: Path) -> Iterator[list[ClusterNode]]:
    """Yield a local Cluster of three primaries."""
    nodes: list[ClusterNode] = []
    try:
        for name in ("a", "b", "c"):
            (folder / name).mkdir()
            nodes.append(ClusterNode(folder / name))
            nodes[-1].start()
        _join(nodes)
        yield nodes
    finally:
        for node in nodes:
            node.kill()


def _join(nodes: list[ClusterNode]) -> None:
    clients = [node.client() for node in nodes]
    for number, client in enumerate(clients):
        client.execute_command("CLUSTER SET-CONFIG-EPOCH", number + 1)
        first, end = (_SLOTS * index // len(nodes) for index in (number, number + 1))
        client.execute_command("CLUSTER ADDSLOTS", *range(first, end))
    for client in clients[1:]:
        client.execute_command("CLUSTER MEET", "127.0.0.1", nodes[0].port, nodes[0].bus)
    for client in clients:
        wait_until(lambda client=client: _is_up(client), what="the Cluster")
        client.close()


def _is_up(client: redis.Redis) -> bool:
    reply = client.execute_command("CLUSTER INFO")
    info = reply if isinstance(reply, dict) else dict(line.split(":") for line in reply.decode().split())
    return info["cluster_state"] == "ok" and info["cluster_known_nodes"] == "3"
