"""The recipes that need real processes: Flask-SocketIO, the single container, Sentry and the quickstart's Redis."""

from __future__ import annotations

import gzip
import json
import os
import re
import socket
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import psutil
import pytest

from tests.support.processes import free_port, wait_until
from tests.support.servers import redis_server

from .pages import ROOT, python_blocks

pytestmark = pytest.mark.slow

BROWSER = """
import sys, socketio

with socketio.SimpleClient() as client:
    client.connect(sys.argv[1], transports=["polling"], wait_timeout=60)
    client.emit("request_report", 2026)
    print(client.receive(timeout=60))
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


@pytest.fixture
def container(tmp_path: Path) -> Iterator[tuple[psutil.Popen, int]]:
    Path("shop.py").write_text(block("recipes.md", "<!-- file: shop.py -->\n```python"))
    port = free_port()
    instruction = block("recipes.md", "```dockerfile\nCMD").replace("\\\n", "")
    command = json.loads(instruction.replace("0.0.0.0:8000", f"127.0.0.1:{port}"))

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with redis_server(tmp_path) as redis:
        env = {**os.environ, "FLASK_REDIS_URL": redis.url, "HOME": str(tmp_path)}
        with psutil.Popen(command, env=env) as script:
            try:
                wait_until(is_listening)
                yield script, port
            finally:
                if script.is_running():
                    script.terminate()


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
