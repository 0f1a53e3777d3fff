from __future__ import annotations

import pytest

from tests.records.system import app
from tests.support.faults import workers

from .app import db, jobs


@pytest.fixture
def shop(site_on_each_store, monkeypatch):
    """A site that runs this folder's app. A SQL store is also the app's own database."""
    site = site_on_each_store
    for name, value in {"APP": app.__file__, "create_app": app.create_app, "db": db, "jobs": jobs}.items():
        monkeypatch.setattr(workers, name, value)
    if site.name == "database" and "url" in site.connection:
        url = site.config["SQLALCHEMY_DATABASE_URI"] = site.connection.pop("url")
        if url.startswith("mariadb"):
            arguments = {"init_command": "SET SESSION innodb_snapshot_isolation = ON"}
            site.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"connect_args": arguments}
    yield site
    site.close()
