"""Gives each shop two connections, because middleware can keep its state in another store than its jobs."""

import pytest

from tests.support.apps import copy_template_database


@pytest.fixture
def open_store(open_store, tmp_path):
    """Opens a shop with the connection "main" on the store, "other" on SQLite, and those in `also`."""

    def open_(also=None, **config):
        connections = {"other": {"driver": "database", "url": copy_template_database(tmp_path)}, **(also or {})}
        return open_store(separate={"retry_after": 3}, JOBS_CONNECTIONS=connections, **config)

    return open_
