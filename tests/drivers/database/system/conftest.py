"""Fixtures for drivers on an empty PostgreSQL or MariaDB database."""

import pytest

from flask_jobs.drivers.database import DatabaseDriver, open_engine
from tests.support.databases import MARIADB, POSTGRESQL, create_app_engine


@pytest.fixture(params=[POSTGRESQL, MARIADB], ids=["postgresql", "mariadb"])
def server(request):
    return request.param


@pytest.fixture
def engine(server, databases):
    """The library's engine for the database, which has job tables but no jobs."""
    return databases(server, open_engine)


@pytest.fixture
def app_engine(server, engine, databases):
    """An engine configured like an app's."""
    return databases(server, create_app_engine)


@pytest.fixture
def open_driver(engine):
    """A factory for drivers with separate engines, for this database or another URL."""
    opened = []

    def open_(url=None, **options):
        driver = DatabaseDriver(open_engine(url or engine.url), **options)
        opened.append(driver)
        return driver

    yield open_
    for driver in opened:
        driver.close()


@pytest.fixture
def driver(open_driver):
    return open_driver()
