"""A three-node Cluster: each connection's keys stay on one node, connections are spread out, and slots may migrate."""

import secrets
import threading

import pytest
from redis.cluster import ClusterNode, RedisCluster

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.errors import ConnectionLost, Stored, StoreRefused
from flask_jobs.testing.contract.support import envelope, fail, id_list, pop, pop_one, push, release, room_for
from tests.support.processes import wait_until
from tests.support.servers import free_port, redis_cluster


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with redis_cluster(tmp_path_factory.mktemp("cluster")) as nodes:
        yield nodes


@pytest.fixture
def cluster_url(nodes):
    return nodes[0].url.replace("redis://", "redis+cluster://")


@pytest.fixture
def cluster_driver(cluster_url):
    driver = RedisDriver(cluster_url, prefix=f"test-{secrets.token_hex(6)}", connection="redis")
    yield driver
    driver.close()


def keys_on(node):
    client = node.client()
    keys = {key.decode() for key in client.scan_iter(count=1_000)}
    client.close()
    return keys


def test_all_keys_of_a_connection_are_on_one_node(nodes, cluster_driver):
    ids = push(cluster_driver, 5) + push(cluster_driver, due=After(60.0)) + push(cluster_driver, front=True)
    held = pop(cluster_driver, room=room_for(4)).reservations
    cluster_driver.settle([Ack(held[0]), release(held[1], After(60.0)), fail(held[2])])
    cluster_driver.retry(held[2].envelope.id, new_id())
    cluster_driver.pause("other")
    exchange = cluster_driver.exchange([Ack(held[3])], ["default"], new_id(), room_for())

    prefix = "{" + cluster_driver._keys.prefix[1:].partition(":")[0]
    owners = [node for node in nodes if any(key.startswith(prefix) for key in keys_on(node))]
    assert len(ids) == 7
    assert len(exchange.popped.reservations) == 3
    assert len(owners) == 1


@pytest.mark.parametrize("hosts", ["{down},{up}", "{up}, {down}"])
def test_one_reachable_node_in_the_url_is_enough(nodes, hosts):
    hosts = hosts.format(down=f"127.0.0.1:{free_port()}", up=f"127.0.0.1:{nodes[1].port}")
    driver = RedisDriver(f"redis+cluster://{hosts}", prefix=f"test-{secrets.token_hex(6)}", connection="redis")

    push(driver)

    assert driver.size("default") == Sizes(ready=1)
    driver.close()


def test_several_connections_are_spread_over_all_nodes(nodes, cluster_url):
    prefix = f"test-{secrets.token_hex(6)}"
    drivers = [RedisDriver(cluster_url, prefix=prefix, connection=f"jobs-{number}") for number in range(12)]
    for driver in drivers:
        push(driver, 2)

    owners = [node for node in nodes if any(prefix in key for key in keys_on(node))]

    assert owners == nodes
    assert [driver.size("default") for driver in drivers] == [Sizes(ready=2)] * 12
    for driver in drivers:
        driver.close()


def test_the_driver_does_not_close_a_client_passed_to_it(nodes):
    with RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", nodes[1].port)]) as client:
        driver = RedisDriver(client, prefix=f"test-{secrets.token_hex(6)}", connection="redis")
        ids = push(driver)
        driver.close()

        assert client.ping()
        assert pop_one(driver).envelope.id == ids[0]


def test_a_plain_url_to_a_cluster_node_suggests_the_cluster_scheme(nodes):
    prefix = f"test-{secrets.token_hex(6)}"
    drivers = [RedisDriver(node.url, prefix=prefix, connection="redis") for node in nodes]
    errors = []
    for driver in drivers:
        try:
            driver.push([Push(envelope())])
        except StoreRefused as error:
            errors.append(str(error))
        driver.close()

    assert len(errors) == 2
    assert all("redis+cluster://" in message for message in errors)


def test_the_driver_follows_a_migrated_slot(nodes, cluster_driver):
    ids = push(cluster_driver, 20)
    held = pop_one(cluster_driver)

    move(nodes, cluster_driver._keys.prefix)

    assert cluster_driver.settle([Ack(held)]).stale == ()
    assert id_list(pop(cluster_driver, room=room_for()).reservations) == ids[1:]
    assert push(cluster_driver)


def test_an_unreachable_cluster_is_an_error():
    driver = RedisDriver(f"redis+cluster://127.0.0.1:{free_port()}", prefix="test", connection="redis")

    with pytest.raises(ConnectionLost):
        driver.push([Push(envelope())])


def test_a_push_waits_for_a_slot_migration_to_finish(nodes, cluster_driver):
    ids = push(cluster_driver, 5)
    migration = SlotMigration(nodes, cluster_driver._keys.prefix)
    migration.begin()
    pushing = threading.Thread(target=lambda: ids.extend(push(cluster_driver, 2)))
    pushing.start()
    wait_until(lambda: migration.redirections() > 4, what="a command that is told to ask elsewhere")

    migration.finish()
    pushing.join()

    assert id_list(pop(cluster_driver, room=room_for()).reservations) == ids
    assert len(ids) == 7


def test_a_stalled_slot_migration_times_out_and_stores_nothing(nodes, cluster_driver):
    ids = push(cluster_driver, 2)
    migration = SlotMigration(nodes, cluster_driver._keys.prefix)
    migration.begin()

    with pytest.raises(ConnectionLost, match="moving the keys") as lost:
        cluster_driver.push([Push(envelope())])

    migration.finish()
    assert lost.value.stored is Stored.NO
    assert id_list(pop(cluster_driver, room=room_for()).reservations) == ids


def move(nodes, key):
    """Migrate the key's slot and its keys to another node, as an operator would."""
    migration = SlotMigration(nodes, key)
    migration.begin()
    migration.finish()


class SlotMigration:
    """A migration of the key's slot to another node."""

    def __init__(self, nodes, key):
        self._clients = [node.client() for node in nodes]
        self._slot = self._clients[0].execute_command("CLUSTER KEYSLOT", key)
        counts = [client.execute_command("CLUSTER COUNTKEYSINSLOT", self._slot) for client in self._clients]
        self._names = [client.execute_command("CLUSTER MYID").decode() for client in self._clients]
        self._source = next(number for number, count in enumerate(counts) if count)
        self._target = (self._source + 1) % 3
        self._port = nodes[self._target].port
        self._before = 0
        self._before = self.redirections()

    def redirections(self):
        """Count the ASK redirections that the source node has sent."""
        found = self._clients[self._source].info("errorstats").get("errorstat_ASK", {"count": 0})
        count = int(found.removeprefix("count=")) if isinstance(found, str) else found["count"]  # text in redis-py 5.0
        return count - self._before

    def begin(self):
        source, target = self._clients[self._source], self._clients[self._target]
        target.execute_command("CLUSTER SETSLOT", self._slot, "IMPORTING", self._names[self._source])
        source.execute_command("CLUSTER SETSLOT", self._slot, "MIGRATING", self._names[self._target])

    def finish(self):
        source = self._clients[self._source]
        keys = source.execute_command("CLUSTER GETKEYSINSLOT", self._slot, 1_000)
        source.execute_command("MIGRATE", "127.0.0.1", self._port, "", 0, 5_000, "KEYS", *keys)
        for number in (self._target, self._source, (self._source + 2) % 3):
            self._clients[number].execute_command("CLUSTER SETSLOT", self._slot, "NODE", self._names[self._target])
        for client in self._clients:
            client.close()
