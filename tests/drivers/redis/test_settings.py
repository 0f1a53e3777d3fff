"""Creating a Redis driver from connection settings."""

import subprocess
import sys
import textwrap

import pytest
import redis

from flask_jobs import config
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from flask_jobs.drivers import BUILT_IN, Surroundings, factory
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.drivers.redis.topology import find_topology, with_timeout
from flask_jobs.errors import ConfigurationError
from tests.support.servers import own_prefix, required_redis


def create_driver(tmp_path, settings, *, testing=False):
    read = config.read({"JOBS_CONNECTIONS": {"redis": settings}}, lambda driver: factory(driver, {}).keys)
    surroundings = Surroundings(
        app_engine=lambda: None, instance_path=tmp_path, run=lambda reservation: None, testing=testing
    )
    return factory("redis", BUILT_IN)(read.connection("redis"), surroundings)


def test_redis_connection_is_available_without_configuration(tmp_path):
    driver = create_driver(tmp_path, {})

    assert isinstance(driver, RedisDriver)
    assert driver.retry_after == 90.0
    driver.close()


def test_client_takes_precedence_over_url_and_is_left_open(tmp_path):
    url = required_redis()
    with own_prefix(url) as prefix, redis.Redis.from_url(url) as client:
        connection_id = client.client_id()
        driver = create_driver(tmp_path, {"client": client, "url": f"unix://{tmp_path}/missing", "prefix": prefix})

        popped = driver.pop(["default"], new_id(), Room())
        driver.close()

        assert not popped.reservations
        assert client.client_id() == connection_id


@pytest.mark.parametrize("url", ["redis://h:1/0", "redis+sentinel://:secret@h:1,i:2/primary/3"])
def test_dashboard_timeout_overrides_the_url_timeout(url):
    pool = find_topology(with_timeout(f"{url}?socket_timeout=30&client_name=a%20shop", 2.0), "key").pool()

    limits = [pool.connection_kwargs[name] for name in ("socket_timeout", "socket_connect_timeout", "client_name")]
    assert limits == [2.0, 2.0, "a shop"]


@pytest.mark.parametrize(
    "settings",
    [
        {"url": "postgresql://127.0.0.1/jobs"},
        {"url": "redis+cluster://"},
        {"url": "redis+cluster://host:rubbish"},
        {"url": "redis+sentinel://host:26379"},
        {"url": "redis+sentinel://host:26379/primary?socket_timeout=soon"},
        {"url": "redis+sentinel://host:26379/primary?sentinel_socket_timeout=soon"},
        {"url": "redis+sentinel://host:26379/primary?sentinel_colour=red"},
        {"url": "redis+sentinel://host:26379/primary?colour=red"},
        {"url": "redis://127.0.0.1:6379/0?socket_timeout=soon"},
        {"url": "redis://127.0.0.1:6379/0?colour=red"},
        {"url": 7},
        {"wait_for_replicas": "sometimes"},
        {"wait_for_replicas": 2},
        {"prefix": ["shop"]},
        {"prefix": "{tag}"},
        {"client": "redis://127.0.0.1"},
    ],
)
def test_invalid_settings_are_rejected_before_connecting(tmp_path, settings):
    with pytest.raises(ConfigurationError):
        create_driver(tmp_path, settings)


def test_error_names_the_unknown_key():
    with pytest.raises(ConfigurationError, match="prefx"):
        config.read({"JOBS_CONNECTIONS": {"redis": {"prefx": "a"}}}, lambda driver: factory(driver, {}).keys)


@pytest.mark.ci
def test_the_error_for_a_missing_redis_package_says_what_to_install():
    program = textwrap.dedent(
        """
        import sys
        sys.modules["redis"] = None
        import flask_jobs.drivers.redis
        from pathlib import Path
        from flask_jobs import config
        from flask_jobs.drivers import Surroundings, factory
        from flask_jobs.errors import ConfigurationError
        read = config.read({"JOBS_DEFAULT": "redis"}, lambda driver: factory(driver, {}).keys)
        try:
            factory("redis", {})(read.connection("redis"), Surroundings(lambda: None, Path("."), print, False))
        except ConfigurationError as error:
            print(error)
        """
    )

    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    assert 'pip install "redis>=5"' in result.stdout
    assert "'redis'" in result.stdout
