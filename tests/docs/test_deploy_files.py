"""The service files in the deployment guide are valid, and their commands and probes work."""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.faults.workers import Site, Worker
from tests.support.processes import free_port, wait_until

from .pages import ROOT

GUIDE = (ROOT / "docs/guides/deploying.md").read_text("utf-8")

# Shutdown time beyond `--grace`: three seconds to interrupt jobs, and ten to release them.
STOP_SECONDS = 13

HEROKU_STOP_SECONDS = 30

# Without Flask-SQLAlchemy, so that nothing connects to the documented database.
APP_FROM_ENVIRONMENT = """
from flask import Flask
from flask_jobs import Jobs

app = Flask(__name__)
app.config.from_prefixed_env()
Jobs(app)
"""


def block(language: str, prefix: str) -> str:
    found = re.search(rf"```{language}\n({re.escape(prefix)}.*?)```", GUIDE, re.DOTALL)
    assert found is not None
    return found[1]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    yield site
    site.close()


@pytest.fixture
def start(site: Site) -> Callable[[Sequence[str]], tuple[Worker, int]]:
    """Starts a documented command with the test app and a free health check port."""

    def start(command: Sequence[str]) -> tuple[Worker, int]:
        assert list(command[:5]) == ["flask", "--app", "shop", "jobs", "work"]
        port = free_port()
        return site.flask("jobs", "work", *(word.replace("9090", str(port)) for word in command[5:])), port

    return start


def max_shutdown_seconds(command: Sequence[str]) -> float:
    return float(command[command.index("--grace") + 1]) + STOP_SECONDS


def is_healthy(port: int, path: str) -> bool:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=5) as response:
            return bool(response.status == 200)
    except OSError:
        return False


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not installed")
@pytest.mark.ci
def test_the_systemd_unit_is_valid(tmp_path: Path) -> None:
    unit = tmp_path / "shop-worker.service"
    text = block("ini", "[Unit]")
    unit.write_text(text.replace("/srv/shop/.venv/bin/flask", sys.executable))

    verified = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)

    assert (verified.returncode, verified.stderr) == (0, "")


@pytest.mark.release
def test_the_systemd_command_starts_and_stops_in_time(start: Any) -> None:
    settings = dict(line.split("=", 1) for line in block("ini", "[Unit]").splitlines() if "=" in line)
    command = settings["ExecStart"].removeprefix("/srv/shop/.venv/bin/").split()
    worker, _ = start(command)
    worker.started().process.send_signal(signal.SIGTERM)

    assert worker.wait() == 0
    assert max_shutdown_seconds(command) <= int(settings["TimeoutStopSec"])


@pytest.mark.release
def test_the_procfile_prepares_the_store_and_its_worker_stops_in_time(site: Site, start: Any) -> None:
    commands = dict(line.split(": ") for line in block("text", "release:").splitlines())
    site.command(*commands["release"].removeprefix("flask --app shop jobs ").split())
    command = commands["worker"].split()
    worker, _ = start(command)
    worker.started().send_all(signal.SIGTERM)  # Heroku signals every process

    assert worker.wait() == 0
    assert max_shutdown_seconds(command) <= HEROKU_STOP_SECONDS


@pytest.mark.release
def test_the_env_file_configures_the_app_and_the_worker(tmp_path: Path) -> None:
    pytest.importorskip("dotenv")
    (tmp_path / ".env").write_text(block("text", "FLASK_SECRET_KEY"))
    (tmp_path / "shop.py").write_text(APP_FROM_ENVIRONMENT)
    command = [sys.executable, "-m", "flask", "--app", "shop", "jobs", "work", "--stop-when-empty"]

    worked = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)

    assert worked.returncode == 0, worked.stderr
    assert "8 threads" in worked.stderr


@pytest.mark.release
def test_the_compose_service_becomes_healthy_and_stops_in_time(start: Any) -> None:
    service = yaml.safe_load(block("yaml", "services:"))["services"]["worker"]
    worker, port = start(service["command"])
    kind, program, *arguments = service["healthcheck"]["test"]
    assert (kind, program) == ("CMD", "python")
    check = [sys.executable, *(word.replace("9090", str(port)) for word in arguments)]

    assert subprocess.run(check, capture_output=True, check=False).returncode != 0, "nothing has started yet"
    wait_until(lambda: subprocess.run(check, capture_output=True, check=False).returncode == 0)
    worker.process.send_signal(signal.SIGTERM)

    assert worker.wait() == 0
    assert max_shutdown_seconds(service["command"]) <= int(service["stop_grace_period"].removesuffix("s"))


def test_the_kubernetes_deployment_passes_its_probes_and_stops_in_time(start: Any) -> None:
    deployment = yaml.safe_load(block("yaml", "apiVersion: apps/v1"))["spec"]
    pod = deployment["template"]
    assert deployment["selector"]["matchLabels"] == pod["metadata"]["labels"]
    (container,) = pod["spec"]["containers"]
    (named_port,) = container["ports"]
    worker, port = start(container["command"])

    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        request = container[probe]["httpGet"]
        assert request["port"] == named_port["name"]
        wait_until(lambda path=request["path"]: is_healthy(port, path))
    worker.process.send_signal(signal.SIGTERM)

    assert named_port["containerPort"] == 9090
    assert worker.wait() == 0
    assert max_shutdown_seconds(container["command"]) <= pod["spec"]["terminationGracePeriodSeconds"]
