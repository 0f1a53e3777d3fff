from __future__ import annotations

import json
import re
import shlex
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from flask import Flask

from flask_jobs import Access, DiscardJob, Jobs
from flask_jobs.app_state import current_state
from flask_jobs.cli import jobs_cli
from flask_jobs.operations.advice import qualify_command
from tests.support.processes import wait_until


@dataclass
class Office:
    """An app with the default connection and the connection `reports`."""

    app: Flask
    jobs: Jobs
    store: Path

    def invoke(self, *words: str) -> Any:
        return self.app.test_cli_runner().invoke(jobs_cli, words, catch_exceptions=False)

    def get(self, path: str) -> Any:
        return self.app.test_client().get(f"/ops/{path}")

    def read(self, path: str) -> str:
        return " ".join(re.sub(r"<[^>]*>", " ", self.get(path).text).split())

    def dispatch_overdue(self) -> None:
        @self.jobs.task("build", connection="reports")
        def build() -> None: ...

        self.jobs.dispatch(build())
        with closing(sqlite3.connect(self.store)) as connection, connection:
            connection.execute("UPDATE flask_jobs SET pushed_at = pushed_at - 600")


@pytest.fixture
def office(tmp_path: Path) -> Iterator[Office]:
    app, store = Flask("office", instance_path=str(tmp_path)), tmp_path / "reports.sqlite"
    reports = {"driver": "database", "url": f"sqlite:///{store}"}
    app.config.update(SECRET_KEY="secret", JOBS_CONNECTIONS={"reports": reports})
    jobs = Jobs(app)
    app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    with app.app_context():
        yield Office(app, jobs, store)
        current_state().connections.close()


def test_status_covers_only_the_connections_in_use(office: Office) -> None:
    result = office.invoke("status", "--check")

    assert re.findall(r"^Connection (.*)", result.stdout, re.MULTILINE) == ["database", "reports"]
    assert result.exit_code == 0


def test_status_check_fails_for_a_finding_on_another_connection(office: Office) -> None:
    office.dispatch_overdue()

    result = office.invoke("status", "--check", "--json")

    document = json.loads(result.stdout)
    (other,) = document["other_connections"]
    assert (result.exit_code, document["connection"], document["findings"]) == (1, "database", [])
    assert [finding["kind"] for finding in other["findings"]] == ["unserved-queue"]
    assert office.invoke("status", "--check", "--connection", "database").exit_code == 0


def test_an_unreadable_connection_is_a_finding_and_hides_no_other(office: Office) -> None:
    office.store.write_text("not a database" * 100)

    result = office.invoke("status", "--check")

    assert "No failed jobs.\n\nConnection reports\n! Connection reports cannot be read" in result.stdout
    assert (result.exit_code, office.invoke("status").exit_code) == (1, 0)
    assert office.get("counts").json == {"connection:reports": "1 alert"}


def test_the_header_marks_the_connection_that_has_findings(office: Office) -> None:
    office.dispatch_overdue()

    assert office.get("counts").json == {"connection:reports": "1 alert"}
    assert 'data-count="connection:reports"' in office.get("").text


def test_advice_names_the_connection(office: Office) -> None:
    office.dispatch_overdue()
    command = "flask jobs work --queue default --connection reports"

    assert command in office.invoke("status").stdout
    assert f"Start a worker with {command}" in office.read("?connection=reports")
    assert f"Start a worker with {command}" in office.read("queues/default?connection=reports")


@pytest.mark.parametrize("words", ["restart", "locks", "work --pool mail", "init-db --connection reports"])
def test_a_command_that_needs_no_connection_is_unchanged(office: Office, words: str) -> None:
    assert qualify_command(current_state(), "reports", f"flask jobs {words}") == f"flask jobs {words}"


def test_every_command_accepts_the_option_that_is_added_to_it(office: Office) -> None:
    for name in sorted({*jobs_cli.commands} - {"serve"}):  # serve passes its options on to work
        command = jobs_cli.commands[name]
        added = shlex.split(qualify_command(current_state(), "two words", f"flask jobs {name}"))[3:]

        for each in (command, *getattr(command, "commands", {}).values()) if added else ():
            assert added == ["--connection", "two words"]
            assert any("--connection" in parameter.opts for parameter in each.params), each.name


def test_expired_and_skipped_jobs_are_counted_apart_from_successes(office: Office) -> None:
    @office.jobs.task("code", expires=0.001)
    def code() -> None: ...

    @office.jobs.task("spam")
    def spam() -> None:
        raise DiscardJob

    office.jobs.dispatch_many([code(), code(), spam()])
    wait_until(lambda: office.get("?json").json["queues"][0]["oldest_seconds"] > 0.01)
    office.invoke("work", "--stop-when-empty", "--in-process")

    counted = office.get("?json").json["last_hour"]
    assert (counted["done"], counted["skipped"], counted["expired"]) == (0, 3, 2)
    assert "Last hour: 0 succeeded, 0 failed, 2 expired, 1 skipped." in office.invoke("status").stdout
    assert "Succeeded 0 Retried 0 Failed 0 Expired 2 Skipped 1" in office.read("")
    assert re.search(r"Failed Expired Skipped .* code 0 0 0 2 0 .* spam 0 0 0 0 1 ", office.read("job-metrics"))
    listed = office.read("jobs?state=finished")
    assert [listed.count(label) for label in ("Succeeded", "Expired", "Skipped")] == [0, 2, 1]
    assert 'outcome="expired"' not in office.get("metrics").text


def test_status_covers_a_connection_that_only_a_pool_names(tmp_path: Path) -> None:
    app = Flask("office", instance_path=str(tmp_path))
    connections = {"reports": {"driver": "database", "url": f"sqlite:///{tmp_path}/reports.sqlite"}}
    app.config.update(SECRET_KEY="secret", JOBS_DEFAULT="reports", JOBS_CONNECTIONS=connections)
    app.config["JOBS_POOLS"] = {"main": {"connection": "database"}}
    jobs = Jobs(app)
    with app.app_context(), closing(jobs):
        output = app.test_cli_runner().invoke(jobs_cli, ["status"]).stdout

    assert re.findall(r"^Connection (.*)", output, re.MULTILINE) == ["reports", "database"]
