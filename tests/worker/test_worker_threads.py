"""Worker threads reuse their connections, and leave no thread behind in the process that invoked the command."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import sqlalchemy as sa

from flask_jobs import current_job
from flask_jobs.cli import jobs_cli
from flask_jobs.middleware import WithoutOverlapping
from tests.support.apps import InProcessShop, Note, Ship
from tests.support.brokers import own_queues, required_rabbitmq

WORK = ["work", "--in-process", "--stop-when-empty"]


@contextmanager
def assert_no_leaked_threads() -> Iterator[None]:
    before = set(threading.enumerate())
    yield
    started = set(threading.enumerate()) - before
    for thread in started:
        thread.join(5)  # on a busy machine, the command may return before a thread has fully exited
    assert [thread.name for thread in started if thread.is_alive()] == []


@pytest.mark.parametrize("threads", ["1", "2"])
def test_worker_leaks_no_threads(jobs_shop: InProcessShop, threads: str) -> None:
    jobs = jobs_shop.jobs

    @jobs.task("report", middleware=[WithoutOverlapping("report", store="memory")])
    async def report() -> None:
        current_job.progress(1, 2)
        current_job.progress(2, 2)

    jobs.schedule(every=86_400, job=report)
    jobs.dispatch_many([report(), *(Note("hello") for _ in range(20))])

    with assert_no_leaked_threads():
        assert jobs_shop.app.test_cli_runner().invoke(jobs_cli, [*WORK, "--threads", threads]).exit_code == 0
    assert len(jobs_shop.noted) == 20


def test_worker_leaks_no_threads_with_a_real_stdout(
    jobs_shop: InProcessShop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (tmp_path / "output").open("w") as output, monkeypatch.context() as patch, assert_no_leaked_threads():
        patch.setattr(sys, "stdout", output)
        jobs_cli.main(WORK, standalone_mode=False)


def test_worker_leaks_no_threads_with_a_broker(open_shop: Callable[..., InProcessShop]) -> None:
    with own_queues() as queues:
        queues.transport().depth("default")  # so that the queue is deleted afterwards
        rabbit = {"driver": "rabbitmq", "url": required_rabbitmq(), "store": "database", "prefix": queues.prefix}
        shop = open_shop(JOBS_DEFAULT="rabbit", JOBS_CONNECTIONS={"rabbit": rabbit | {"queue_type": "classic"}})
        with shop.context():
            for word in ("first", "second"):
                shop.jobs.dispatch(Note(word))
                with assert_no_leaked_threads():
                    assert shop.app.test_cli_runner().invoke(jobs_cli, WORK).exit_code == 0
        shop.close()

    assert shop.noted == ["first", "second"]


@pytest.mark.parametrize(("overflow", "threads", "busy"), [(10, 8, 8), (-1, 8, 8), (2, 8, 4)])
def test_threads_keep_the_overflow_connections_of_the_apps_pool_open(open_shop, overflow, threads, busy):
    shop = open_shop(SQLALCHEMY_ENGINE_OPTIONS={"pool_size": 2, "max_overflow": overflow})
    together, used = threading.Barrier(busy), set()

    @shop.jobs.task("query")
    def query():
        used.add(shop.session.connection().connection.dbapi_connection)
        together.wait(60)

    with shop.context():
        shop.jobs.dispatch_many(query() for _ in range(5 * threads))

        assert shop.app.test_cli_runner().invoke(jobs_cli, [*WORK, "--threads", str(threads)]).exit_code == 0

    assert len(used) == busy


def test_threads_work_with_a_pool_of_another_kind(open_shop):
    shop = open_shop(SQLALCHEMY_ENGINE_OPTIONS={"poolclass": sa.NullPool})
    with shop.context():
        shop.jobs.dispatch(Ship(shop.add_order()))

        assert shop.app.test_cli_runner().invoke(jobs_cli, [*WORK, "--threads", "256"]).exit_code == 0

    assert shop.noted == ["ship new"]
