"""Broker connection settings are validated before connecting."""

import sys

import pytest
from flask import Flask

from flask_jobs import Jobs
from flask_jobs.drivers.brokers.amqp_connection import Address
from flask_jobs.drivers.brokers.driver import BrokerDriver
from flask_jobs.errors import ConfigurationError

DAY = 86_400.0


def app_with(**connections):
    app = Flask("shop")
    app.config.update(SECRET_KEY="of the shop", JOBS_CONNECTIONS=connections)
    Jobs(app)
    return app


def open_connection(name, **connections):
    return app_with(**connections).extensions["flask_jobs"].connections.driver(name)


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({}, "'store'"),
        ({"store": 7}, "'store'"),
        ({"store": "nowhere"}, "nowhere"),
        ({"store": "sync"}, "sync"),
        ({"store": "rabbit"}, "rabbit"),
        ({"store": "database", "url": "http://host"}, "amqp://"),
        ({"store": "database", "url": "amqp://host:none"}, "amqp://"),
        ({"store": "database", "url": "amqps://host?cacert=ca.pem"}, "cacertfile"),
        ({"store": "database", "url": "amqp://host?cacertfile=ca.pem"}, "without TLS"),
        ({"store": "database", "url": "amqps://host?heartbeat=30"}, "unsupported options: heartbeat"),
        ({"store": "database", "queue_type": "stream"}, "stream"),
        ({"store": "database", "prefix": ["shop"]}, "'prefix'"),
        ({"store": "database", "queues": ["a"]}, "'queues'"),
    ],
)
def test_error_names_the_invalid_setting(settings, named):
    with pytest.raises((ConfigurationError, ValueError), match=named):
        open_connection("rabbit", rabbit={"driver": "rabbitmq", **settings})


@pytest.mark.parametrize("url", ["amqp://shop:secret@host:none", "amqp://shop:12?secret=x@host"])
def test_url_error_does_not_leak_the_password(url):
    with pytest.raises(ConfigurationError) as caught:
        Address.of(url, "the URL")

    assert "secret" not in str(caught.value)


def test_omitted_url_parts_use_the_rabbitmq_defaults():
    plain, whole = Address.of("amqp://host", "url"), Address.of("amqps://a%40b:c%2F@host:7/%2Fshop", "url")

    assert (plain.port, plain.user, plain.password, plain.virtual_host, plain.tls) == (
        5672,
        "guest",
        "guest",
        "/",
        False,
    )
    assert whole == Address("host", 7, "a@b", "c/", "/shop", tls={"server_hostname": "host"})


def test_broker_connections_deduplicate_ids_for_a_day_by_default():
    app = app_with(
        rabbit={"driver": "rabbitmq", "store": "database"},
        other={"driver": "rabbitmq", "store": "redis"},
        redis={"remember_ids": 60},
    )

    connections = app.extensions["flask_jobs"].config.connections

    remembered = {name: settings.remember_ids for name, settings in connections.items()}
    assert remembered == {"database": DAY, "rabbit": DAY, "other": DAY, "redis": 60.0, "sync": 3600.0, "fake": 3600.0}


def test_the_error_for_a_missing_rabbitmq_client_says_what_to_install(monkeypatch):
    for module in [name for name in sys.modules if name.startswith(("amqp", "flask_jobs.drivers.brokers.rabbitmq"))]:
        monkeypatch.delitem(sys.modules, module)
    monkeypatch.delitem(sys.modules, "flask_jobs.drivers.brokers.amqp_connection", raising=False)
    monkeypatch.setitem(sys.modules, "amqp", None)

    with pytest.raises(ConfigurationError, match=r'pip install "amqp>=5.4".*extra .rabbitmq.'):
        open_connection("rabbit", rabbit={"driver": "rabbitmq", "store": "database"})


@pytest.mark.parametrize("store", ["database", "redis"])
def test_broker_driver_does_not_shadow_private_names_of_the_store_driver(store):
    driver = open_connection(store)
    names = {*dir(driver), *vars(driver)}
    behind_broker = open_connection("rabbit", rabbit={"driver": "rabbitmq", "store": store})

    added = {*vars(BrokerDriver), *vars(behind_broker)}.difference(vars(driver))

    assert {name for name in added & names if name.startswith("_") and not name.startswith(("__", "_abc"))} == set()
