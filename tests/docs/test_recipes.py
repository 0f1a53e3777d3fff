"""The recipes that need real processes: Flask-SocketIO, the tutorial's container, Sentry and the quickstart's Redis."""

from __future__ import annotations

import gzip
import json
import os
import re
import socket
import sqlite3
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import psutil
import pytest
import requests

from tests.support.processes import free_port, wait_until
from tests.support.servers import redis_server

from .pages import ROOT, python_blocks

pytestmark = pytest.mark.ci

BROWSER = """
import sys, socketio

with socketio.SimpleClient() as client:
    client.connect(sys.argv[1], transports=["polling"], wait_timeout=60)
    client.emit("request_report", 2026)
    print(client.receive(timeout=60))
"""

PAUSE_UNTIL_STOPPED = """
import itertools, os

numbers = itertools.count()

@db.event.listens_for(Contact, "init")
def pause_in_the_second_page(*arguments):
    if "PAUSE" in os.environ and next(numbers) == 500:
        while not current_job.stopping:
            time.sleep(0.01)
"""

MONITORED_APP = """
import os, time
from flask import Flask
from flask_jobs import Jobs
from monitoring import init_sentry

app = Flask(__name__)
app.config.from_prefixed_env()
init_sentry(app)
jobs = Jobs(app)
tasks = [
    jobs.task("crashes")(lambda: os._exit(3)),
    jobs.task("hangs", timeout=0.2)(lambda: time.sleep(60)),
    jobs.task("raises")(lambda: 1 / 0),
]
if __name__ == "__main__":
    with app.app_context():
        jobs.dispatch_many([task() for task in tasks], max_attempts=1)
"""


def block(page: str, opening: str) -> str:
    return (ROOT / "docs/guides" / page).read_text("utf-8").split(opening)[1].partition("```")[0]


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("FLASK_SECRET_KEY", "not a secret")
    monkeypatch.setenv("no_proxy", "127.0.0.1")


@contextmanager
def run_container_command(port: int, **environment: str) -> Iterator[psutil.Popen]:
    instruction = block("../tutorial.md", "\nCMD").replace("\\\n", "")
    command = json.loads(instruction.replace("0.0.0.0:8000", f"127.0.0.1:{port}"))

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with psutil.Popen(command, env={**os.environ, "HOME": str(Path.cwd()), **environment}) as script:
        try:
            wait_until(is_listening)
            yield script
        finally:
            if script.is_running():
                script.terminate()


@pytest.fixture
def container(tmp_path: Path) -> Iterator[tuple[psutil.Popen, int]]:
    Path("app.py").write_text(block("recipes.md", "<!-- file: shop.py -->\n```python"))
    port = free_port()
    with redis_server(tmp_path) as redis, run_container_command(port, FLASK_REDIS_URL=redis.url) as script:
        yield script, port


def test_the_tutorials_import_shows_progress_and_survives_a_restart() -> None:
    *parts, _tests = python_blocks(ROOT / "docs/tutorial.md")
    Path("app.py").write_text("\n\n".join(parts) + PAUSE_UNTIL_STOPPED)
    port = free_port()

    with run_container_command(port, PAUSE="1"):
        files = {"contacts": "name\n" + "Ada\n" * 1200}
        address = requests.post(f"http://127.0.0.1:{port}", files=files, timeout=60).url
        wait_until(lambda: re.search(r'value="500(\.0)?" max="1200', requests.get(address, timeout=60).text))
    before_restart = count_contacts()
    with run_container_command(port):
        wait_until(lambda: "Import succeeded." in requests.get(address, timeout=60).text)

    assert (before_restart, count_contacts()) == (1000, 1200)


def count_contacts() -> int:
    with closing(sqlite3.connect("instance/contacts.sqlite")) as database:
        return int(database.execute("SELECT count(*) FROM contact").fetchone()[0])


@pytest.mark.release
def test_a_job_emits_to_the_browser_and_the_container_stops_all_its_processes(
    container: tuple[psutil.Popen, int],
) -> None:
    script, port = container
    received = subprocess.check_output([sys.executable, "-c", BROWSER, f"http://127.0.0.1:{port}"], text=True)
    children = script.children()
    script.terminate()

    assert received.strip() == "['report_ready', {'year': 2026}]"
    assert script.wait(60) == 0
    assert [child.is_running() for child in children] == [False, False]


@pytest.mark.release
@pytest.mark.parametrize("options", [[], ["--preload"]], ids=str)
def test_sentry_receives_each_failure_before_the_processes_exit(options: list[str]) -> None:
    if "--preload" in options and sys.platform != "linux":
        pytest.skip("--preload needs Linux")
    Path("monitoring.py").write_text(block("monitoring.md", "<!-- file: monitoring.py -->\n```python"))
    Path("app.py").write_text(MONITORED_APP)
    tags = []

    class Ingest(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
            tags.extend(re.findall(r'"job":"(\w+)"', body.decode()))
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Ingest) as server:
        threading.Thread(target=server.serve_forever).start()
        env = {**os.environ, "FLASK_SENTRY_DSN": f"http://key@127.0.0.1:{server.server_port}/1"}
        try:
            subprocess.run([sys.executable, "app.py"], env=env, check=True)
            subprocess.run(["flask", "jobs", "work", "--stop-when-empty", *options], env=env, check=True)
        finally:
            server.shutdown()

    assert sorted(tags) == ["crashes", "hangs", "raises"]


def test_the_quickstart_runs_its_job_on_redis(tmp_path: Path) -> None:
    app, *_, settings = python_blocks(ROOT / "docs/quickstart.md")
    request = "from app import create_app; create_app().test_client().post('/greet/Ada/en')"

    with redis_server(tmp_path) as redis:
        settings = textwrap.indent(settings.replace("redis://127.0.0.1:6379/0", redis.url), "    ")
        Path("app.py").write_text(app.replace("    jobs.init_app(app)", f"{settings}    jobs.init_app(app)"))
        subprocess.run([sys.executable, "-c", request], check=True)
        output = subprocess.check_output(["flask", "jobs", "work", "--stop-when-empty"], text=True)

    assert output == "Hello, Ada!\n"
    assert not Path("instance/jobs.sqlite").exists()
