"""Measures dashboard latency with many jobs and a busy worker: `python -m benchmarks.dashboard`.

For each page and store, the table shows the p95 server time, the number of statements or commands sent to the store,
and the number of job bodies read. The last rows are lookups in a history of a million jobs.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain, cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest import mock

import sqlalchemy as sa
from flask import Flask
from werkzeug.test import Client

from flask_jobs import Access
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.digests import REFS, digest_of
from flask_jobs.driver.envelope import Ack, After, Envelope, ErrorRecord, Fail, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import State
from flask_jobs.drivers.database import DatabaseDriver, metadata
from flask_jobs.drivers.database.servers.dialect import Statement
from flask_jobs.drivers.redis.client import Server
from flask_jobs.operations.jobs.browsing import read_causes
from flask_jobs.operations.notes.queue_sizes import last_counted

from .app import create_app, jobs, nothing
from .stores import STORES, Store

A_MONTH = 30 * 86_400.0

CHUNK_SIZE = 1_000

ENDED_JOBS = 1_000_000

ERRORS = [ErrorRecord(f"shop.Error{number}", f"no answer {number}", "line\n" * 100) for number in range(10)]


@dataclass(frozen=True, slots=True)
class Amounts:
    """The number of jobs in each state, across all queues."""

    waiting: int = 300_000
    delayed: int = 100_000
    failed: int = 200_000
    queues: int = 50

    @property
    def names(self) -> list[str]:
        """The names of the queues."""
        return [f"queue-{number}" for number in range(self.queues)]


def fill(driver: Any, amounts: Amounts, body: str, name: str) -> None:
    """Store the jobs in chunks."""
    queues = cycle(amounts.names)

    def new(amount: int) -> list[Envelope]:
        return [Envelope(new_id(), name, next(queues), body) for _ in range(amount)]

    for size in _chunk_sizes(amounts.failed):
        _store_failed(driver, new(size), amounts.names)
    for count, delay in ((amounts.waiting, 0.0), (amounts.delayed, A_MONTH)):
        for size in _chunk_sizes(count):
            driver.push([Push(envelope, due=After(delay)) for envelope in new(size)])


def _store_failed(driver: Any, envelopes: Sequence[Envelope], queues: Sequence[str]) -> None:
    errors = cycle(ERRORS)
    if not isinstance(driver, DatabaseDriver):
        driver.push([Push(envelope) for envelope in envelopes])
        popped = driver.pop(queues, new_id(), Room(CHUNK_SIZE, 1e9, {envelopes[0].name: 1e-6})).reservations
        driver.settle([Fail(each, next(errors), each.counters) for each in popped])
        return
    # A database records failures one by one, which would take hours.
    rows = [
        {
            **{column: getattr(envelope, column) for column in ("id", "name", "queue", "body")},
            **{f"error_{part}": getattr(error, part) for part in ("type", "message", "traceback")},
            "error_causes": "[]",
            "hook": "ran",
            "pushed_at": time.time(),
            "failed_at": time.time(),
        }
        for envelope, error in zip(envelopes, errors, strict=False)
    ]
    with driver.engine.begin() as connection:
        connection.execute(metadata.tables["flask_jobs_failed"].insert(), rows)


def _chunk_sizes(count: int) -> list[int]:
    return [min(CHUNK_SIZE, count - start) for start in range(0, count, CHUNK_SIZE)]


def page_urls(driver: Any, queue: str) -> Mapping[str, str]:
    """Map page names to URLs that refer to existing jobs."""
    (_, waiting), *_ = driver.jobs_in_order(queue=queue, state=State.DELAYED, limit=1)
    (failed,) = driver.failed(limit=1)
    return {
        "overview": "",
        "jobs": "jobs",
        "jobs, ready": "jobs?state=ready",
        "jobs, delayed": "jobs?state=delayed",
        "jobs, running": "jobs?state=running",
        "jobs of a queue": f"jobs?q=queue:{queue}",
        "jobs of a queue, delayed": f"jobs?state=delayed&q=queue:{queue}",
        "search that finds nothing": "jobs?q=number=nowhere",
        "search in all states": "search?q=nowhere",
        "search for a shortened id": f"search?q={waiting.envelope.id[:8]}...{waiting.envelope.id[-6:]}",
        "retries": "retries",
        "navigation counts": "counts",
        "finished jobs": "jobs?state=finished",
        "a delayed job": f"jobs/{waiting.envelope.id}",
        "a failed job": f"jobs/{failed.envelope.id}",
        "failures": "failures",
        "failed jobs": "failures?by=job",
        "failed jobs of a queue": f"failures?q=queue:{queue}",
        "failed jobs of a cause": f"failures?cause={read_causes(driver)[0].key}",
        "failed jobs, nothing found": "failures?q=number=nowhere",
        "queues": "queues",
        "a queue": f"queues/{queue}",
        "batches": "batches",
        "schedules": "schedules",
        "workers": "workers",
        "locks": "locks",
        "log": "log",
        "job metrics": "job-metrics",
        "job metrics, two weeks": "job-metrics?period=2w",
        "metrics": "metrics",
    }


@dataclass(slots=True)
class QueryCounts:
    """The number of statements or commands sent to a store, and of job bodies read."""

    statements: int = 0
    bodies: int = 0


@contextmanager
def count_queries() -> Iterator[QueryCounts]:
    """Count this process's queries to any store within the block."""
    counts = QueryCounts()

    def counting(method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **kwargs: Any) -> Any:
            counts.statements += 1
            return method(*arguments, **kwargs)

        return call

    def read(job: Envelope, *arguments: Any, **kwargs: Any) -> None:
        create(job, *arguments, **kwargs)
        counts.bodies += bool(job.body)

    def sent(*_: object) -> None:
        counts.statements += 1

    create = Envelope.__init__
    # Most of the driver's statements bypass SQLAlchemy.
    sa.event.listen(sa.Engine, "before_cursor_execute", sent)
    try:
        with (
            mock.patch.object(Statement, "bind", counting(Statement.bind)),
            mock.patch.object(Server, "run", counting(Server.run)),
            mock.patch.object(Envelope, "__init__", read),
        ):
            yield counts
    finally:
        sa.event.remove(sa.Engine, "before_cursor_execute", sent)


def open_page(app: Flask, address: str) -> str:
    """Request a dashboard page as a browser with an empty cache would."""
    response = Client(app).get(f"/ops/{address}")
    assert response.status_code == 200, f"{address}: {response.status_code} {response.text[-900:]}"
    return response.text


def measure(store: Store, amounts: Amounts, times: int, *, drains: bool) -> Iterator[tuple[str, float, QueryCounts]]:
    """Yield each page's name, p95 latency in milliseconds, and query counts."""
    with _opened(store) as (app, driver, take_stock):
        jobs.dispatch(nothing(0, 0.0), queue="first")
        envelope = driver.jobs("first")[0].envelope
        began = time.perf_counter()
        fill(driver, amounts, envelope.body, envelope.name)
        print(f"{store.name} was filled in {time.perf_counter() - began:.0f} s", file=sys.stderr)
        while driver.group_failed():
            pass
        take_stock()
        pages = page_urls(driver, amounts.names[-1])
        with _worker(driver, amounts.names if drains else ["empty"]):
            for name, address in pages.items():
                yield name, *_time(partial(open_page, app, address), times)


def measure_history(store: Store, ended: int, times: int) -> Iterator[tuple[str, float, QueryCounts]]:
    """Like `measure`, but for lookups among this many ended jobs, each with a tag, which is indexed like a row."""
    with _opened(store) as (_, driver, take_stock):
        driver.max_history = ended
        for start in range(0, ended, CHUNK_SIZE):
            _store_ended(driver, range(start, min(start + CHUNK_SIZE, ended)))
        take_stock()
        (oldest,) = jobs.find_jobs(tag="order:0")
        yield "find_jobs", *_time(lambda: list(jobs.find_jobs(tag="order:0")), times)
        yield "find_jobs, waiting", *_time(lambda: list(jobs.find_jobs(tag="order:0", state="waiting")), times)
        yield "find_job, oldest", *_time(lambda: jobs.find_job(oldest.id), times)
        yield "find_job, unknown", *_time(lambda: jobs.find_job(new_id()), times)


def _store_ended(driver: Any, rows: range) -> None:
    digests = [digest_of(f"tag:order:{row}") for row in rows]
    driver.push([Push(Envelope(new_id(), "bench.nothing", "default", f'{REFS}{digest}"}}')) for digest in digests])
    while popped := driver.pop(["default"], new_id(), Room(CHUNK_SIZE, 1e9, {"bench.nothing": 1e-6})).reservations:
        driver.settle([Ack(each) for each in popped])


def _time(call: Callable[[], object], times: int) -> tuple[float, QueryCounts]:
    """Return the call's p95 latency in milliseconds, and its query counts."""
    call()
    seconds = []
    for _ in range(times):
        began = time.perf_counter()
        call()
        seconds.append(time.perf_counter() - began)
    with count_queries() as counts:
        call()
    return 1_000 * sorted(seconds)[int(0.95 * (times - 1))], counts


@contextmanager
def _opened(store: Store) -> Iterator[tuple[Flask, Any, Callable[[], None]]]:
    """Yield an app with a dashboard on an empty store, its driver, and the store's maintenance function."""
    with (
        TemporaryDirectory(prefix="bench-") as folder,
        store.opened(Path(folder)) as place,
        mock.patch.dict("os.environ", {**place.environment, "BENCH_FOLDER": folder}),
    ):
        app = create_app()
        app.register_blueprint(jobs.dashboard(authorize=lambda: Access("bench", "act")), url_prefix="/ops")
        with app.app_context():
            driver = jobs.driver()
            driver.prepare()
            yield app, driver, place.take_stock
        app.extensions["flask_jobs"].connections.close()


@contextmanager
def _worker(driver: Any, queues: Sequence[str]) -> Iterator[None]:
    """Run a worker for these queues, and wait until its supervisor has measured all queue sizes."""
    options = [part for name in queues for part in ("--queue", name)]
    command = [sys.executable, "-m", "flask", "--app", "benchmarks.app", "jobs", "work", *options]
    with subprocess.Popen(command, env=os.environ, stderr=subprocess.DEVNULL) as worker:
        try:
            while last_counted(driver) is None:
                time.sleep(0.1)
            yield
        finally:
            worker.terminate()


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--store", action="append", help="only this store; may be repeated")
    parser.add_argument("--times", type=int, default=20, help="how often each page is opened (default 20)")
    parser.add_argument("--part", type=int, default=1, help="take only one in so many jobs")
    parser.add_argument("--idle", action="store_true", help="measure while the workers have nothing to do")
    options = parser.parse_args()
    full = Amounts()
    amounts = Amounts(*(count // options.part for count in (full.waiting, full.delayed, full.failed)))
    for store in STORES:
        if store.name != "RabbitMQ" and store.name in (options.store or [store.name]) and store.version():
            pages = measure(store, amounts, options.times, drains=not options.idle)
            lookups = measure_history(store, ENDED_JOBS // options.part, options.times)
            for name, milliseconds, counts in chain(pages, lookups):
                print(
                    f"{store.name:12}{name:28}{milliseconds:8.0f} ms{counts.statements:6}{counts.bodies:8}", flush=True
                )


if __name__ == "__main__":
    main()
