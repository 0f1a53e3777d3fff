"""Small in-process test apps (shops) for each kind of session, with their models, jobs and inspection helpers."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from uuid import uuid4

import sqlalchemy as sa
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy
from flask_sqlalchemy_lite import SQLAlchemy as SQLAlchemyLite
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from flask_jobs import Job, Jobs
from flask_jobs.app_state import AppState
from flask_jobs.drivers.database import DatabaseDriver, metadata, open_engine
from flask_jobs.registry.options import WorkerDefaults
from flask_jobs.worker.context import WorkerContext
from flask_jobs.worker.settings import WorkerSettings
from flask_jobs.worker.stopping import StopReason
from flask_jobs.worker.worker import Worker

KINDS = ("flask_sqlalchemy", "flask_sqlalchemy_lite", "scoped_session")


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    state: Mapped[str] = mapped_column(sa.String(200), default="new")


class Draft(Base):
    """Jobs whose draft was deleted are discarded without an error."""

    __tablename__ = "drafts"
    id: Mapped[int] = mapped_column(primary_key=True)


class Note(Job):
    """Appends its word to the ledger."""

    def __init__(self, word: str) -> None:
        self.word = word

    def handle(self) -> None:
        note(self.word)


class Ship(Job):
    """Appends the state of its order, as loaded by the worker, to the ledger."""

    def __init__(self, order: Order) -> None:
        self.order = order

    def handle(self) -> None:
        note(f"ship {self.order.state}")


class Tidy(Job):
    """Needs a draft that may have been deleted."""

    def __init__(self, draft: Draft) -> None:
        self.draft = draft

    def handle(self) -> None:
        note(f"tidy {self.draft.id}")


class Burst(Job):
    """Raises `times` times, then succeeds."""

    max_attempts = 3
    backoff = 0

    def __init__(self, word: str, times: int = 99) -> None:
        self.word = word
        self.times = times

    def handle(self) -> None:
        attempt = attempts(self.word)
        note(self.word)
        if attempt < self.times:
            raise ValueError(f"burst {self.word}")

    def failed(self, error: BaseException) -> None:
        note(f"{self.word} failed: {type(error).__name__}")


JOBS: Mapping[str, type[Job]] = {"note": Note, "ship": Ship, "tidy": Tidy, "burst": Burst}


def note(word: str) -> None:
    """Append the word to the current app's ledger, whether or not a transaction is open."""
    with Path(current_app.config["LEDGER"]).open("a") as ledger:
        ledger.write(json.dumps(word) + "\n")


def noted(app: Flask) -> list[str]:
    """Return everything that jobs wrote to the app's ledger."""
    ledger = Path(app.config["LEDGER"])
    return [json.loads(line) for line in ledger.read_text().splitlines()] if ledger.exists() else []


def attempts(word: str) -> int:
    """Count the occurrences of the word in the current app's ledger."""
    return noted(current_app).count(word)


@cache
def build_template_database() -> bytes:
    """Return a SQLite file with the app's tables and the job tables. Copying it is much faster than creating them."""
    with TemporaryDirectory() as folder:
        file = Path(folder) / "template.db"
        driver = DatabaseDriver(open_engine(f"sqlite:///{file}"), wal=False)  # each test's driver sets the journal mode
        driver.prepare()
        Base.metadata.create_all(driver.engine)
        driver.close()
        return file.read_bytes()


def copy_template_database(folder: Path) -> str:
    """Return the URL of a new SQLite file that has the job tables."""
    file = folder / f"jobs-{uuid4().hex}.db"
    file.write_bytes(build_template_database())
    return f"sqlite:///{file}"


class InProcessShop:
    """An app with its own database file and `Jobs` instance, using one kind of session."""

    def __init__(
        self, kind: str, folder: Path, *, url: str | None = None, creates_tables: bool = True, **config: Any
    ) -> None:
        self.kind = kind
        self.file = folder / "shop.db"
        self.url = url or f"sqlite:///{self.file}"
        if url is None and not self.file.exists():
            self.file.write_bytes(build_template_database())
        self.app = Flask("shop", instance_path=str(folder / "instance"))
        self.app.config.update({"SECRET_KEY": "of the shop", "LEDGER": str(folder / "ledger"), **config})
        self._scoped: scoped_session[Session] | None = None
        if kind == "scoped_session":
            self.engine = sa.create_engine(self.url)
            self._scoped = scoped_session(sessionmaker(self.engine))
            self.app.teardown_appcontext(lambda error: self._scoped.remove())  # type: ignore[union-attr]
        self.jobs = Jobs(session=self._scoped)
        self._register()
        self._connect()
        self.jobs.init_app(self.app)
        if url is not None and creates_tables:
            Base.metadata.create_all(self.engine)

    def _register(self) -> None:
        for name, cls in JOBS.items():
            self.jobs.register(name)(cls)
        self.jobs.model("order")(Order)
        self.jobs.model("draft", delete_when_missing=True)(Draft)

    def _connect(self) -> None:
        if self.kind == "scoped_session":
            return
        if self.kind == "flask_sqlalchemy":
            self.app.config["SQLALCHEMY_DATABASE_URI"] = self.url
            db = SQLAlchemy(self.app)
        else:
            self.app.config["SQLALCHEMY_ENGINES"] = {"default": self.url}
            db = SQLAlchemyLite(self.app)
        self._db: Any = db
        # Get the engine from the extension, because how `Jobs` finds it is under test.
        with self.app.app_context():
            self.engine = db.engine

    @property
    def session(self) -> Any:
        """The session of the current context, as the app's own code would get it."""
        return self._scoped if self._scoped is not None else self._db.session

    @contextmanager
    def context(self) -> Iterator[None]:
        """Push an app context, as a request does."""
        with self.app.app_context():
            yield

    @property
    def state(self) -> AppState:
        return self.app.extensions["flask_jobs"]

    def driver(self, connection: str | None = None) -> Any:
        return self.state.connections.driver(connection)

    def add_order(self, state: str = "new") -> Order:
        """Add and commit an order in the current context's session."""
        order = Order(state=state)
        self.session.add(order)
        self.session.commit()
        return order

    def drop_job_tables(self) -> None:
        """Drop the job tables that came with the template, to test what happens on first use."""
        metadata.drop_all(self.engine)

    def stored(self, file: Path | None = None) -> list[str]:
        """Return the names of the committed jobs in push order, or an empty list if the tables are missing."""
        return [row[0] for row in self.rows("SELECT name FROM flask_jobs ORDER BY seq", file)]

    def rows(self, query: str, file: Path | None = None) -> list[tuple[Any, ...]]:
        """Run the query on a separate connection, which sees only committed data."""
        connection = sqlite3.connect(file or self.file)
        try:
            return connection.execute(query).fetchall()
        except sqlite3.OperationalError as error:
            if "no such table" not in str(error):
                raise
            return []
        finally:
            connection.close()

    @property
    def noted(self) -> list[str]:
        return noted(self.app)

    def worker(self, connection: str | None = None, **options: Any) -> Worker:
        """Build a worker for this shop. By default it stops when no job is due."""
        return worker(self.app, connection, **options)

    def work(self, connection: str | None = None, **options: Any) -> StopReason:
        """Run jobs until nothing is due."""
        return self.worker(connection, **options).run()

    def close(self) -> None:
        self.state.connections.close()
        self.engine.dispose()


def worker(
    app: Flask,
    connection: str | None = None,
    *,
    queues: tuple[str, ...] = ("default",),
    stop_when_empty: bool = True,
    sleep: float = 0.05,
    timeout: float = 30.0,
    context: WorkerContext | None = None,
    **options: Any,
) -> Worker:
    """Build a worker for one of the app's connections."""
    state: AppState = app.extensions["flask_jobs"]
    name = state.connections.settings(connection).name
    settings = WorkerSettings(
        queues=queues,
        defaults=WorkerDefaults(timeout=timeout),
        stop_when_empty=stop_when_empty,
        sleep=sleep,
        **options,
    )
    return Worker(
        state.connections.driver(name),
        state.executor(name),
        settings=settings,
        context=context,
    )
