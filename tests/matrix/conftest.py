"""Runs each test in a copy of `shop/`, and configures its store through the environment."""

import json
import os
import shutil
from pathlib import Path

import pytest

from tests.support.brokers import own_queues, required_rabbitmq
from tests.support.databases import MARIADB, POSTGRESQL, own_database, required_server
from tests.support.servers import own_prefix, required_redis


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(Path(__file__).with_name("shop"), tmp_path / "shop"))


@pytest.fixture(params=["sqlite", "postgresql", "mysql", "redis", "rabbitmq"])
def _store(request, monkeypatch):
    def use_connection(**settings):
        monkeypatch.setenv("FLASK_JOBS_DEFAULT", request.param)
        monkeypatch.setenv("FLASK_JOBS_CONNECTIONS", json.dumps({request.param: {"driver": request.param, **settings}}))

    match request.param:
        case "sqlite":
            yield
        case "postgresql" | "mysql":
            server = required_server(POSTGRESQL if request.param == "postgresql" else MARIADB)
            with own_database(server, f"flask_jobs_shop_{os.getpid()}") as url:
                monkeypatch.setenv("FLASK_SQLALCHEMY_DATABASE_URI", url.render_as_string(hide_password=False))
                monkeypatch.setenv("FLASK_SQLALCHEMY_ENGINE_OPTIONS", '{"isolation_level": "READ COMMITTED"}')
                yield
        case "redis":
            with own_prefix(required_redis()) as prefix:
                use_connection(url=required_redis(), prefix=prefix)
                yield
        case "rabbitmq":
            with own_queues() as queues:
                for queue in ("default", "old", "new"):
                    queues.transport().depth(queue)  # registers the queue for deletion
                use_connection(url=required_rabbitmq(), prefix=queues.prefix, store="database")
                yield
