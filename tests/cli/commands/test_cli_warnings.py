"""Probable mistakes are reported at start-up and by `check`, without stopping either."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from flask import Flask

from flask_jobs import Jobs
from flask_jobs.cli import jobs_cli


@pytest.fixture(autouse=True)
def working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def create_app(url: str) -> tuple[Flask, Jobs]:
    app = Flask(__name__)
    app.config.update(SECRET_KEY="secret", JOBS_CONNECTIONS={"database": {"url": url}})
    return app, Jobs(app)


def run(app: Flask, jobs: Jobs, *arguments: str) -> str:
    result = app.test_cli_runner().invoke(jobs_cli, arguments)
    with app.app_context():
        jobs.close()
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.parametrize("url", ["sqlite:///jobs.db", "sqlite+pysqlite:///file:jobs.db?uri=true"])
def test_check_warns_of_a_relative_sqlite_url(url: str, tmp_path: Path) -> None:
    output = run(*create_app(url), "check")

    assert "Warning: The connection 'database' has a relative SQLite path" in output
    assert str(tmp_path / "jobs.db") in output


def test_a_worker_warns_of_a_relative_sqlite_url_and_uses_it(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    output = run(*create_app("sqlite:///jobs.db"), "work", "--in-process", "--stop-when-empty")

    assert f"resolves to {tmp_path / 'jobs.db'}" in output + caplog.text
    assert (tmp_path / "jobs.db").exists()


def test_a_web_process_warns_once_of_a_relative_sqlite_url(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    app, _ = create_app("sqlite:///jobs.db")

    for _ in range(2):
        app.test_client().get("/")

    assert caplog.text.count(f"resolves to {tmp_path / 'jobs.db'}") == 1


def test_json_output_lists_warnings_separately_from_findings(tmp_path: Path) -> None:
    app, jobs = create_app(f"sqlite:///{tmp_path / 'jobs.db'}")
    jobs.schedule("*/120 * * * *")(jobs.task("report")(lambda: None))

    document = json.loads(run(app, jobs, "check", "--json"))

    assert document["findings"] == []
    assert [warning["subject"] for warning in document["warnings"]] == ["report"]
