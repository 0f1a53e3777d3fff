"""Writes examples of the current storage formats: `python -m tests.stored.write FOLDER`.

Whenever a format gets a new version, run it with the release that introduces the version, and commit the folder. It
needs Redis on the default port. With `--lines`, it writes the example of jobs that wait in line instead, and with
`--waits` that of durable waits, metadata and endings. `--call-sites` needs 0.3.0, whose waits have a call site.
`--history` writes outcomes, the index of rows, and a job that has caught a step's error. `--responses` adds a job
that has caught an HTTP error before a `wait`, and one that was discarded. `--turns` writes a rate-limited backlog.
"""

from __future__ import annotations

import json
import sqlite3
import sys
import tempfile
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import redis
import sqlalchemy as sa
import time_machine
from flask import Flask

from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import Ack, After
from flask_jobs.driver.locks import Holder
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.testing.contract.support import fail, pop_one, push, release
from tests.stored.shop import (
    VALUES,
    Fails,
    Order,
    Unique,
    compare,
    create_app,
    db,
    double,
    export,
    fulfil,
    jobs,
    note,
    note_exclusive,
    note_later,
    note_limited,
    note_paced,
    notify,
    remind,
    ship,
)


def fill(app: Flask) -> None:
    """Store jobs in every possible state."""
    run = app.test_cli_runner()

    def work(*options: str) -> None:
        result = run.invoke(jobs_cli, ["work", "--in-process", "--stop-when-empty", *options])
        assert result.exit_code == 0, result.output

    Path(app.config["LEDGER"]).touch()
    with app.app_context():
        db.create_all()
        jobs.driver().prepare()
        order = Order(name="flowers")
        db.session.add(order)
        db.session.commit()

        jobs.dispatch(Fails("printer"))
        jobs.chain([note("first link"), note("second link"), note("third link")])
        jobs.batch(
            [note("member 1"), Fails("member 2"), note_later("member 3")], then=note("batch done"), allow_failures=True
        )
        work("--max-jobs", "20")  # leaves the last member in its queue
        jobs.chain([note("link 1"), note_later("link 2"), note("link 3")])
        work()

        jobs.dispatch(Fails("scanner"))
        work("--max-jobs", "1")  # released for its second attempt
        jobs.dispatch(compare(VALUES, order))
        jobs.dispatch(note("due long ago"), delay=1)
        jobs.dispatch(note("due in a hundred years"), delay=100 * 365 * 86_400)
        jobs.dispatch(Unique("only once"))
        jobs.dispatch(note("low"), queue="low", front=True)
        jobs.dispatch(note("held by a dead worker"), queue="held")
        reserved = jobs.driver().pop(["held"], str(uuid.uuid4()), limit_of_one())
        assert len(reserved.reservations) == 1
        jobs.dispatch(note("paused"), queue="paused")
        jobs.driver().pause("paused")  # type: ignore[attr-defined]


def fill_lines(app: Flask) -> None:
    """Store a line that jobs joined when they were blocked, and one that jobs joined at dispatch."""
    with app.app_context():
        driver: Any = jobs.driver()
        driver.prepare()
        key, holder = "overlap/stored.exclusive/account", Holder("another job", "its receipt")
        driver.store.acquire(key, holder, places=1, seconds=60)
        jobs.dispatch_many(note_exclusive(f"exclusive {number}") for number in range(3))
        while driver.size("default").waiting < 2:
            app.test_cli_runner().invoke(jobs_cli, ["work", "--in-process", "--max-jobs", "1"], catch_exceptions=False)
        driver.store.release(key, holder)
        jobs.dispatch_many(note_limited(f"limited {number}") for number in range(4))
        jobs.batch([note_limited("limited member")], then=note("batch done"))


def fill_turns(app: Flask) -> None:
    """Store two starts in the first hour of 2126, and two turns in each of the next three hours."""
    app.testing = True  # selects this process's clock
    with app.app_context(), time_machine.travel(datetime(2126, 1, 1, tzinfo=UTC), tick=False):
        jobs.driver().prepare()
        jobs.dispatch_many(note_paced(str(number)) for number in range(8))
        while jobs.work_one():
            pass


def fill_waits(app: Flask) -> None:
    """Store a job in a wait, a queued job and the ending of a cancelled one. Nothing expires for a hundred years."""
    waiting, queued, cancelled = (f"01a2b000-0000-7000-8000-00000000000{number}" for number in "123")
    meta, century = {"owner": "ann", "budget": Decimal("19.90")}, timedelta(days=36_500)
    app.config["DEADLINE"] = datetime(2126, 1, 1, 12, tzinfo=UTC)
    with app.app_context():
        jobs.driver().prepare()
        jobs.dispatch(fulfil(), id=waiting, meta=meta)
        assert jobs.work_one() is not None
        for job_id in (queued, cancelled):
            jobs.dispatch(double(21), id=job_id, meta=meta, keep_result=century)
        assert jobs.cancel(cancelled)


def fill_call_sites(app: Flask) -> None:
    """Store a job that sleeps and one that waits after a cursor, each in its own queue."""
    app.config["DEADLINE"] = datetime(2126, 1, 1, 12, tzinfo=UTC)
    with app.app_context():
        db.create_all()
        jobs.driver().prepare()
        for number, queue, job in [(4, "reminders", remind()), (5, "exports", export())]:
            jobs.dispatch(job, id=f"01a2b000-0000-7000-8000-00000000000{number}", queue=queue)
            assert jobs.work_one(queue) is not None


def fill_history(app: Flask) -> None:
    """Store an order's jobs: one that succeeded, one that was cancelled, and one that waits after a caught error."""
    succeeded, cancelled, waiting = (f"01a2b000-0000-7000-8000-00000000000{number}" for number in "678")
    with app.app_context():
        db.create_all()
        jobs.driver().prepare()
        jobs.driver().max_history = 80  # so that Redis closes a segment of the history
        db.session.add(order := Order(name="flowers"))
        db.session.commit()
        jobs.dispatch(compare({}, order), id=succeeded)
        jobs.dispatch_many(note("filler") for _ in range(8))
        while jobs.work_one():
            pass
        assert jobs.cancel(jobs.dispatch(compare({}, order), id=cancelled).id)
        jobs.dispatch(ship(order), id=waiting)
        assert jobs.work_one() is not None


def fill_responses(app: Flask) -> None:
    """Add a second order to the history's example, with a job that waits after an HTTP error, and a discarded job."""
    fill_history(app)
    with app.app_context():
        db.session.add(order := Order(name="books"))
        db.session.commit()
        jobs.dispatch(notify(order), queue="hooks")
        assert jobs.work_one("hooks") is not None
        order.name = "never committed"
        jobs.dispatch(compare({}, order))


def limit_of_one() -> Any:
    """Return a fetch limit of one job."""
    from flask_jobs.driver.envelope import Room

    return Room(1)


@contextmanager
def filled(folder: Path, store_jobs: Callable[[Flask], None], **config: Any) -> Iterator[Path]:
    """Yield the SQLite file of an application with these settings, after storing the example jobs."""
    file = folder / f"{uuid.uuid4().hex}.db"
    app = create_app(f"sqlite:///{file}", folder / f"{file.stem}.txt", **config)
    store_jobs(app)
    yield file
    with app.app_context():
        jobs.driver().close()
        db.engine.dispose()


def dump_keys(client: redis.Redis, prefix: str) -> dict[str, Any]:
    """Return the keys with this prefix as JSON-compatible data: `{name: [type, content]}`."""
    read = {
        "hash": client.hgetall,
        "string": client.get,
        "set": lambda key: sorted(client.smembers(key)),
        "list": lambda key: client.lrange(key, 0, -1),
        "zset": lambda key: client.zrange(key, 0, -1, withscores=True),
    }
    found = sorted(client.scan_iter(f"*{prefix}*"))
    return {key: [client.type(key), read[client.type(key)](key)] for key in found}


def record_worker_statements(file: Path) -> str:
    """Return the SQL that a worker sends to acknowledge, release and fail one job each in the queue `worker`."""
    statements: list[str] = []
    engine = open_engine(f"sqlite:///{file}")
    sa.event.listen(engine, "connect", lambda connection, _: connection.set_trace_callback(statements.append))
    driver = DatabaseDriver(engine)
    push(driver, 3, queue="worker")
    driver.settle([Ack(pop_one(driver, "worker"))])
    driver.settle([release(pop_one(driver, "worker"), After(3_600.0))])
    driver.settle([fail(pop_one(driver, "worker"))])
    driver.close()
    return "".join(f"{statement};\n" for statement in statements if not statement.startswith("PRAGMA"))


def main(target: Path, store_jobs: Callable[[Flask], None]) -> None:
    """Write `sqlite.sql` and `redis.json` into the folder, and `worker.sql` for the main example."""
    target.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with filled(folder, store_jobs) as file, sqlite3.connect(file) as connection:
            (target / "sqlite.sql").write_text("\n".join(connection.iterdump()) + "\n", encoding="utf-8")
            if store_jobs is fill:
                (target / "worker.sql").write_text(record_worker_statements(file), encoding="utf-8")
        client = redis.Redis(decode_responses=True, encoding="latin-1", protocol=2)  # some values are bytes
        prefix = f"stored-{uuid.uuid4().hex}"
        try:
            with filled(folder, store_jobs, JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": {"prefix": prefix}}):
                text = json.dumps(dump_keys(client, prefix), indent=0, ensure_ascii=True)
            (target / "redis.json").write_text(text.replace(prefix, "PREFIX") + "\n", encoding="utf-8")
        finally:
            for key in client.scan_iter(f"*{prefix}*"):
                client.delete(key)


if __name__ == "__main__":
    examples = {
        "": fill,
        "--turns": fill_turns,
        "--lines": fill_lines,
        "--waits": fill_waits,
        "--call-sites": fill_call_sites,
        "--history": fill_history,
        "--responses": fill_responses,
    }
    main(Path(sys.argv[1]), examples["".join(sys.argv[2:])])
