"""This release reads, runs and counts all jobs that an earlier release has stored."""

from __future__ import annotations

import json
import sqlite3
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis
from flask import Flask

from flask_jobs import Status
from flask_jobs.cli import jobs_cli
from tests.stored.shop import Unique, create_app, db, jobs
from tests.support.servers import required_redis

EXAMPLES = sorted(Path(__file__).parent.glob("version-*"))


@contextmanager
def on_sqlite(example: Path, folder: Path) -> Iterator[Flask]:
    file = folder / "shop.db"
    with sqlite3.connect(file) as connection:
        connection.executescript((example / "sqlite.sql").read_text(encoding="utf-8"))
    connection.close()
    yield create_app(f"sqlite:///{file}", folder / "ledger")


@contextmanager
def on_redis(example: Path, folder: Path) -> Iterator[Flask]:
    client = redis.Redis.from_url(required_redis(), encoding="latin-1", decode_responses=True)
    prefix = f"stored-{uuid.uuid4().hex}"
    text = (example / "redis.json").read_text(encoding="utf-8").replace("PREFIX", prefix)
    for key, (kind, content) in json.loads(text).items():
        match kind:
            case "hash":
                # hiredis ignores the client's encoding, and some values are binary.
                client.hset(key, mapping={field: value.encode("latin-1") for field, value in content.items()})
            case "string":
                client.set(key, content)
            case "set":
                client.sadd(key, *content)
            case "list":
                client.rpush(key, *content)
            case "zset":
                client.zadd(key, dict(content))
    settings = {"redis": {"prefix": prefix, "url": required_redis()}}
    # The application's model rows are still in its SQLite database.
    with on_sqlite(example, folder) as app:
        yield create_app(
            app.config["SQLALCHEMY_DATABASE_URI"], folder / "ledger", JOBS_DEFAULT="redis", JOBS_CONNECTIONS=settings
        )
    for key in client.scan_iter(f"*{prefix}*"):
        client.delete(key)
    client.close()


@pytest.fixture(params=[on_sqlite, on_redis])
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Flask]:
    with request.param(EXAMPLES[0], tmp_path) as app, app.app_context():
        (tmp_path / "ledger").write_text("")
        yield app
        jobs.driver().close()
        db.engine.dispose()


def flask(app: Flask, *words: str) -> str:
    result = app.test_cli_runner().invoke(jobs_cli, words)
    assert result.exit_code == 0, result.output
    return result.output


def work(app: Flask, *queues: str) -> list[str]:
    flask(app, "work", "--in-process", "--stop-when-empty", "--queue", ",".join(queues))
    ledger = Path(app.config["LEDGER"])
    words = ledger.read_text(encoding="utf-8").splitlines()
    ledger.write_text("mended\n")
    return [word for word in words if word != "mended"]


def test_stored_jobs_keep_their_queue_and_state(stored: Flask) -> None:
    status = json.loads(flask(stored, "status", "--json"))
    waiting = {queue["queue"]: queue["ready"] + queue["delayed"] + queue["running"] for queue in status["queues"]}
    failed = json.loads(flask(stored, "failed", "--json"))["failed"]

    assert waiting == {"default": 5, "held": 1, "later": 2, "low": 1, "paused": 1}
    assert {queue["queue"]: queue["running"] for queue in status["queues"]}["held"] == 0  # its worker is dead
    assert [job["error"]["message"] for job in failed] == ["the member 2 is broken", "the printer is broken"]


def test_stored_jobs_run_once_with_their_original_arguments(stored: Flask) -> None:
    assert jobs.dispatch(Unique("only once")).status is Status.DUPLICATE
    Path(stored.config["LEDGER"]).write_text("mended\n")

    ran = work(stored, "default", "low", "held", "later")
    flask(stored, "retry", "all")
    flask(stored, "resume", "paused")
    ran_later = work(stored, "default", "paused")

    assert sorted(ran) == sorted(
        [
            "values True flowers",
            "scanner at attempt 2",
            "due long ago",
            "only once",
            "low",
            "held by a dead worker",
            "member 3",
            "link 2",
            "link 3",
        ]
    )
    assert sorted(ran_later) == ["batch done", "member 2 at attempt 1", "paused", "printer at attempt 1"]
    assert [job["state"] for job in json.loads(flask(stored, "list", "--json"))["jobs"]] == ["delayed"]
