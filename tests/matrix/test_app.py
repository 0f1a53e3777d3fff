"""Runs the app in `shop/` end to end, with the interpreter command in `SHOP_PYTHON` or with this interpreter."""

import json
import os
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.matrix.servers import is_listening
from tests.support.databases import MARIADB, create_app_engine
from tests.support.processes import free_port, wait_until

pytestmark = pytest.mark.timeout(300)

PYTHON = shlex.split(os.environ.get("SHOP_PYTHON", "")) or [sys.executable]

# Python under Wine starts only if its standard streams are pipes.
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "errors": "replace"}


def run(command, *, fails=False):
    done = subprocess.run([*PYTHON, "-m", *command.split()], **PIPES, timeout=120)
    assert bool(done.returncode) is fails, done.stdout
    assert "Traceback" not in done.stdout, done.stdout
    return done.stdout


@contextmanager
def web_process():
    """Start the web server, and yield a function that sends it a GET request, or a POST request with a form."""
    port = free_port()

    def send(path, **form):
        url, data = f"http://127.0.0.1:{port}{path}", urlencode(form).encode() or None
        with build_opener(ProxyHandler({})).open(url, data, timeout=60) as response:
            return json.load(response)

    with subprocess.Popen([*PYTHON, "serve.py", str(port)], **PIPES) as process:
        try:
            wait_until(lambda: process.poll() is not None or is_listening(port), what="the web server", within=120)
            yield send
        finally:
            process.kill()
            print(process.communicate()[0])


@pytest.mark.release
@pytest.mark.usefixtures("_store")
def test_a_job_dispatched_in_a_route_runs_in_a_worker_with_the_fresh_row():
    run("flask jobs init-db")
    if "SHOP_MIGRATIONS" in os.environ:
        for command in ("init", "migrate", "upgrade"):
            run(f"flask db {command}")
        (migration,) = Path("migrations/versions").glob("*.py")
        assert "flask_jobs" not in migration.read_text()

    with web_process() as send, ThreadPoolExecutor() as clients:
        orders = clients.map(lambda _: send("/orders", email="old@example.com"), range(4))
        paths = [f"/orders/{order['id']}" for order in orders]
        for path in paths:
            send(path, email="new@example.com")
        output = run("flask jobs work --max-jobs 4")

        assert [send(path) for path in paths] == [{"invoiced_to": "new@example.com"}] * 4, output


def test_the_apps_own_tests_pass_with_the_fake():
    assert "3 passed" in run("pytest check_orders.py")


def test_the_driver_interface_is_importable_from_its_former_paths():
    assert "1000 Envelope dump Promotable Note Push Store Sizes Quota queue_name" in run("former_paths")


@pytest.mark.release
def test_a_mariadb_url_for_a_mysql_server_is_reported_with_its_correction(databases, monkeypatch):
    if databases(MARIADB, create_app_engine).dialect.is_mariadb:
        pytest.skip("needs MySQL, not MariaDB")
    url = databases.url(MARIADB).set(drivername="mariadb+pymysql").render_as_string(hide_password=False)
    monkeypatch.setenv("FLASK_JOBS_CONNECTIONS__database__url", url)

    for command in ("init-db", "list", "work --once"):
        assert "Start the URL with mysql+pymysql://" in run(f"flask jobs {command}", fails=True)
