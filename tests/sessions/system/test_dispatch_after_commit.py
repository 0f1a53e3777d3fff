from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from flask_jobs import Jobs, ModelNotFound
from flask_jobs.driver.stored import Sizes
from flask_jobs.testing import FakeQueue
from tests.support.apps import KINDS, InProcessShop, Note, Order, Ship, worker
from tests.support.processes import wait_until

CONNECTIONS = ("database", "apart", "sync", "fake")


class Dispatcher:
    """Dispatches a shop's jobs to one connection, and reports which were stored and which ran."""

    def __init__(self, shop: InProcessShop, connection: str, stack: ExitStack) -> None:
        self.shop = shop
        self.connection = connection
        self._queue: FakeQueue | None = None
        if connection == "fake":
            with shop.context():
                self._queue = stack.enter_context(shop.jobs.fake())

    def dispatch(self, word: str, **options: Any) -> None:
        connection = "database" if self.connection == "fake" else self.connection
        self.shop.jobs.dispatch(Note(word), connection=connection, **options)

    @property
    def visible(self) -> list[str]:
        """The jobs currently visible to another database connection, or to the fake."""
        if self._queue is not None:
            return [push.name for push in self._queue.pushed()]
        if self.connection == "sync":
            return self.shop.noted
        return self.shop.stored(self.shop.file.parent / "apart.db" if self.connection == "apart" else None)

    def ran(self) -> list[str]:
        """Run the stored jobs, and return what has run, in order."""
        if self._queue is not None:
            self._queue.drain()
        elif self.connection != "sync":
            self.shop.work(self.connection)
        return self.shop.noted


@pytest.fixture(params=[(kind, name) for kind in KINDS for name in CONNECTIONS], ids="-".join)
def dispatcher(
    request: pytest.FixtureRequest, tmp_path: Path, open_shop: Callable[..., InProcessShop]
) -> Iterator[Dispatcher]:
    kind, connection = request.param
    apart = {"apart": {"driver": "database", "url": f"sqlite:///{tmp_path / 'shop0' / 'apart.db'}"}}
    with ExitStack() as stack:
        yield Dispatcher(open_shop(kind, JOBS_CONNECTIONS=apart), connection, stack)


def dispatch_in_savepoints(dispatcher: Dispatcher) -> None:
    """Dispatch A in the transaction, B in a released savepoint, D in one nested in B's, and C in one that rolls
    back.
    """
    session = dispatcher.shop.session
    session.add(Order(state="A"))
    dispatcher.dispatch("A")
    with session.begin_nested():
        session.add(Order(state="B"))
        dispatcher.dispatch("B")
        with session.begin_nested():
            session.add(Order(state="D"))
            dispatcher.dispatch("D")
    undone = session.begin_nested()
    session.add(Order(state="C"))
    dispatcher.dispatch("C")
    undone.rollback()


def test_jobs_are_dispatched_in_order_on_the_outermost_commit(dispatcher: Dispatcher) -> None:
    with dispatcher.shop.context():
        dispatch_in_savepoints(dispatcher)
        assert dispatcher.visible == []
        dispatcher.shop.session.commit()

    assert dispatcher.ran() == ["A", "B", "D"]
    assert dispatcher.shop.rows("SELECT state FROM orders ORDER BY id") == [("A",), ("B",), ("D",)]


@pytest.mark.parametrize("end", ["rollback", "close", "exception"])
def test_jobs_are_discarded_without_a_commit_and_the_next_transaction_works(dispatcher: Dispatcher, end: str) -> None:
    def request() -> None:
        with dispatcher.shop.context():
            dispatch_in_savepoints(dispatcher)
            if end == "exception":
                raise ZeroDivisionError
            getattr(dispatcher.shop.session, end)()

    if end == "exception":
        with pytest.raises(ZeroDivisionError):
            request()
    else:
        request()
    assert dispatcher.visible == []

    with dispatcher.shop.context():
        dispatcher.shop.session.add(Order(state="again"))
        dispatcher.dispatch("again")
        dispatcher.shop.session.commit()

    assert dispatcher.ran() == ["again"]
    assert dispatcher.shop.rows("SELECT state FROM orders") == [("again",)]


def test_each_thread_has_its_own_session_and_pending_jobs(dispatcher: Dispatcher) -> None:
    step = threading.Barrier(2, timeout=20)
    errors: list[BaseException] = []

    def run(word: str, end: str) -> None:
        try:
            with dispatcher.shop.context():
                step.wait()
                # The threads take turns because SQLite has one writer. Pending jobs stay with their session.
                with dispatcher.shop.jobs.after_commit():
                    dispatcher.dispatch(word)
                step.wait()
                getattr(dispatcher.shop.session, end)()
        except BaseException as error:  # asserted below
            errors.append(error)

    threads = [threading.Thread(target=run, args=pair) for pair in (("kept", "commit"), ("dropped", "rollback"))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert errors == []
    assert dispatcher.ran() == ["kept"]


def test_jobs_are_dispatched_only_after_both_engines_commit(tmp_path: Path) -> None:
    class Base(DeclarativeBase):
        pass

    app, jobs, db = Flask("binds", instance_path=str(tmp_path)), Jobs(), SQLAlchemy(model_class=Base)

    class Here(db.Model):  # type: ignore[name-defined,misc]
        id: Mapped[int] = mapped_column(primary_key=True)

    class There(db.Model):  # type: ignore[name-defined,misc]
        __bind_key__ = "there"
        id: Mapped[int] = mapped_column(primary_key=True)

    app.config.update(
        SECRET_KEY="x",
        LEDGER=str(tmp_path / "ledger"),
        SQLALCHEMY_DATABASE_URI=f"sqlite:///{tmp_path}/here.db",
        SQLALCHEMY_BINDS={"there": f"sqlite:///{tmp_path}/there.db"},
    )
    db.init_app(app)
    jobs.init_app(app)
    jobs.register("note")(Note)
    with app.app_context():
        db.create_all()
        jobs.driver().prepare()
        for word, end in (("kept", db.session.commit), ("dropped", db.session.rollback)):
            db.session.add_all([Here(), There()])
            db.session.flush()
            jobs.dispatch(Note(word))
            assert jobs.driver().size("default").ready == (0 if word == "kept" else 1)
            end()
        assert jobs.driver().size("default").ready == 1
        app.extensions["flask_jobs"].connections.close()
        for engine in db.engines.values():
            engine.dispose()


class PollCounter:
    """Counts how often a worker polls its store."""

    def __init__(self, driver: Any) -> None:
        self._pop = driver.pop
        self.polls = 0
        driver.pop = self

    def __call__(self, *args: Any) -> Any:
        self.polls += 1
        return self._pop(*args)

    def wait_for_two_more(self) -> None:
        """Wait until a poll has both started and finished since this call."""
        target, deadline = self.polls + 2, time.monotonic() + 10
        while self.polls < target:
            assert time.monotonic() < deadline, "the worker looks no more"
            time.sleep(0.001)


@pytest.fixture(params=["database", "apart"])
def polling_worker(
    request: pytest.FixtureRequest, tmp_path: Path, open_shop: Callable[..., InProcessShop]
) -> Iterator[tuple[InProcessShop, str, PollCounter]]:
    """A shop, a connection name, and the poll counter of a worker that polls continuously."""
    apart = {"apart": {"driver": "database", "url": f"sqlite:///{tmp_path / 'shop0' / 'apart.db'}"}}
    shop = open_shop(JOBS_CONNECTIONS=apart)
    driver = shop.driver(request.param)
    driver.prepare()
    counter = PollCounter(driver)
    running = worker(shop.app, request.param, stop_when_empty=False, sleep=0.005)
    thread = threading.Thread(target=running.run)
    thread.start()
    yield shop, request.param, counter
    running.stop()
    thread.join(20)
    assert not thread.is_alive()


def is_empty(shop: InProcessShop, connection: str) -> bool:
    return shop.driver(connection).size("default") == Sizes()


def test_a_worker_never_sees_a_job_before_its_row_is_committed(
    polling_worker: tuple[InProcessShop, str, PollCounter],
) -> None:
    shop, connection, counter = polling_worker

    for number in range(20):
        with shop.context():
            order = Order(state=f"order {number}")
            shop.session.add(order)
            shop.session.flush()
            shop.jobs.dispatch(Ship(order), connection=connection)
            counter.wait_for_two_more()
            assert len(shop.noted) == number
            shop.session.commit()
        # Wait for the ack too, because the next transaction holds the shared file's write lock.
        wait_until(lambda ran=number + 1: len(shop.noted) == ran and is_empty(shop, connection))

    assert shop.noted == [f"ship order {number}" for number in range(20)]
    assert shop.driver(connection).count_failed() == 0


@pytest.mark.parametrize("polling_worker", ["apart"], indirect=True)
def test_a_job_can_fail_to_load_an_uncommitted_row_if_after_commit_is_off(
    polling_worker: tuple[InProcessShop, str, PollCounter],
) -> None:
    shop, connection, _ = polling_worker

    with shop.context():
        order = Order(state="too late")
        shop.session.add(order)
        shop.session.flush()
        shop.jobs.dispatch(Ship(order), connection=connection, after_commit=False)
        wait_until(lambda: shop.driver(connection).count_failed() == 1)
        shop.session.commit()

    [failed] = shop.driver(connection).failed()
    assert failed.error.type.endswith(ModelNotFound.__name__)
    assert failed.counters.attempts == 1
