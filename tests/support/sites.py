"""The fixtures of tests with real worker processes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.faults.workers import Site
from tests.support.servers import own_prefix, required_redis
from tests.support.stores import STORES


@pytest.fixture(params=STORES)
def site_on_each_store(request: pytest.FixtureRequest, site: Site) -> Iterator[Site]:
    """A site with an empty store, parametrized over all stores."""
    with ExitStack() as stack:
        match request.param:
            case "postgresql" | "mariadb":
                databases = request.getfixturevalue("databases")
                server = POSTGRESQL if request.param == "postgresql" else MARIADB
                site.connection["url"] = databases.url(server).render_as_string(hide_password=False)
            case "redis":
                url = required_redis()
                prefix = stack.enter_context(own_prefix(url))
                site.connection.update(driver="redis", url=url, prefix=prefix)
                site.name = "redis"
        yield site
        for worker in site.workers:
            worker.end()


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    yield site
    site.close()
