"""The reference lists exactly the keys that `flask jobs list --json` prints."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import ConcurrencyLimit, Job, Jobs, Middleware
from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli, workers
from flask_jobs.driver.envelope import Room

from .pages import ROOT

QUEUED = "queued or running"
INDEXED = "selected by `--row` or `--tag`"

jobs = Jobs()


@jobs.task("plain", tags=["red"])
def plain() -> None:
    pass


@jobs.task("broken", tags=["red"], max_attempts=1)
def broken() -> None:
    raise ValueError("broken")


@jobs.register("special")
class Special(Job):
    def handle(self) -> None:
        pass


@jobs.register("titled")
class Titled(Special):
    def display_name(self) -> str:
        return "invoice 17"


@jobs.register("unique")
class Unique(Special):
    unique = True


@jobs.register("partitioned")
class Partitioned(Special):
    def partition_key(self) -> str:
        return "customer:7"


@jobs.register("limited")
class Limited(Special):
    def middleware(self) -> list[Middleware]:
        return [ConcurrencyLimit("printer", limit=1)]


jobs.schedule("0 0 1 1 *", job=plain(), name="yearly", queue="scheduled")


@pytest.fixture
def app(tmp_path: Path) -> Iterator[Flask]:
    app = Flask(__name__)
    app.config.update(SECRET_KEY="not a secret", SQLALCHEMY_DATABASE_URI=f"sqlite:///{tmp_path / 'app.db'}")
    db = SQLAlchemy(app)
    jobs.init_app(app)
    with app.app_context():
        db.create_all()
        yield app
        db.engine.dispose()


def read_rows() -> dict[str, set[str]]:
    """Return the keys in each row of the reference's two tables."""
    page = (ROOT / "docs/reference/cli.md").read_text("utf-8")
    section = page.split("# Keys of `list --json`\n")[1].split("\n#")[0]
    rows = re.findall(r"^\| (.+) \| (`.+`) \|$", section, re.MULTILINE)
    return {label: set(re.findall(r"\w+", keys)) for label, keys in rows}


def documented_keys(*labels: str) -> set[str]:
    rows = read_rows()
    return rows["all"].union(*(rows[label] for label in labels))


def invoke(app: Flask, *arguments: str, exit_code: int = 0) -> str:
    result = app.test_cli_runner().invoke(jobs_cli, arguments)
    assert result.exit_code == exit_code, result.output
    return result.stdout


def list_jobs(app: Flask, *options: str) -> list[dict[str, Any]]:
    document = json.loads(invoke(app, "list", "--json", *options))
    assert set(document) == {"connection", "jobs"}
    return list(document["jobs"])


def test_the_keys_of_a_queued_job(app: Flask) -> None:
    jobs.dispatch(plain())

    assert [set(job) for job in list_jobs(app)] == [documented_keys(QUEUED)]
    assert [set(job) for job in list_jobs(app, "--tag", "red")] == [documented_keys(QUEUED, INDEXED)]


def test_the_keys_of_ended_jobs(app: Flask) -> None:
    jobs.dispatch(plain(), keep_result=60)
    jobs.dispatch(broken())
    invoke(app, "work", "--in-process", "--stop-when-empty")

    (finished,) = list_jobs(app, "--state", "finished")
    tagged = {job["state"]: job for job in list_jobs(app, "--tag", "red")}

    assert set(finished) == documented_keys("finished, without `--row` or `--tag`")
    assert set(tagged["finished"]) == documented_keys(INDEXED)
    assert set(tagged["failed"]) == documented_keys(INDEXED, f"failed, {INDEXED}")
    assert set(tagged["failed"]["error"]) == {"type", "message"}


def test_the_keys_that_only_some_jobs_have(app: Flask, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workers, "_WAIT_SECONDS", 0.0)
    running = jobs.dispatch(plain(), queue="stopped")
    jobs.driver().pop(["stopped"], new_id(), Room(limit=1, box=1.0, means={}))
    invoke(app, "stop", running.id, exit_code=1)  # no worker ends the job
    invoke(app, "schedules", "run", "yearly")
    jobs.dispatch(Titled(), queue="titled")
    jobs.dispatch(Unique(), queue="unique")
    jobs.dispatch(Partitioned(), queue="partitioned")
    jobs.dispatch(Limited(), queue="limited")
    jobs.chain([plain(), plain()], queue="chain")
    jobs.batch([plain()], queue="batch")

    keys = {job["queue"]: set(job) for job in list_jobs(app)}

    assert keys == {
        "titled": documented_keys(QUEUED, "has a display name"),
        "scheduled": documented_keys(QUEUED, "was dispatched by a schedule"),
        "unique": documented_keys(QUEUED, "is unique"),
        "chain": documented_keys(QUEUED, "belongs to a chain"),
        "batch": documented_keys(QUEUED, "belongs to a batch"),
        "partitioned": documented_keys(QUEUED, "has a partition"),
        "limited": documented_keys(QUEUED, "is in a lock's line"),
        "stopped": documented_keys(QUEUED, "is being stopped"),
    }
