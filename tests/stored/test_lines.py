"""Stored lines open in every later release, and locks also work on a schema that has no table for lines."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from uuid import uuid4

import pytest
import sqlalchemy as sa
from flask import Flask

from flask_jobs.driver.locks import Holder
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver, metadata
from tests.stored.shop import Order, create_app, db, jobs, note, note_exclusive, note_limited
from tests.stored.test_stored_jobs import EXAMPLES, flask, on_redis, on_sqlite
from tests.support.databases import MARIADB, POSTGRESQL, own_database, required_server
from tests.support.leftovers import keys_left, tables_left
from tests.support.processes import wait_until
from tests.support.servers import own_prefix, plain_client, required_redis

EXAMPLE = Path(__file__).with_name("lines")

LIMITED, EXCLUSIVE = "concurrency/stored.limited/account", "overlap/stored.exclusive/account"

# The number of the line of `LIMITED` in the default queue. Every release must derive the same one.
NUMBER = 3246389972213760

SERVERS = {"sqlite": None, "postgresql": POSTGRESQL, "mariadb": MARIADB}


@pytest.fixture(params=[on_sqlite, on_redis])
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Flask]:
    """An app with the stored example, which `python -m tests.stored.write FOLDER --lines` wrote."""
    with request.param(EXAMPLE, tmp_path) as app, app.app_context():
        yield app
        jobs.driver().close()
        db.engine.dispose()


@pytest.fixture(params=SERVERS)
def shop(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Flask]:
    """An app with an empty database of its own."""
    with ExitStack() as stack:
        url = sa.make_url(f"sqlite:///{tmp_path / 'shop.db'}")
        if server := SERVERS[request.param]:
            url = stack.enter_context(own_database(required_server(server), f"flask_jobs_lines_{uuid4().hex}"))
        app = create_app(url.render_as_string(hide_password=False), tmp_path / "ledger")
        stack.enter_context(app.app_context())
        db.create_all()
        yield app
        db.session.remove()
        jobs.driver().close()
        db.engine.dispose()


@pytest.fixture
def old_shop(shop: Flask, monkeypatch: pytest.MonkeyPatch) -> Flask:
    """An app that has only the job tables of the first release, and whose workers cannot add the others."""
    flask(shop, "init-db")
    monkeypatch.setattr(DatabaseDriver, "prepare", lambda self: None)  # as for a user who may not create tables
    shop.extensions["flask_jobs"].connections.close()
    first_schema = (EXAMPLES[0] / "sqlite.sql").read_text(encoding="utf-8")
    added = [table for table in metadata.sorted_tables if f"CREATE TABLE {table.name} " not in first_schema]
    assert "flask_jobs_partitions" in [table.name for table in added]
    metadata.drop_all(db.engine, added)
    return shop


def read_ledger(app: Flask) -> list[str]:
    ledger = Path(app.config["LEDGER"])
    return sorted(ledger.read_text(encoding="utf-8").splitlines()) if ledger.exists() else []


def run_all(app: Flask) -> list[str]:
    """Run workers until the queue has no jobs, not even delayed ones, and return the ledger."""

    def work() -> bool:
        flask(app, "work", "--in-process", "--stop-when-empty")
        return jobs.driver().size("default") == Sizes()

    wait_until(work, what="all jobs to run")
    return read_ledger(app)


def test_stored_lines_keep_their_heads_limits_and_waiting_jobs(stored: Flask) -> None:
    found = [(one.line.key, one.line.limit, one.waiting) for one in jobs.driver().lines()]

    assert found == [(EXCLUSIVE, 1, 2), (LIMITED, 2, 3)]
    assert jobs.driver().size("default") == Sizes(ready=3, waiting=5)


def test_a_new_job_joins_the_stored_line(stored: Flask) -> None:
    jobs.dispatch(note_limited("new"))

    assert [one.waiting for one in jobs.driver().lines()] == [2, 4]


def test_stored_jobs_in_line_run_once_and_leave_no_line_behind(stored: Flask) -> None:
    ran = run_all(stored)

    words = [*(f"exclusive {number}" for number in range(3)), *(f"limited {number}" for number in range(4))]
    assert ran == ["batch done", *words, "limited member"]
    if settings := stored.config.get("JOBS_CONNECTIONS", {}).get("redis"):
        assert not {"partitions", "waiting:default"} & keys_left(settings["url"], settings["prefix"])
    else:
        assert "flask_jobs_partitions" not in tables_left(db.engine.url)


def test_a_line_is_written_to_sql_as_a_partition_with_a_limit(shop: Flask) -> None:
    flask(shop, "init-db")

    ids = [jobs.dispatch(note_limited("word")).id for _ in range(3)]

    heads = db.session.execute(sa.text("SELECT * FROM flask_jobs_partitions ORDER BY number")).all()
    waiting = db.session.execute(sa.text("SELECT id, at, ties FROM flask_jobs WHERE state = 3")).one()
    assert [(row.number, row.queue, row.first) for row in heads] == [
        (NUMBER, "default", ids[0]),
        (NUMBER + 1, "default", ids[1]),
    ]
    assert (waiting.id, waiting.at) == (ids[2], NUMBER)
    assert json.loads(waiting.ties) == {"partition": ["default", NUMBER, LIMITED, False], "limit": 2}


def test_a_line_is_written_to_redis_as_a_partition_whose_key_starts_with_the_limit(tmp_path: Path) -> None:
    url = required_redis()
    with own_prefix(url) as prefix, closing(plain_client(url)) as client:
        connections = {"redis": {"url": url, "prefix": prefix}}
        app = create_app("sqlite://", tmp_path / "ledger", JOBS_DEFAULT="redis", JOBS_CONNECTIONS=connections)
        with app.app_context(), closing(jobs.driver()):
            ids = [jobs.dispatch(note_limited("word")).id for _ in range(3)]

        heads = client.hgetall(f"{{{prefix}:redis}}:partitions")
        [(member, score)] = client.zrange(f"{{{prefix}:redis}}:waiting:default", 0, -1, withscores=True)
        job = client.hget(f"{{{prefix}:redis}}:jobs", ids[2])

    assert heads == {f"{NUMBER + place}".encode(): f"{ids[place]}\x1f\x1fdefault".encode() for place in range(2)}
    assert (member[16:].decode(), score) == (f"0{ids[2]}", NUMBER)
    assert json.dumps(f"\x1f{NUMBER}::2:{LIMITED}\x1f").encode() in job


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize(("task", "key", "slots"), [(note_limited, LIMITED, 2), (note_exclusive, EXCLUSIVE, 1)])
@pytest.mark.ci
def test_locks_block_and_admit_jobs_without_the_partitions_table(
    old_shop: Flask, task, key: str, slots: int, in_transaction: bool
) -> None:
    store, holders = jobs.driver().store, [Holder(f"job {number}", "receipt") for number in range(slots)]
    for holder in holders:
        store.acquire(key, holder, places=slots, seconds=600)
    if in_transaction:
        db.session.add(Order(name="flowers"))
        db.session.flush()
    for word in "abc":
        jobs.dispatch(task(word))
    jobs.batch([task("member")], then=note("then"))
    db.session.commit()

    def is_blocked() -> bool:
        flask(old_shop, "work", "--in-process", "--max-jobs", "4")
        return any(job.counters.releases for job in jobs.driver().jobs("default"))

    wait_until(is_blocked, what="a job to be blocked")
    while_blocked = read_ledger(old_shop)
    for holder in holders:
        store.release(key, holder)

    assert while_blocked == []
    assert run_all(old_shop) == ["a", "b", "c", "member", "then"]
    if db.engine.name != "sqlite":  # only SQLite creates tables on first use
        assert not sa.inspect(db.engine).has_table("flask_jobs_partitions")


def test_a_limited_job_runs_after_the_first_dispatch_was_rolled_back(old_shop: Flask) -> None:
    db.session.add(Order(name="flowers"))
    db.session.flush()
    jobs.dispatch(note_limited("rolled back"))
    db.session.rollback()

    jobs.dispatch(note_limited("stored"))

    assert run_all(old_shop) == ["stored"]
