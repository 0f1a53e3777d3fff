"""Compares the results of `programs/` and `apps/` on the release in `OLD_PYTHON` and on the checkout.

Only the matrix's `differential` rows collect this file.
"""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

import flask_jobs
from tests.matrix.corrections import CORRECTIONS
from tests.matrix.differences import STORES, find_problems
from tests.support.databases import MARIADB, POSTGRESQL, own_database, required_server
from tests.support.servers import own_prefix, required_redis

PYTHONS = {"old": os.environ["OLD_PYTHON"], "new": sys.executable}
RELEASE = os.environ["OLD_RELEASE"]
MAIN = Path(__file__).with_name("programs") / "main.py"

# Programs that need an app of their own, written against this release. Each name starts with the program's store.
APPS = sorted((Path(__file__).with_name("apps") / RELEASE).glob("*.py"))


@contextmanager
def own_store(store, name):
    """Yield the variables that give the app an empty store. With the fake and Redis, its own data is in SQLite."""
    match store:
        case "sqlite":
            yield {}
        case "fake":
            yield {"FLASK_JOBS_DEFAULT": "fake"}
        case "postgresql":
            with own_database(required_server(POSTGRESQL), name, default_transaction_isolation="DEFAULT") as url:
                yield {"FLASK_SQLALCHEMY_DATABASE_URI": url.render_as_string(hide_password=False)}
        case "mariadb":
            with own_database(required_server(MARIADB), name) as url:
                url = url.set(drivername="mariadb+pymysql")
                yield {"FLASK_SQLALCHEMY_DATABASE_URI": url.render_as_string(hide_password=False)}
        case "redis":
            with own_prefix(required_redis()) as prefix:
                connections = {"redis": {"driver": "redis", "url": required_redis(), "prefix": prefix}}
                yield {"FLASK_JOBS_DEFAULT": "redis", "FLASK_JOBS_CONNECTIONS": json.dumps(connections)}


def run_programs(side, store, folder):
    folder.mkdir()
    with own_store(store, f"flask_jobs_{side}_{os.getpid()}") as variables:
        command = [PYTHONS[side], MAIN, "results.json"]
        subprocess.run(command, cwd=folder, env={**os.environ, **variables}, check=True, timeout=1_500)
    report = json.loads((folder / "results.json").read_text())
    assert (report["package"] == flask_jobs.__file__) is (side == "new"), f"{side} imported {report['package']}"
    return report["results"]


@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("store", STORES)
def test_programs_give_the_same_results_except_for_listed_corrections(store, tmp_path):
    corrections = [each for each in CORRECTIONS if each.release == RELEASE and store in each.stores]

    with ThreadPoolExecutor() as threads:
        old, new = threads.map(lambda side: run_programs(side, store, tmp_path / side), PYTHONS)

    if problems := find_problems(old, new, corrections):
        pytest.fail("\n\n".join([f"Compared with {RELEASE} on {store}:", *problems]), pytrace=False)


def run_app(side, app, folder):
    folder.mkdir()
    store = app.name.partition("_")[0]
    assert store in STORES
    with own_store(store, f"flask_jobs_{side}_{os.getpid()}") as variables:
        env = {**os.environ, **variables}
        process = subprocess.run([PYTHONS[side], app], cwd=folder, env=env, capture_output=True, text=True, timeout=100)
    assert process.returncode == 0, f"The {side} version failed:\n{process.stderr}"
    return process.stdout


@pytest.mark.parametrize("app", APPS, ids=lambda app: app.stem)
def test_an_app_prints_the_same(app, tmp_path):
    old = run_app("old", app, tmp_path / "old")
    new = run_app("new", app, tmp_path / "new")

    assert old
    assert new == old
