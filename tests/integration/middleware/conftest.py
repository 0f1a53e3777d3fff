"""Fixtures for a test app on each store, with in-process workers."""

from __future__ import annotations

import pytest

from tests.support.apps import InProcessShop
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.servers import own_prefix, required_redis

STORES = ("sqlite", "postgresql", "mariadb", "redis")


def connection_on(request, store, folder):
    """Return the settings for a connection to an empty store of this kind."""
    match store:
        case "sqlite":
            return {"driver": "database", "url": f"sqlite:///{folder / 'jobs.sqlite'}"}
        case "redis":
            prefix = request.getfixturevalue("redis_prefix")
            return {"driver": "redis", "url": required_redis(), "prefix": prefix}
    databases = request.getfixturevalue("databases")
    url = databases.url(POSTGRESQL if store == "postgresql" else MARIADB)
    return {"driver": "database", "url": url.render_as_string(hide_password=False)}


@pytest.fixture
def redis_prefix():
    with own_prefix(required_redis()) as prefix:
        yield prefix


@pytest.fixture(params=STORES)
def store(request):
    return request.param


@pytest.fixture
def open_on(request, tmp_path):
    """A factory for test apps with a "main" connection on the given store and an "other" connection on SQLite."""
    shops = []

    def open_(store="sqlite", also=None, clock="store", **config):
        folder = tmp_path / f"shop{len(shops)}"
        folder.mkdir()
        connections = {
            "main": {**connection_on(request, store, folder), "retry_after": 3, "clock": clock},
            "other": {"driver": "database", "url": f"sqlite:///{folder / 'other.sqlite'}"},
        }
        connections |= also or {}
        shop = InProcessShop(
            "flask_sqlalchemy", folder, JOBS_CONNECTIONS=connections, **{"JOBS_DEFAULT": "main", **config}
        )
        shops.append(shop)
        return shop

    yield open_
    for shop in shops:
        shop.close()


@pytest.fixture
def shop(open_on, store):
    """A test app on each store, inside an app context."""
    shop = open_on(store)
    with shop.context():
        yield shop
