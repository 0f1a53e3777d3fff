"""A small test app for each kind of session, and a commit handler that records its calls."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from flask_sqlalchemy_lite import SQLAlchemy as SQLAlchemyLite
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from flask_jobs.sessions import session_events, transactions
from flask_jobs.sessions.base import Sessions
from flask_jobs.sessions.commit_queue import Reason, Uncommitted
from flask_jobs.sessions.discovery import sessions_of

KINDS = ("flask_sqlalchemy", "flask_sqlalchemy_lite", "scoped_session", "sessionmaker")


class Base(DeclarativeBase):
    pass


class Archive(DeclarativeBase):
    metadata = sa.MetaData(info={"bind_key": "archive"})


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    state: Mapped[str] = mapped_column(default="new", unique=True)


class OldOrder(Archive):
    __tablename__ = "old_orders"
    id: Mapped[int] = mapped_column(primary_key=True)


OUTBOX = sa.Table("outbox", sa.MetaData(), sa.Column("job", sa.String))


class Outbox:
    """A commit handler that logs every call and stores jobs through the app's connection where it can."""

    def __init__(self, engine: sa.Engine | None = None, *, unshared: Sequence[str] = ()) -> None:
        self.engine = engine
        self.unshared = unshared
        self.log: list[tuple[str, list[str]]] = []
        self.reasons: list[Reason] = []
        self.error_within: BaseException | None = None
        self.error_after: BaseException | None = None
        self.on_after_commit: Callable[[], None] = lambda: None

    def calls(self, event: str) -> list[list[str]]:
        return [items for name, items in self.log if name == event]

    def shares(self, item: str, engine: sa.Engine) -> bool:
        return engine is self.engine and item not in self.unshared

    def store_within(self, connection: sa.Connection, items: Sequence[str], *, is_joined: bool) -> Sequence[str]:
        self.log.append(("within", list(items)))
        connection.execute(OUTBOX.insert(), [{"job": item} for item in items])
        if self.error_within is not None:
            raise self.error_within
        return ()

    def confirm_stored(self, items: Sequence[str]) -> None:
        self.log.append(("committed", list(items)))

    def store_after_commit(self, items: Sequence[str]) -> None:
        self.log.append(("after", list(items)))
        self.on_after_commit()
        if self.error_after is not None:
            raise self.error_after

    def report_discarded(self, items: Sequence[str], reason: Reason) -> None:
        self.log.append(("discarded", list(items)))
        self.reasons.append(reason)

    def handle_missing_commit(self, uncommitted: Uncommitted) -> None:
        self.report_discarded([job.item for job in uncommitted.jobs], Reason.CLOSED)


class TwoDatabaseShop:
    """An app with an orders database, an archive database and one kind of session."""

    def __init__(self, kind: str, folder: Path, *, expire_on_commit: bool = True) -> None:
        self.kind = kind
        self.file = folder / "shop.db"
        self.app = Flask(__name__, instance_path=str(folder))
        self.factory: sessionmaker[Session] | None = None
        self._open_sessions: list[Session] = []
        self.sessions = self._connect(f"sqlite:///{self.file}", f"sqlite:///{folder / 'archive.db'}", expire_on_commit)
        with self.context():
            self.engine, self.archive = self._engines()
            self.sessions.watch()
        Base.metadata.create_all(self.engine)
        OUTBOX.create(self.engine)
        Archive.metadata.create_all(self.archive)
        self.outbox = Outbox()

    def _connect(self, url: str, archive: str, expire: bool) -> Sessions:
        options = {"expire_on_commit": expire}
        if self.kind == "flask_sqlalchemy":
            self.app.config.update(SQLALCHEMY_DATABASE_URI=url, SQLALCHEMY_BINDS={"archive": archive})
            SQLAlchemy(self.app, session_options=options)
            return sessions_of(self.app)
        if self.kind == "flask_sqlalchemy_lite":
            self.app.config.update(SQLALCHEMY_ENGINES={"default": url, "archive": archive})
            SQLAlchemyLite(self.app, session_options={**options, "binds": {Archive: "archive"}})
            return sessions_of(self.app)
        engine, binds = sa.create_engine(url), {Archive: sa.create_engine(archive)}
        self.factory = sessionmaker(engine, binds=binds, expire_on_commit=expire)
        self._archive = binds[Archive]
        return sessions_of(self.app, self.factory if self.kind == "sessionmaker" else scoped_session(self.factory))

    def _engines(self) -> tuple[sa.Engine, sa.Engine]:
        engine = self.sessions.engine()
        assert engine is not None
        archive = next((e for e in self.sessions.engines() if e is not engine), None)
        return engine, archive or self._archive

    @contextmanager
    def context(self) -> Iterator[None]:
        """Simulate a request: the session is closed on exit."""
        flask_kinds = ("flask_sqlalchemy", "flask_sqlalchemy_lite")
        scope: AbstractContextManager[object] = self.app.app_context() if self.kind in flask_kinds else nullcontext()
        with scope:
            try:
                yield
            finally:
                if self.kind not in flask_kinds:
                    self.end()

    @property
    def session(self) -> Session:
        if self.kind != "sessionmaker":
            return self.sessions.current()
        assert self.factory is not None
        if not self._open_sessions:
            self._open_sessions.append(self.factory())
        return self._open_sessions[0]

    def end(self) -> None:
        """Close the session as the app would at the end of a request."""
        if self.kind == "sessionmaker":
            while self._open_sessions:
                self._open_sessions.pop().close()
        else:
            self.sessions.remove()

    def dispatch(self, *jobs: str, after_commit: bool | None = None, to: Outbox | None = None) -> bool:
        """Dispatch as the library does, and return whether the jobs were deferred."""
        outbox = to or self.outbox
        if transactions.must_wait(self.session, outbox, call=after_commit, default=True):
            transactions.defer(self.session, outbox, jobs)
            return True
        outbox.log.append(("at once", list(jobs)))
        return False

    def add(self, state: str) -> Order:
        order = Order(state=state)
        self.session.add(order)
        return order

    def visible(self, table: str, column: str) -> list[str]:
        """Return the column's values as seen from another connection."""
        connection = sqlite3.connect(self.file)
        try:
            return [row[0] for row in connection.execute(f"SELECT {column} FROM {table} ORDER BY rowid")]
        finally:
            connection.close()

    @property
    def orders(self) -> list[str]:
        return self.visible("orders", "state")

    @property
    def jobs(self) -> list[str]:
        return self.visible("outbox", "job")

    def share(self, **options: Sequence[str]) -> Outbox:
        """Store jobs in the app's own database from now on."""
        session_events.begin_before_savepoint(self.engine)
        self.outbox = Outbox(self.engine, **options)
        return self.outbox

    def close(self) -> None:
        self.engine.dispose()
        self.archive.dispose()


@pytest.fixture
def model() -> type[Order]:
    return Order


@pytest.fixture
def old_model() -> type[OldOrder]:
    return OldOrder


@pytest.fixture
def make_shop(tmp_path: Path) -> Iterator[Callable[..., TwoDatabaseShop]]:
    shops: list[TwoDatabaseShop] = []

    def make(kind: str = "flask_sqlalchemy", **options: bool) -> TwoDatabaseShop:
        folder = tmp_path / str(len(shops))
        folder.mkdir()
        shops.append(TwoDatabaseShop(kind, folder, **options))
        return shops[-1]

    yield make
    for shop in shops:
        shop.close()


@pytest.fixture(params=KINDS)
def shop(request: pytest.FixtureRequest, make_shop: Callable[..., TwoDatabaseShop]) -> Iterator[TwoDatabaseShop]:
    """A test app for each kind of session, inside a simulated request."""
    shop: TwoDatabaseShop = make_shop(request.param)
    with shop.context():
        yield shop


@pytest.fixture
def make_outbox() -> type[Outbox]:
    return Outbox
