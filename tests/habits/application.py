"""The app in which the habits (session usage patterns) run, and the effects that they leave in it."""

from __future__ import annotations

import os
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import sqlalchemy as sa
from flask import Flask, g
from flask_sqlalchemy import SQLAlchemy
from flask_sqlalchemy_lite import SQLAlchemy as SQLAlchemyLite
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

from flask_jobs import Jobs
from tests.support.databases import MARIADB, POSTGRESQL, own_database, required_server
from tests.support.servers import own_prefix, required_redis

SERVERS = {"postgresql": POSTGRESQL, "mariadb": MARIADB}
MAIL_JOB = "habits.mail"
ACCOUNT_IDS = (1, 2, 3)
ADD_ENTRY = "CREATE FUNCTION add_entry(text) RETURNS void AS 'INSERT INTO entries (label) VALUES ($1)' LANGUAGE sql"
SELECT_EFFECTS = """
    SELECT label FROM entries
    UNION ALL SELECT notes FROM accounts
    UNION ALL SELECT 'deletion' FROM accounts WHERE id = 1 AND NOT EXISTS (SELECT id FROM accounts WHERE id = 3)
"""


class Base(DeclarativeBase):
    pass


class Entry(Base):
    """A row whose label is an effect."""

    __tablename__ = "entries"
    id: Mapped[int] = mapped_column(primary_key=True)
    label: Mapped[str] = mapped_column(sa.String(50))
    after_insert = None


class Account(Base):
    """A row that exists from the start. Each word of its notes is an effect, and so is the "deletion" of account 3."""

    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    notes: Mapped[str] = mapped_column(sa.String(200), default="")


@sa.event.listens_for(Entry, "after_insert")
def call_after_insert(mapper, connection, entry):
    if entry.after_insert is not None:
        entry.after_insert(connection)


@dataclass(frozen=True)
class Setup:
    """Where the jobs are stored, and which kind of session the app uses."""

    store: str
    session: str = "flask_sqlalchemy"

    @property
    def database(self):
        return self.store if self.store in SERVERS else "sqlite"

    def __str__(self):
        return f"{self.store}-{self.session}"


class Application:
    """A Flask app with two databases and a mail job. `dispatched` and `sent` hold the labels of those jobs."""

    def __init__(self, setup, *, url, other_url, config):
        self.setup = setup
        self.flask = Flask("habits")
        self.flask.config.update(SECRET_KEY="habits", TESTING=True, **config)
        self.dispatched, self.sent = [], []
        self._connect(url, other_url)
        self.jobs.init_app(self.flask)
        self.jobs.model("account")(Account)
        self._mail = self.jobs.task(MAIL_JOB)(lambda label: self.sent.append(label))
        self.flask.post("/")(lambda: self.view())

    def _connect(self, url, other_url):
        if self.setup.session == "scoped_session":
            self.engine, self.other_engine = sa.create_engine(url), sa.create_engine(other_url)
            self.scoped = scoped_session(sessionmaker(self.engine))
            self.flask.teardown_appcontext(lambda error: self.scoped.remove())
            self.jobs = Jobs(session=self.scoped)
            return
        if self.setup.session == "flask_sqlalchemy":
            self.flask.config.update(SQLALCHEMY_DATABASE_URI=url, SQLALCHEMY_BINDS={"other": other_url})
            self._db = SQLAlchemy(self.flask)
            self.scoped = self._db.session
        else:
            self.flask.config.update(SQLALCHEMY_ENGINES={"default": url, "other": other_url})
            self._db = SQLAlchemyLite(self.flask)
            self.scoped = None
        self.jobs = Jobs()
        with self.flask.app_context():
            self.engine, self.other_engine = self._db.engine, self._db.engines["other"]

    @property
    def session(self):
        """What `db.session` refers to in the current context."""
        return self._db.session if self.scoped is None else self.scoped()

    @property
    def account(self):
        """The job's row argument. A view loads the row itself."""
        return g.get("account") or self.session.get(Account, 1)

    def add(self, label):
        """Add a row without flushing it."""
        entry = Entry(label=label)
        self.session.add(entry)
        return entry

    def write(self, label):
        """Add a row and flush it."""
        self.add(label)
        self.session.flush()

    def delete(self):
        """Delete account 3 without flushing, unless an earlier attempt has deleted it."""
        if account := self.session.get(Account, 3):
            self.session.delete(account)

    def execute(self, sql):
        return self.session.execute(sa.text(sql))

    def dispatch(self, label, session=None):
        self.dispatched.append(label)
        self.jobs.dispatch(self._mail(label), session=session)

    def take_effects(self):
        """Count the committed rows and the mail jobs that ran, and reset the app."""
        effects = Counter(self.sent)
        self.sent, self.dispatched = [], []
        for engine in (self.engine, self.other_engine):
            with engine.begin() as connection:
                rows = connection.exec_driver_sql(SELECT_EFFECTS)
                if words := " ".join(rows.scalars()).split():
                    connection.exec_driver_sql("DELETE FROM entries")
                    connection.exec_driver_sql("UPDATE accounts SET notes = '' WHERE notes <> ''")
                if "deletion" in words:
                    connection.execute(sa.insert(Account), {"id": 3})
            effects.update(words)
        return effects


@contextmanager
def open_application(setup, folder):
    """Yield an app with its tables and accounts, on databases that no other test uses."""
    with ExitStack() as stack:
        url, config = f"sqlite:///{folder}/app.db", {}
        if setup.store in SERVERS:
            name = f"flask_jobs_habits_{os.getpid()}"
            url = stack.enter_context(own_database(required_server(SERVERS[setup.store]), name))
        elif setup.store == "redis":
            redis = {"url": required_redis(), "prefix": stack.enter_context(own_prefix(required_redis()))}
            config = {"JOBS_DEFAULT": "redis", "JOBS_CONNECTIONS": {"redis": redis}}
        app = Application(setup, url=url, other_url=f"sqlite:///{folder}/other.db", config=config)
        for engine in (app.engine, app.other_engine):
            stack.callback(engine.dispose)
            Base.metadata.create_all(engine)
        with app.engine.begin() as connection:
            connection.execute(sa.insert(Account), [{"id": number} for number in ACCOUNT_IDS])
            if setup.store == "postgresql":
                connection.exec_driver_sql(ADD_ENTRY)
        with app.flask.app_context():
            app.jobs.driver().prepare()
        yield app
        with app.flask.app_context():
            app.jobs.close()
