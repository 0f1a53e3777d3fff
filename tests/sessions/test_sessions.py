"""Finding, creating, setting aside and removing the app's sessions."""

from contextlib import contextmanager, nullcontext
from threading import Thread

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from flask_sqlalchemy_lite import SQLAlchemy as SQLAlchemyLite
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from flask_jobs.errors import ConfigurationError, InvalidArgument
from flask_jobs.sessions.base import NoSessions
from flask_jobs.sessions.discovery import named_session, sessions_of

KINDS = ("flask_sqlalchemy", "scope of the thread", "flask_sqlalchemy_lite", "scoped_session", "sessionmaker")


class SessionApp:
    """An app with one kind of session setup, and the context that it needs."""

    def __init__(self, kind):
        self.app = Flask(__name__)
        self.needs_app = kind in {"flask_sqlalchemy", "flask_sqlalchemy_lite", "scope of the thread"}
        factory = None
        if kind in {"flask_sqlalchemy", "scope of the thread"}:
            self.app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
            scope = {"scopefunc": lambda: "everywhere"} if kind == "scope of the thread" else {}
            SQLAlchemy(self.app, session_options=scope)
        elif kind == "flask_sqlalchemy_lite":
            self.app.config["SQLALCHEMY_ENGINES"] = {"default": "sqlite://"}
            SQLAlchemyLite(self.app)
        else:
            factory = sessionmaker(sa.create_engine("sqlite://"))
            factory = scoped_session(factory) if kind == "scoped_session" else factory
        self.sessions = sessions_of(self.app, factory)

    @contextmanager
    def context(self):
        with self.app.app_context() if self.needs_app else nullcontext():
            yield
            self.sessions.remove()


@pytest.fixture(params=KINDS)
def session_app(request):
    session_app = SessionApp(request.param)
    yield session_app
    with session_app.context():
        engine = session_app.sessions.engine()
    engine.dispose()


@pytest.fixture
def sessions(session_app):
    with session_app.context():
        yield session_app.sessions


def test_the_current_session_is_created_only_once(sessions):
    session = sessions.current()

    assert isinstance(session, Session)
    assert sessions.current() is session


def test_looking_up_the_existing_session_does_not_create_one(sessions):
    assert sessions.existing() is None
    assert sessions.existing() is None

    created = sessions.current()

    assert sessions.existing() is created


def test_looking_up_the_existing_session_returns_none_without_an_app_context(session_app):
    assert session_app.sessions.existing() is None


def test_remove_is_a_no_op_without_an_app_context(session_app):
    session_app.sessions.remove()


def test_set_aside_is_a_no_op_without_an_app_context(session_app):
    with session_app.sessions.set_aside():
        assert session_app.sessions.existing() is None


def test_remove_closes_the_session_and_the_next_use_creates_a_new_one(sessions):
    session = sessions.current()
    session.execute(sa.text("SELECT 1"))

    sessions.remove()

    assert not session.in_transaction()
    assert sessions.existing() is None
    assert sessions.current() is not session


def test_set_aside_restores_the_session_unchanged(sessions):
    session = sessions.current()
    session.execute(sa.text("SELECT 1"))
    transaction = session.get_transaction()

    with sessions.set_aside():
        assert sessions.existing() is None
        inner = sessions.current()
        assert inner is not session
        inner.execute(sa.text("SELECT 1"))

    assert not inner.in_transaction()
    assert sessions.existing() is session
    assert session.get_transaction() is transaction


def test_set_aside_restores_the_session_after_an_error(sessions):
    session = sessions.current()

    def fail():
        with sessions.set_aside():
            sessions.current()
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()

    assert sessions.existing() is session


def test_remove_inside_set_aside_keeps_the_outer_session(sessions):
    session = sessions.current()

    with sessions.set_aside():
        sessions.current()
        sessions.remove()

    assert sessions.existing() is session


def test_session_created_inside_set_aside_does_not_outlive_the_block(sessions):
    with sessions.set_aside():
        sessions.current()

    assert sessions.existing() is None


def test_set_aside_blocks_can_be_nested(sessions):
    outer = sessions.current()

    with sessions.set_aside():
        middle = sessions.current()
        with sessions.set_aside():
            assert sessions.current() not in {outer, middle}
        assert sessions.existing() is middle

    assert sessions.existing() is outer


def test_nested_app_context_has_its_own_session(session_app, sessions):
    session = sessions.current()

    with sessions.set_aside(), session_app.app.app_context():
        assert sessions.existing() is None
        assert sessions.current() is not session
        sessions.remove()

    assert sessions.existing() is session


def test_each_thread_has_its_own_session():
    session_app = SessionApp("scoped_session")
    seen = []
    session = session_app.sessions.current()

    thread = Thread(target=lambda: seen.append(session_app.sessions.existing()))
    thread.start()
    thread.join(10)

    assert seen == [None]
    assert session_app.sessions.existing() is session
    session_app.sessions.remove()


def test_the_engine_is_the_sessions_default_bind(sessions):
    engine = sessions.engine()

    assert engine is sessions.current().get_bind()
    assert list(sessions.engines()) == [engine]


def test_named_flask_sqlalchemy_lite_sessions_are_also_set_aside_and_removed():
    session_app = SessionApp("flask_sqlalchemy_lite")
    db = session_app.app.extensions["sqlalchemy"]
    with session_app.app.app_context():
        other = db.get_session("other")
        other.execute(sa.text("SELECT 1"))
        with session_app.sessions.set_aside():
            assert db.get_session("other") is not other
        assert db.get_session("other") is other

        session_app.sessions.remove()

        assert not other.in_transaction()
        db.engine.dispose()


def test_remove_closes_other_sessions_when_one_fails_to_close():
    session_app = SessionApp("flask_sqlalchemy_lite")
    db = session_app.app.extensions["sqlalchemy"]
    with session_app.app.app_context():
        first, second, third = (db.get_session(name) for name in ("first", "second", "third"))
        for session in (first, second, third):
            session.begin()

        @sa.event.listens_for(second, "after_transaction_end")
        def fail(session, transaction):
            raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            session_app.sessions.remove()

        assert not first.in_transaction()
        assert not third.in_transaction()
        db.engine.dispose()


def test_engine_is_none_for_an_unbound_session_factory(make_sessions):
    assert make_sessions(scoped_session(sessionmaker())).engine() is None


def test_the_engine_is_found_if_the_session_factory_is_bound_to_a_connection(make_sessions):
    engine = sa.create_engine("sqlite://")
    with engine.connect() as connection:
        assert make_sessions(sessionmaker(connection)).engine() is engine
    engine.dispose()


def test_plain_function_works_as_a_session_factory(make_sessions):
    engine = sa.create_engine("sqlite://")
    sessions = make_sessions(scoped_session(lambda: Session(engine)))

    sessions.watch()

    assert list(sessions.engines()) == []
    assert sessions.engine() is engine
    sessions.remove()
    engine.dispose()


@pytest.fixture
def make_sessions():
    return lambda value: sessions_of(Flask(__name__), value)


def test_missing_session_error_explains_how_to_configure_one():
    sessions = sessions_of(Flask(__name__))

    assert isinstance(sessions, NoSessions)
    assert sessions.existing() is None
    assert sessions.engine() is None
    assert list(sessions.engines()) == []
    sessions.watch()
    sessions.remove()
    with sessions.set_aside(), pytest.raises(ConfigurationError, match=r"Jobs\(session=scoped_session"):
        sessions.current()


@pytest.mark.parametrize("value", ["db", async_sessionmaker(), async_scoped_session(async_sessionmaker(), id)])
def test_invalid_session_factory_is_rejected(make_sessions, value):
    with pytest.raises(ConfigurationError, match=f"not a {type(value).__name__}"):
        make_sessions(value)


def test_unknown_sqlalchemy_extension_is_rejected():
    class Other:
        pass

    app = Flask(__name__)
    app.extensions["sqlalchemy"] = Other()

    with pytest.raises(ConfigurationError, match="is a Other, whose sessions"):
        sessions_of(app)


def test_an_incompatible_flask_sqlalchemy_lite_is_rejected_on_first_use():
    class Moved(SQLAlchemyLite):
        @property
        def session(self):
            return Session()

    app = Flask(__name__)
    app.config["SQLALCHEMY_ENGINES"] = {"default": "sqlite://"}
    Moved(app)

    with app.app_context(), pytest.raises(ConfigurationError, match="another release"):
        sessions_of(app).current()


def test_named_session_accepts_a_session_or_a_scoped_session():
    scope = scoped_session(sessionmaker())
    session = Session()

    assert named_session(session) is session
    assert named_session(scope) is scope()


@pytest.mark.parametrize("value", [None, "db", AsyncSession()])
def test_named_session_rejects_other_values(value):
    with pytest.raises(InvalidArgument, match=type(value).__name__):
        named_session(value)
