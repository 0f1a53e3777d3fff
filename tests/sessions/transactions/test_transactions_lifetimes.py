"""Watching sessions leaks no objects, and a transaction that began before it was watched defers dispatches."""

import gc
import subprocess
import sys
import threading
import weakref

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from flask_sqlalchemy_lite import SQLAlchemy as SQLAlchemyLite
from sqlalchemy.orm import Session, sessionmaker

from flask_jobs.sessions import session_events, transactions
from flask_jobs.sessions.commit_queue import QUEUE, Reason
from flask_jobs.sessions.discovery import sessions_of, watch_from_first_context


class AppHandler:
    """A commit handler that references its app, like the real one."""

    def __init__(self, app):
        self.app = app

    def shares(self, item, engine):
        return False

    def store_after_commit(self, items):
        pass

    def report_discarded(self, items, reason):
        pass

    def handle_missing_commit(self, uncommitted):
        pass


def use_once(app):
    """Defer a job in a committed, a rolled back and an unfinished transaction."""
    sessions = sessions_of(app)
    with app.app_context():
        sessions.watch()
        for ending in ("commit", "rollback", "flush"):
            sessions.current().execute(sa.text("CREATE TABLE IF NOT EXISTS x (id INTEGER)"))
            transactions.defer(sessions.current(), AppHandler(app), ["A"])
            getattr(sessions.current(), ending)()
        engines = sessions.engines()
    for engine in engines:
        engine.dispose()


def flask_sqlalchemy_app(db):
    app = Flask("one of many")
    app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
    db.init_app(app)
    return app


def lite_app(db):
    app = Flask("one of many")
    app.config["SQLALCHEMY_ENGINES"] = {"default": "sqlite://"}
    db.init_app(app)
    return app


@pytest.mark.parametrize(
    ("db", "make_app"), [(SQLAlchemy(), flask_sqlalchemy_app), (SQLAlchemyLite(), lite_app)], ids=["full", "lite"]
)
@pytest.mark.ci
def test_200_apps_sharing_one_extension_are_garbage_collected(db, make_app):
    apps, engines = [], []
    for _ in range(200):
        app = make_app(db)
        apps.append(weakref.ref(app))
        with app.app_context():
            engines.append(weakref.ref(db.engine))
        use_once(app)
        del app

    gc.collect()

    assert [ref() for ref in apps if ref() is not None] == []
    assert [ref() for ref in engines if ref() is not None] == []


def test_every_app_sharing_one_extension_is_watched(tmp_path):
    db = SQLAlchemyLite()
    for number in range(8):
        app = Flask("one of many")
        app.config["SQLALCHEMY_ENGINES"] = {"default": f"sqlite:///{tmp_path / str(number)}.db"}
        db.init_app(app)
        with app.app_context():
            sessions_of(app).watch()
            db.session.execute(sa.text("SELECT 1"))
            assert not transactions.has_written(db.session)
            db.session.execute(sa.text("CREATE TABLE x (id INTEGER)"))
            assert transactions.has_written(db.session)
            db.session.rollback()
            db.engine.dispose()
        del app
        gc.collect()


def test_sessions_and_connections_are_garbage_collected(make_shop, make_outbox, model):
    shop = make_shop("sessionmaker")
    refs = []
    for number in range(50):
        session = shop.factory()
        session.add(model(state=str(number)))
        transactions.defer(session, make_outbox(), ["A"])
        refs += [weakref.ref(session), weakref.ref(session.connection())]
        session.commit()
        session.close()
        del session

    gc.collect()

    assert [ref() for ref in refs if ref() is not None] == []


def test_long_lived_connection_does_not_retain_joined_sessions(make_shop, model):
    shop = make_shop("sessionmaker")
    factory = sessionmaker(join_transaction_mode="rollback_only")
    session_events.watch(factory)
    queues = weakref.WeakSet()
    with shop.engine.connect() as connection, connection.begin():
        for _ in range(20):
            with factory(bind=connection) as session:
                session.scalars(sa.select(model)).all()
                queues.add(session.info[QUEUE])
                session.commit()
        del session
        gc.collect()

        assert len(queues) <= 1


def test_garbage_collected_session_reports_its_jobs_as_discarded(make_shop, make_outbox, model):
    shop, outbox = make_shop("sessionmaker"), make_outbox()
    session = Session(shop.engine)
    session.add(model(state="paid"))
    transactions.defer(session, outbox, ["A"])

    del session
    gc.collect()

    assert outbox.log == [("discarded", ["A"])]
    assert outbox.reasons == [Reason.DROPPED]


def test_dispatch_is_deferred_if_the_transaction_began_before_the_session_was_watched(make_shop, make_outbox, model):
    shop, outbox = make_shop("sessionmaker"), make_outbox()
    with Session(shop.engine) as session:
        session.add(model(state="paid"))
        session.flush()
        savepoint = session.begin_nested()

        assert transactions.must_wait(session, outbox, call=None, default=True)
        transactions.defer(session, outbox, ["lost"])
        savepoint.rollback()
        assert transactions.must_wait(session, outbox, call=None, default=True)
        transactions.defer(session, outbox, ["A"])
        session.commit()

    assert outbox.log == [("discarded", ["lost"]), ("after", ["A"])]


def test_savepoint_is_tracked_if_the_transaction_began_before_the_session_was_watched(make_shop, make_outbox, model):
    shop, outbox = make_shop("sessionmaker"), make_outbox()
    with Session(shop.engine) as session:
        session.add(model(state="paid"))
        session.flush()
        session_events.watch(session)
        with session.begin_nested():
            transactions.defer(session, outbox, ["A"])
        session.commit()

    assert outbox.log == [("after", ["A"])]


def test_jobs_are_pushed_after_commit_if_the_session_was_watched_mid_transaction(
    make_shop, make_outbox, model, old_model
):
    shop = make_shop("sessionmaker")
    outbox = make_outbox(shop.archive)
    with Session(shop.engine, binds={old_model: shop.archive}) as session:
        session.add(model(state="paid"))
        session.flush()
        transactions.defer(session, outbox, ["A"])
        session.add(old_model())
        session.commit()

    assert outbox.log == [("after", ["A"])]


def test_jobs_are_pushed_after_commit_if_a_joined_session_was_watched_mid_transaction(
    make_shop, make_outbox, model, old_model
):
    shop = make_shop("sessionmaker")
    outbox = make_outbox(shop.archive)
    with shop.archive.connect() as connection, connection.begin() as outer:
        with Session(shop.engine, binds={old_model: connection}, join_transaction_mode="rollback_only") as session:
            session.add(model(state="paid"))
            session.flush()
            transactions.defer(session, outbox, ["A"])
            session.add(old_model())
            session.commit()
        outer.rollback()

    assert outbox.log == [("after", ["A"])]


def test_whole_transaction_is_tracked_if_a_job_is_deferred_before_it_begins(make_shop, make_outbox, model):
    shop = make_shop("sessionmaker")
    outbox = make_outbox(shop.engine)
    with Session(shop.engine) as session:
        transactions.defer(session, outbox, ["A"])
        session.add(model(state="paid"))
        session.commit()

    assert outbox.log == [("within", ["A"]), ("committed", ["A"])]


def test_session_watched_mid_transaction_is_fully_tracked_in_its_next_transaction(make_shop, make_outbox, model):
    shop, outbox = make_shop("sessionmaker"), make_outbox()
    with Session(shop.engine) as session:
        session.scalars(sa.select(model)).all()
        assert transactions.must_wait(session, outbox, call=None, default=True)
        session.commit()

        session.scalars(sa.select(model)).all()
        assert not transactions.must_wait(session, outbox, call=None, default=True)


def test_using_one_session_watches_its_whole_factory(make_shop, make_outbox, model):
    shop, outbox = make_shop("sessionmaker"), make_outbox()
    factory = sessionmaker(shop.engine)
    with factory() as session:
        transactions.must_wait(session, outbox, call=True, default=True)
        session.scalars(sa.select(model)).all()
        transactions.must_wait(session, outbox, call=True, default=True)

    with factory() as session:
        session.scalars(sa.select(model)).all()
        assert not transactions.must_wait(session, outbox, call=None, default=True)


def test_sessions_are_watched_from_the_first_app_context(tmp_path, model, make_outbox):
    db, app = SQLAlchemy(), Flask("late")
    receiver = watch_from_first_context(app, lambda: sessions_of(app))
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{tmp_path / 'late.db'}"
    db.init_app(app)

    with app.app_context():
        db.session.execute(sa.text("SELECT 1"))
        assert not transactions.must_wait(db.session(), make_outbox(), call=None, default=True)
        db.engine.dispose()
    assert receiver is not None


def test_unwatched_session_is_not_modified(make_shop, model):
    shop = make_shop("sessionmaker")
    with Session(shop.engine) as session, session.begin():
        session.add(model(state="paid"))
        with session.begin_nested():
            session.add(model(state="more"))

    assert session.info == {}
    assert shop.orders == ["paid", "more"]


def test_jobs_are_pushed_in_the_next_transaction_if_a_transaction_end_listener_raises(make_shop, make_outbox, model):
    shop, outbox = make_shop("sessionmaker"), make_outbox()
    factory = sessionmaker(shop.engine)
    session_events.watch(factory)

    @sa.event.listens_for(factory, "after_transaction_end", insert=True, once=True)
    def fail(session, transaction):
        raise ZeroDivisionError

    with factory() as session:
        transactions.defer(session, outbox, ["A"])
        with pytest.raises(ZeroDivisionError):
            session.commit()
        session.scalars(sa.select(model)).all()
        transactions.defer(session, outbox, ["B"])
        session.rollback()

    assert outbox.log == [("after", ["A"]), ("discarded", ["B"])]


EARLIER_LISTENERS_SCRIPT = """
import sqlalchemy as sa
from sqlalchemy.orm import Session, sessionmaker

factory = sessionmaker(sa.create_engine("sqlite://"))
for name in ("after_commit", "after_rollback", "after_transaction_end"):
    @sa.event.listens_for(factory, name)
    def fail(*arguments):
        raise ZeroDivisionError

from flask_jobs.sessions import session_events, transactions

class Printer:
    def store_after_commit(self, items): print("after", *items)
    def report_discarded(self, items, reason): print("discarded", *items)
    def handle_missing_commit(self, uncommitted): print("discarded", *(job.item for job in uncommitted.jobs))

session_events.watch(factory)
for ending in ("commit", "rollback", "close"):
    session = factory()
    transactions.defer(session, Printer(), [ending], call=True)
    try:
        getattr(session, ending)()
    except ZeroDivisionError:
        pass
    try:
        session.close()
    except ZeroDivisionError:
        pass
"""


@pytest.mark.ci
def test_failing_listeners_registered_earlier_do_not_affect_jobs():
    ran = subprocess.run(
        [sys.executable, "-c", EARLIER_LISTENERS_SCRIPT], capture_output=True, text=True, check=True, timeout=60
    )

    assert ran.stdout.split("\n")[:3] == ["after commit", "discarded rollback", "discarded close"]


def test_threads_can_start_watching_concurrently(make_shop, make_outbox, model):
    shop = make_shop("sessionmaker")
    factory = sessionmaker(shop.engine)
    outboxes = [make_outbox() for _ in range(8)]
    ready = threading.Barrier(8, timeout=20)

    def work(outbox):
        ready.wait()
        session_events.watch(factory)
        with factory() as session:
            session.scalars(sa.select(model)).all()
            transactions.defer(session, outbox, ["A"])
            session.commit()

    threads = [threading.Thread(target=work, args=(outbox,)) for outbox in outboxes]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)

    assert [outbox.log for outbox in outboxes] == [[("after", ["A"])]] * 8
