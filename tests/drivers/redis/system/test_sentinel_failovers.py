"""Behind Sentinel, commands wait for the replicas, so that a planned failover discards none that has been answered."""

import os
import signal
import socket
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest
import redis
from flask import Flask
from redis.sentinel import Sentinel

from flask_jobs import Jobs
from flask_jobs.driver.envelope import Ack
from flask_jobs.driver.locks import Held, Holder, Taken
from flask_jobs.drivers.redis.client import Server
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.errors import ConnectionLost, Stored, StoreRefused
from flask_jobs.testing.contract.support import pop, pop_one, push
from tests.drivers.redis.system.test_permissions import USER
from tests.drivers.redis.system.test_sentinel import tls_options
from tests.support.processes import free_port, wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import redis_server

OPTIONS = ("--save", "", "--repl-diskless-sync-delay", "0")


class Deployment:
    """A primary with replicas and Sentinels. No server is considered down while a test runs."""

    def __init__(self, folder, stack):
        self._folder = folder
        self._stack = stack
        self.replicas = []
        self.sentinels = []

    def start(self, *, replicas, sentinels=1, has_proxy=False, host="127.0.0.1"):
        """Start the servers. With `has_proxy`, the Sentinels and their clients reach the primary through `proxy`."""
        self.primary = self.start_server("primary", *OPTIONS)
        self.proxy = self._stack.enter_context(proxy_to(self.primary.port)) if has_proxy else None
        for number in range(replicas):
            options = ("--replicaof", host, str(self.primary.port), "--replica-announce-ip", host)
            self.replicas.append(self.start_server(f"replica-{number}", *OPTIONS, *options))
        wait_until(lambda: self.count_confirmations() == replicas, what="the replicas")
        for number in range(sentinels):
            self.start_sentinel(f"sentinel-{number}", host, (self.proxy or self.primary).port)
        wait_until(self.is_known_to_sentinels, what="the Sentinels")
        return self

    def start_server(self, name, *options, sentinel=None):
        (self._folder / name).mkdir()
        return self._stack.enter_context(redis_server(self._folder / name, *options, sentinel=sentinel))

    def start_sentinel(self, name, host, port, *options):
        configuration = self._folder / f"{name}.conf"
        configuration.write_text(
            "sentinel resolve-hostnames yes\n"
            "sentinel announce-hostnames yes\n"
            f"sentinel monitor jobs {host} {port} 1\n"
            "sentinel down-after-milliseconds jobs 120000\n"
        )
        self.sentinels.append(self.start_server(name, *options, sentinel=configuration))

    def count_confirmations(self):
        with self.primary.client() as client:
            client.incr("probe")
            return client.wait(len(self.replicas), 100)

    def is_known_to_sentinels(self):
        for sentinel in self.sentinels:
            with sentinel.client() as client:
                links = [replica["master-link-status"] for replica in client.sentinel_slaves("jobs")]
                others = client.sentinel_master("jobs")["num-other-sentinels"]
            if links != ["ok"] * len(self.replicas) or others != len(self.sentinels) - 1:
                return False
        return True

    def url(self, query="", *, user="", ports=None):
        hosts = ",".join(f"127.0.0.1:{port}" for port in ports or [sentinel.port for sentinel in self.sentinels])
        return f"redis+sentinel://{user}{hosts}/jobs/0?{query}"

    def promote(self):
        """Let the last Sentinel fail over, and return the replica as soon as it has become a primary."""
        self.sentinels[-1].client().execute_command("SENTINEL", "FAILOVER", "jobs")
        return wait_until(lambda: next(filter(is_primary, self.replicas), None), what="the promotion")


def is_primary(server):
    with server.client() as client:
        try:
            return client.info("replication")["role"] == "master"
        except redis.ConnectionError:  # a promotion disconnects the replica's clients
            return False


@pytest.fixture
def deployment(tmp_path):
    with ExitStack() as stack:
        yield Deployment(tmp_path, stack)


@pytest.fixture(scope="module")
def stable(tmp_path_factory):
    """A deployment with two replicas, for the tests that leave its servers as they are."""
    with ExitStack() as stack:
        yield Deployment(tmp_path_factory.mktemp("sentinel"), stack).start(replicas=2)


@contextmanager
def recorded_waits(server):
    """Yield a list that afterwards holds how many replicas each WAIT has asked for."""
    waits = []
    with server.client() as client, client.monitor() as monitor:
        yield waits
        client.echo("end")
        while (command := monitor.next_command()["command"]) != "ECHO end":
            if command.startswith("WAIT "):
                waits.append(int(command.split()[1]))


@contextmanager
def open_jobs(prefix, **connection):
    app = Flask(__name__)
    app.config.update(
        SECRET_KEY="x" * 32, JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": {"prefix": prefix, **connection}}
    )
    jobs = Jobs(app)
    with app.app_context(), closing(jobs.driver()):
        yield app, jobs


@pytest.mark.parametrize(
    ("servers", "listed"),
    [
        pytest.param({"replicas": 2}, 1, id="two-replicas"),
        pytest.param({"replicas": 1}, 1, id="one-replica", marks=pytest.mark.release),
        pytest.param({"replicas": 2, "host": "localhost"}, 1, id="host-names", marks=pytest.mark.release),
        pytest.param({"replicas": 2, "sentinels": 3}, 3, id="three-sentinels", marks=pytest.mark.release),
        pytest.param({"replicas": 2, "sentinels": 2}, 1, id="unlisted-leader", marks=pytest.mark.release),
    ],
)
def test_commands_that_reach_the_old_primary_are_repeated_or_raise(deployment, open_driver, prefix, servers, listed):
    deployment.start(**servers, has_proxy=True)
    url = deployment.url("socket_timeout=50", ports=[sentinel.port for sentinel in deployment.sentinels[:listed]])
    driver = open_driver(url)
    finished, waiting = push(driver, 2)
    ack = Ack(pop_one(driver))
    first, second = Holder("first", "1"), Holder("second", "2")
    driver.store.acquire("released", first, seconds=60)

    with open_jobs(prefix, url=url) as (app, jobs), ThreadPoolExecutor(5) as threads:
        welcome = jobs.task("welcome", queue="mail")(lambda: None)

        def dispatch():
            with app.app_context():
                return jobs.dispatch(welcome())

        deployment.proxy.freeze()
        before = deployment.proxy.connections_made
        dispatched = threads.submit(dispatch)
        acquired = threads.submit(driver.store.acquire, "acquired", first, seconds=60)
        released = threads.submit(driver.store.release, "released", first)
        unconfirmed = [threads.submit(driver.settle, [ack]), threads.submit(pop, driver)]
        # One command uses the connection that is already open.
        wait_until(lambda: deployment.proxy.connections_made >= before + 4, what="the commands")
        promoted = open_driver(deployment.promote().url)
        deployment.proxy.thaw()

    assert promoted.find_in_store(dispatched.result().id) is not None
    assert (acquired.result(), released.result()) == (Held(), True)
    assert isinstance(promoted.store.acquire("acquired", second, seconds=60), Taken)
    assert promoted.store.acquire("released", second, seconds=60) == Held()
    for error in [future.exception() for future in unconfirmed]:
        assert isinstance(error, ConnectionLost)
        assert error.stored is Stored.UNKNOWN
    assert driver.settle([ack]).stale == ()
    assert promoted.find_in_store(finished) is None
    assert pop_one(promoted).envelope.id == waiting


@pytest.mark.release
def test_a_lock_is_released_on_the_new_primary_if_the_old_one_closes_the_connection(deployment, open_driver):
    deployment.start(replicas=2, has_proxy=True)
    locks = open_driver(deployment.url("socket_timeout=50")).store
    locks.acquire("key", Holder("first", "1"), seconds=60)
    deployment.proxy.halt_at(0, execute=False, matching=b"EVAL")

    with ThreadPoolExecutor(1) as thread:
        released = thread.submit(locks.release, "key", Holder("first", "1"))
        assert deployment.proxy.halted.wait(50)
        promoted = open_driver(deployment.promote().url)
        deployment.proxy.thaw()

    assert released.result()
    assert promoted.store.acquire("key", Holder("second", "2"), seconds=60) == Held()


@pytest.mark.release
def test_a_replica_that_has_recovered_cannot_confirm_in_place_of_the_promoted_one(deployment, open_driver, prefix):
    deployment.start(replicas=2)
    stalled = deployment.replicas[0]
    deployment.replicas[1].client().config_set("replica-priority", 1)
    with open_jobs(prefix, url=deployment.url()) as (_, jobs):
        welcome = jobs.task("welcome")(lambda: None)
        stalled.signal(signal.SIGSTOP)
        accepted = {jobs.dispatch(welcome()).id}
        stalled.signal(signal.SIGCONT)

        promoted = open_driver(deployment.promote().url)
        accepted.add(jobs.dispatch(welcome()).id)

    assert [job_id for job_id in accepted if promoted.find_in_store(job_id) is None] == []


@pytest.mark.parametrize(
    ("fault", "query"),
    [
        pytest.param(signal.SIGSTOP, "socket_timeout=1", id="stalled"),
        pytest.param(signal.SIGKILL, "", id="killed", marks=pytest.mark.release),
    ],
)
def test_work_continues_without_a_replica_that_does_not_confirm(deployment, open_driver, fault, query):
    deployment.start(replicas=2)
    driver = open_driver(deployment.url(query))
    push(driver)
    deployment.replicas[0].signal(fault)

    with recorded_waits(deployment.primary) as waits:
        stored = push(driver) + push(driver)

    assert len(stored) == 2
    assert waits == [2, 1]


def test_each_command_waits_for_all_replicas(stable, open_driver):
    driver = open_driver(stable.url())

    with recorded_waits(stable.primary) as waits:
        (job_id,) = push(driver)

    assert set(waits) == {2}
    assert all(open_driver(replica.url).find_in_store(job_id) for replica in stable.replicas)


def test_without_replicas_nothing_waits(deployment, open_driver):
    deployment.start(replicas=0)

    with recorded_waits(deployment.primary) as waits:
        assert push(open_driver(deployment.url()))

    assert waits == []


@pytest.mark.parametrize("kind", ["single server", "own client", "turned off"])
def test_other_connections_do_not_wait(stable, prefix, kind):
    sentinel = Sentinel([("127.0.0.1", stable.sentinels[0].port)])
    connections = {
        "single server": {"url": stable.primary.url},
        "own client": {"client": sentinel.master_for("jobs")},
        "turned off": {"url": stable.url(), "wait_for_replicas": "off"},
    }

    with recorded_waits(stable.primary) as waits, open_jobs(prefix, **connections[kind]) as (_, jobs):
        assert push(jobs.driver())

    assert waits == []


def test_dashboard_queries_do_not_wait(stable, prefix):
    with (
        recorded_waits(stable.primary) as waits,
        open_jobs(prefix, url=stable.url()) as (app, _),
        closing(app.extensions["flask_jobs"].connections.reader()) as reader,
    ):
        assert reader.size("default").ready == 0

    assert waits == []


@pytest.fixture
def has_warned(caplog):
    """Returns whether the missing protection has been reported. Each app is warned only once."""
    app = Flask("shop")
    Jobs(app)
    with app.app_context():
        yield lambda: "failover-permission" in caplog.text


@pytest.mark.parametrize(("rule", "expected"), [("+ping", {2}), ("-wait", set())], ids=["documented", "without-wait"])
def test_a_restricted_user_waits_if_it_may(stable, open_driver, has_warned, rule, expected):
    stable.primary.client().execute_command("ACL", "SETUSER", "shop", "reset", *USER.split()[1:], rule)
    driver = open_driver(stable.url(user="shop:secret@"), prefix="shop")

    with recorded_waits(stable.primary) as waits:
        stored = push(driver) + push(driver)

    assert len(stored) == 2
    assert set(waits) == expected
    assert has_warned() == (not expected)


@pytest.mark.parametrize(
    ("commands", "expected"), [("masters replicas get-master-addr-by-name", {2}), ("masters", set())]
)
def test_a_restricted_sentinel_user_waits_if_it_may_list_the_replicas(
    stable, open_driver, has_warned, commands, expected
):
    rules = [f"+sentinel|{command}" for command in commands.split()]
    stable.sentinels[0].client().execute_command("ACL", "SETUSER", "shop", "reset", "on", ">other", *rules)
    driver = open_driver(stable.url("sentinel_username=shop&sentinel_password=other"))

    with recorded_waits(stable.primary) as waits:
        assert push(driver)

    assert set(waits) == expected
    assert has_warned() == (not expected)


def test_a_sentinel_that_does_not_answer_is_not_asked_for_every_command(stable, open_driver):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        driver = open_driver(stable.url(ports=[stable.sentinels[0].port, free_port(), silent.getsockname()[1]]))

        with recorded_waits(stable.primary) as waits:
            for _ in range(3):
                push(driver)
                driver.close()  # each new connection needs a new report

        assert set(waits) == {2}
        silent.setblocking(False)
        silent.accept()[0].close()
        with pytest.raises(BlockingIOError):
            silent.accept()


def test_the_reply_to_wait_is_not_mistaken_for_the_next_reply_after_an_error(stable):
    with closing(Server.at(stable.url(), key="{a:b}:")) as server:
        connection_id = server.run("CLIENT", "ID")

        with pytest.raises(StoreRefused):
            server.run("ECHO")

        assert server.run("ECHO", "next") == b"next"
        assert server.run("CLIENT", "ID") == connection_id


@pytest.mark.parametrize("close", [RedisDriver.close, RedisDriver.close_idle])
def test_closing_disconnects_from_the_sentinels(stable, open_driver, prefix, close):
    driver = open_driver(stable.url(f"sentinel_client_name={prefix}"))
    push(driver)
    with stable.sentinels[0].client() as client:
        assert prefix in [each["name"] for each in client.client_list()]

        close(driver)

        wait_until(lambda: prefix not in [each["name"] for each in client.client_list()], within=20)


def test_a_process_that_is_forked_while_a_thread_asks_the_sentinels_can_send_commands(stable):
    program = textwrap.dedent(
        """
        import os, signal, socket, sys, threading
        from flask_jobs.drivers.redis.client import Server
        silent = socket.create_server(("127.0.0.1", 0))
        url = f"redis+sentinel://127.0.0.1:{sys.argv[1]},127.0.0.1:{silent.getsockname()[1]}/jobs/0"
        server = Server.at(url, key="{a:b}:")
        threading.Thread(target=server.run, args=["PING"]).start()
        asked = silent.accept()
        if (child := os.fork()) == 0:
            signal.alarm(20)
            os._exit(server.run("ECHO", "child") != b"child")
        assert os.waitpid(child, 0)[1] == 0
        assert server.run("ECHO", "parent") == b"parent"
        """
    )

    command = [sys.executable, "-c", program, str(stable.sentinels[0].port)]
    result = subprocess.run(command, env=dict(os.environ), timeout=50, check=False)

    assert result.returncode == 0


@pytest.mark.release
def test_commands_wait_with_tls_and_passwords(deployment, tmp_path, open_driver):
    primary_port, replica_port, sentinel_port = (str(free_port()) for _ in range(3))
    tls = tls_options(tmp_path)
    primary = deployment.primary = deployment.start_server("primary", *OPTIONS, "--tls-port", primary_port, *tls)
    follow = ("--replicaof", "127.0.0.1", primary_port)
    deployment.replicas = [deployment.start_server("replica", *OPTIONS, "--tls-port", replica_port, *tls, *follow)]
    wait_until(deployment.count_confirmations, what="the replica")
    deployment.start_sentinel("sentinel", "127.0.0.1", primary_port, "--tls-port", sentinel_port, *tls)
    wait_until(deployment.is_known_to_sentinels, what="the Sentinel")
    primary.client().execute_command("ACL", "SETUSER", *USER.split())
    deployment.sentinels[0].client().execute_command("ACL", "SETUSER", "default", "resetpass", ">other")
    query = f"ssl_ca_certs={tmp_path / 'cert.pem'}&sentinel_password=other&socket_timeout=2"
    driver = open_driver(f"rediss+sentinel://shop:secret@127.0.0.1:{sentinel_port}/jobs/0?{query}", prefix="shop")

    with recorded_waits(primary) as waits:
        assert push(driver)

    assert set(waits) == {1}
