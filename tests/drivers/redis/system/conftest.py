"""Fixtures for Redis drivers, with a separate key prefix for each test."""

from urllib.parse import urlsplit

import pytest

from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.drivers.redis.scripts import load
from tests.support.print_lua import script_names
from tests.support.proxy import proxy_to
from tests.support.servers import own_prefix, plain_client, redis_server, required_redis


@pytest.fixture
def redis_url():
    return required_redis()


@pytest.fixture
def prefix(redis_url):
    with own_prefix(redis_url) as prefix:
        yield prefix


@pytest.fixture
def client(redis_url):
    client = plain_client(redis_url)
    yield client
    client.close()


@pytest.fixture
def open_driver(redis_url, prefix):
    """A factory for drivers that share the same jobs. They use the shared server unless given another URL."""
    opened = []

    def open_driver(url=redis_url, **options):
        driver = RedisDriver(url, **{"prefix": prefix, "connection": "redis", "retry_after": 60.0, **options})
        opened.append(driver)
        return driver

    yield open_driver
    for driver in opened:
        driver.close()


@pytest.fixture
def driver(open_driver):
    return open_driver()


@pytest.fixture
def preloaded_scripts(client):
    """Preload all scripts, so that a cut hits the call that does the work."""
    for name in script_names():
        client.script_load(load(name).text)


@pytest.fixture
def proxy(redis_url, preloaded_scripts):
    with proxy_to(urlsplit(redis_url).port or 6379) as proxy:
        yield proxy


@pytest.fixture
def own_server(tmp_path):
    """A server that the test may stop, fill and break."""
    with redis_server(tmp_path, "--appendonly", "yes", "--save", "", "--repl-diskless-sync-delay", "0") as server:
        yield server
