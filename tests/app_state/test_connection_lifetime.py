"""Connections close with the app or its engine, and dispatches survive a lost connection."""

import gc
import socket
import threading
import uuid
from contextlib import ExitStack
from urllib.parse import urlsplit

import psutil
import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import ConnectionLost, Job, Jobs, job_dispatched
from flask_jobs.errors import Stored
from tests.support.brokers import own_queues
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import own_prefix, redis_server, required_redis

SERVERS = {"postgresql": POSTGRESQL, "mariadb": MARIADB}
STORES = (*SERVERS, "redis")

db, jobs = SQLAlchemy(), Jobs()


@jobs.task("greet")
def greet(): ...


@jobs.register("unique")
class Unique(Job):
    def unique_key(self):
        return "one"

    def handle(self): ...


@pytest.fixture
def proxied(request, store):
    """A proxy in front of the store, and the config for an app that connects through it."""
    with ExitStack() as stack:
        if store in SERVERS:
            url = request.getfixturevalue("databases").url(SERVERS[store])
            proxy = stack.enter_context(proxy_to(url.port, is_redis=False))
            plain = {"sslmode": "disable"} if store == "postgresql" else {}
            config = {"SQLALCHEMY_DATABASE_URI": url.set(port=proxy.port).update_query_dict(plain)}
            yield proxy, config
            return
        if store == "redis":
            url = required_redis()
            proxy = stack.enter_context(proxy_to(urlsplit(url).port))
            settings = {
                "url": url.replace(f":{urlsplit(url).port}", f":{proxy.port}"),
                "prefix": stack.enter_context(own_prefix(url)),
            }
        else:
            queues = stack.enter_context(own_queues())
            queues.transport().depth("default")  # so that the queue is deleted afterwards
            proxy = stack.enter_context(proxy_to(queues.port, is_redis=False))
            settings = {"url": queues.url_with_port(proxy.port), "prefix": queues.prefix, "queue_type": "classic"}
        broker = {} if store == "redis" else {"store": "database"}
        yield proxy, {"JOBS_DEFAULT": "main", "JOBS_CONNECTIONS": {"main": {"driver": store, **settings, **broker}}}


def create_app(folder, config):
    app = Flask("shop")
    app.config.update({"SECRET_KEY": "key", "SQLALCHEMY_DATABASE_URI": f"sqlite:///{folder}/shop.db", **config})
    db.init_app(app)
    jobs.init_app(app)
    return app


def count_connections(proxy):
    return sum(each.raddr[1:] == (proxy.port,) for each in psutil.Process().net_connections("tcp"))


@pytest.mark.parametrize("store", [*STORES, "rabbitmq"])
def test_engine_dispose_closes_connections_and_they_reopen_on_use(proxied, tmp_path):
    proxy, config = proxied

    with create_app(tmp_path, config).app_context():
        for _ in range(2):
            jobs.dispatch(greet())
            jobs.work_one()
            assert count_connections(proxy) > 0
            db.engine.dispose()
            wait_until(lambda: count_connections(proxy) == 0, what="all connections to close")
        jobs.close()


@pytest.mark.parametrize("store", [*STORES, "rabbitmq"])
def test_garbage_collecting_the_app_closes_connections(proxied, tmp_path):
    proxy, config = proxied
    with create_app(tmp_path, config).app_context():
        jobs.dispatch(greet())
        jobs.work_one()
    assert count_connections(proxy) > 0

    gc.collect()

    assert count_connections(proxy) == 0


@pytest.mark.parametrize("store", STORES)
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # SQLAlchemy leaves a disposed pool to the garbage collector
def test_disposing_the_engine_does_not_disturb_a_running_dispatch(proxied, tmp_path):
    proxy, config = proxied
    app, job_id, results = create_app(tmp_path, config), str(uuid.uuid4()), []

    def dispatch():
        with app.app_context():
            results.append(jobs.dispatch(greet(), id=job_id))

    with app.app_context():
        jobs.dispatch(greet())
        proxy.hold_back(0, matching=b"EVAL" if "JOBS_DEFAULT" in config else job_id.encode())
        thread = threading.Thread(target=dispatch)
        thread.start()
        assert proxy.halted.wait(30)
        db.engine.dispose()
        assert count_connections(proxy) == 1
        proxy.release()
        thread.join()
        jobs.close()
    gc.collect()

    assert [result.id for result in results] == [job_id]


@pytest.fixture
def warm_app(proxied, tmp_path):
    """Set up an app with an idle connection, and yield a list of its subsequent `job_dispatched` signals."""
    app, reported = create_app(tmp_path, proxied[1]), []
    with app.app_context():
        for dispatch in DISPATCHES.values():
            dispatch()
        while jobs.work_one():
            pass
        with job_dispatched.connected_to(lambda _, **details: reported.append(details), app):
            yield reported
        db.engine.dispose()


DISPATCHES = {
    "job": lambda: jobs.dispatch(greet()),
    "unique": lambda: jobs.dispatch(Unique()),
    "many": lambda: jobs.dispatch_many([greet()]),
    "chain": lambda: jobs.chain([greet()]),
    "batch": lambda: jobs.batch([greet()]),
}


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("kind", DISPATCHES)
@pytest.mark.parametrize("fault", ["cut_before", "drop_reply"])
@pytest.mark.parametrize("position", [0, 1])
@pytest.mark.ci
def test_lost_connection_neither_loses_nor_duplicates_a_dispatch(proxied, warm_app, kind, fault, position):
    proxy, _ = proxied
    getattr(proxy, fault)(position, matching=b"")

    DISPATCHES[kind]()

    assert position > 0 or proxy.cuts_made == 1
    proxy.heal()
    assert len(list(iter(jobs.work_one, None))) == len(warm_app) == 1


@pytest.mark.parametrize("store", ["redis"])
def test_push_is_not_retried_if_the_deduplication_window_is_too_short(proxied, tmp_path):
    proxy, config = proxied
    config["JOBS_CONNECTIONS"]["main"]["remember_ids"] = 1
    with create_app(tmp_path, config).app_context():
        jobs.dispatch(greet())
        proxy.drop_reply(0)

        with pytest.raises(ConnectionLost):
            jobs.dispatch(greet())


@pytest.mark.parametrize("store", ["redis"])
def test_the_outcome_stays_unknown_if_the_second_attempt_cannot_connect(proxied, tmp_path):
    proxy, config = proxied
    with create_app(tmp_path, config).app_context(), socket.socket() as unused:
        jobs.dispatch(greet())
        unused.bind(("127.0.0.1", 0))
        proxy.target = unused.getsockname()[1]
        proxy.drop_reply(0)

        with pytest.raises(ConnectionLost) as raised:
            jobs.dispatch(greet())

    assert raised.value.stored is Stored.UNKNOWN


def test_dispatch_survives_a_redis_failover(tmp_path_factory, tmp_path):
    with ExitStack() as stack:
        old, new = (stack.enter_context(redis_server(tmp_path_factory.mktemp("redis"))) for _ in range(2))
        proxy, unused = stack.enter_context(proxy_to(old.port)), stack.enter_context(socket.socket())
        unused.bind(("127.0.0.1", 0))
        app = create_app(tmp_path, {"JOBS_DEFAULT": "redis", "JOBS_CONNECTIONS": {"redis": {"url": proxy.url}}})
        stack.enter_context(app.app_context())
        stack.callback(jobs.close)
        jobs.dispatch(greet())
        proxy.target = new.port
        with old.client() as client:
            client.replicaof(*unused.getsockname())

        dispatched = jobs.dispatch(greet())

        assert jobs.work_one().id == dispatched.id
