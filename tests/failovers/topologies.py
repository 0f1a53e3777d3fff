"""Real servers in each topology, and how an operator fails them over."""

from __future__ import annotations

import tempfile
from abc import ABC, abstractmethod
from contextlib import ExitStack
from pathlib import Path

import redis
import sqlalchemy as sa

from tests.drivers.redis.system.test_sentinel_failovers import Deployment as SentinelServers
from tests.support.databases import make_database
from tests.support.faults.stores import own_server
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import ClusterNode, RedisServer, redis_cluster


class Topology(ABC):
    """Starts its servers, and leaves it to `stack` to stop them."""

    has_outage: bool
    """Whether nothing can be written between `begin_failover` and `finish_failover`."""

    settings: dict
    """The app's settings."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack

    @property
    def web_settings(self) -> dict:
        """The settings of web processes."""
        return self.settings

    def prepare(self) -> None:
        """Wait until a failover is possible. The app is already running."""

    @abstractmethod
    def begin_failover(self) -> None:
        """Return once the old primary can no longer store anything durably."""

    @abstractmethod
    def finish_failover(self) -> None:
        """Return once the servers have their final roles."""

    def _new_folder(self) -> Path:
        # Database servers run as another user, who cannot enter pytest's folders.
        return Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="flask_jobs-")))


class RedisTopology(Topology):
    """The jobs and locks are in Redis, and the app's rows in SQLite."""

    has_outage = False

    def _use(self, url: str) -> None:
        self.settings = {
            "SQLALCHEMY_DATABASE_URI": f"sqlite:///{self._new_folder()}/shop.db?timeout=60",
            "JOBS_DEFAULT": "redis",
            "JOBS_CONNECTIONS": {"redis": {"url": url}},
        }

    def _connect(self, server: RedisServer) -> redis.Redis:
        return self._stack.enter_context(server.client())


class Sentinel(RedisTopology):
    """A primary, two replicas and three Sentinels. The old primary accepts writes until the failover is finished."""

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        self._servers = SentinelServers(self._new_folder(), stack).start(replicas=2, sentinels=3)
        self._use(self._servers.url())

    def begin_failover(self) -> None:
        self._servers.promote()

    def finish_failover(self) -> None:
        old_primary = self._connect(self._servers.primary)
        wait_until(lambda: _is_replicating(old_primary), what="the demotion of the old primary", interval=0.05)


class Cluster(RedisTopology):
    """Three primaries. The one with the jobs is replaced by its replica, and then their slot moves to another."""

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        self._nodes = stack.enter_context(redis_cluster(self._new_folder()))
        self._replica = ClusterNode(self._new_folder())
        stack.callback(self._replica.kill)
        self._replica.start()
        self._replica_client = self._connect(self._replica)
        self._replica_client.execute_command("CLUSTER MEET", "127.0.0.1", self._nodes[0].port, self._nodes[0].bus)
        self._clients = {node: self._connect(node) for node in self._nodes}
        addresses = ",".join(f"127.0.0.1:{node.port}" for node in self._nodes)
        self._use(f"redis+cluster://{addresses}")

    def prepare(self) -> None:
        (self._primary,) = [node for node, client in self._clients.items() if client.dbsize()]
        primary = self._clients[self._primary]
        primary_id = primary.execute_command("CLUSTER MYID")
        replica_id = self._replica_client.execute_command("CLUSTER MYID")
        primary.config_set("repl-diskless-sync-delay", 0)
        wait_until(lambda: _is_listed_as(self._replica_client, primary_id, "master"), what="the new node")
        self._replica_client.execute_command("CLUSTER REPLICATE", primary_id)
        wait_until(lambda: _is_replicating(self._replica_client), what="the replica")
        # A primary votes only for a node that it knows as a replica.
        for client in self._clients.values():
            wait_until(lambda client=client: _is_listed_as(client, replica_id, "slave"), what="news of the replica")

    def begin_failover(self) -> None:
        self._replica_client.execute_command("CLUSTER FAILOVER")
        wait_until(lambda: _is_primary(self._replica_client), what="the promotion")

    def finish_failover(self) -> None:
        wait_until(lambda: _is_replicating(self._clients[self._primary]), what="the demotion of the old primary")
        target, other = (node for node in self._nodes if node is not self._primary)
        self._move_slot(target, other)

    def _move_slot(self, target_node: ClusterNode, other_node: ClusterNode) -> None:
        """Take the steps of `redis-cli --cluster reshard`, which cannot be told which slot to move."""
        source = self._replica_client
        target = self._clients[target_node]
        target_id = target.execute_command("CLUSTER MYID")
        source_id = source.execute_command("CLUSTER MYID")
        slot = source.execute_command("CLUSTER KEYSLOT", source.randomkey())
        for client in self._clients.values():
            wait_until(lambda client=client: _is_listed_as(client, source_id, "master"), what="news of the promotion")
        target.execute_command("CLUSTER SETSLOT", slot, "IMPORTING", source_id)
        source.execute_command("CLUSTER SETSLOT", slot, "MIGRATING", target_id)
        while keys := source.execute_command("CLUSTER GETKEYSINSLOT", slot, 10):
            source.execute_command("MIGRATE", "127.0.0.1", target_node.port, "", 0, 60_000, "KEYS", *keys)
        for client in (target, source, self._clients[other_node]):
            client.execute_command("CLUSTER SETSLOT", slot, "NODE", target_id)


class Postgresql(Topology):
    """A primary and a streaming standby behind one address.

    The old primary comes back read-only while the address still leads to it, and keeps the connections made meanwhile.
    """

    has_outage = True

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        self._primary = stack.enter_context(own_server("postgresql"))
        url = make_database(self._primary.url, "shop", durable=True)
        self._primary.execute("ALTER DATABASE shop RESET default_transaction_isolation")  # a standby cannot serialize
        self._standby = self._primary.start_standby(self._new_folder())
        stack.callback(self._standby.kill)
        self._address = stack.enter_context(proxy_to(url.port, is_redis=False))
        self._url = url.set(port=self._address.port)
        self.settings = {"SQLALCHEMY_DATABASE_URI": _render(self._url)}

    @property
    def web_settings(self) -> dict:
        """What the manual advises for web processes. Workers must do without it."""
        return {
            "SQLALCHEMY_DATABASE_URI": _render(self._url.update_query_dict({"target_session_attrs": "read-write"})),
            "SQLALCHEMY_ENGINE_OPTIONS": {"pool_pre_ping": True},
        }

    def begin_failover(self) -> None:
        self._primary.demote()

    def finish_failover(self) -> None:
        self._standby.promote()
        self._address.target = self._standby.url.port


class Mariadb(Topology):
    """A server that is read-only for a while. That does not affect a user with SUPER, so the app's user has none."""

    has_outage = True

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        self._server = stack.enter_context(own_server("mariadb"))
        url = make_database(self._server.url, "shop")
        for account in ("shop@localhost", "shop@'%'"):
            self._server.execute(f"CREATE USER {account} IDENTIFIED BY 'shop'")
            self._server.execute(f"GRANT ALL ON shop.* TO {account}")
        self.settings = {"SQLALCHEMY_DATABASE_URI": _render(url.set(username="shop", password="shop"))}

    def begin_failover(self) -> None:
        self._server.execute("SET GLOBAL read_only = ON")

    def finish_failover(self) -> None:
        self._server.execute("SET GLOBAL read_only = OFF")


def _is_primary(client: redis.Redis) -> bool:
    return _read_replication(client).get("role") == "master"


def _is_replicating(client: redis.Redis) -> bool:
    return _read_replication(client).get("master_link_status") == "up"


def _read_replication(client: redis.Redis) -> dict:
    try:
        return client.info("replication")
    except redis.ConnectionError:  # a Sentinel disconnects all clients when it changes a server's role
        return {}


def _is_listed_as(client: redis.Redis, node_id: bytes, role: str) -> bool:
    nodes = [line.split() for line in client.execute_command("CLUSTER", "NODES").splitlines()]
    return any(fields[0] == node_id and role.encode() in fields[2] for fields in nodes)


def _render(url: sa.URL) -> str:
    return url.render_as_string(hide_password=False)
