"""Jobs in the app's own database are stored in the app's transaction."""

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import IllegalStateChangeError

from flask_jobs.sessions import session_events, transactions
from flask_jobs.sessions.commit_queue import Reason


@pytest.fixture
def outbox(shop):
    return shop.share()


def test_the_jobs_become_visible_with_the_data(shop, outbox):
    shop.add("paid")
    shop.dispatch("A", "B")
    shop.session.flush()
    assert (shop.orders, shop.jobs) == ([], [])

    shop.session.commit()

    assert (shop.orders, shop.jobs) == (["paid"], ["A", "B"])
    assert outbox.log == [("within", ["A", "B"]), ("committed", ["A", "B"])]


def test_the_jobs_are_written_only_when_the_transaction_commits(shop, outbox):
    shop.add("paid")
    shop.session.flush()
    shop.dispatch("A")

    assert outbox.log == []
    shop.session.rollback()
    assert outbox.log == [("discarded", ["A"])]
    assert shop.jobs == []


def test_jobs_for_another_store_are_pushed_after_commit(shop):
    outbox = shop.share(unshared=["B"])
    shop.add("paid")
    shop.dispatch("A", "B", "C")

    shop.session.commit()

    assert outbox.log == [("within", ["A", "C"]), ("committed", ["A", "C"]), ("after", ["B"])]


@pytest.mark.parametrize("name", ["before_commit", "after_flush", "after_flush_postexec"])
def test_job_dispatched_during_the_commit_is_stored_with_the_data(shop, outbox, name):
    shop.add("paid")
    shop.session.flush()
    shop.add("more")
    sa.event.listen(shop.session, name, lambda session, *_: shop.dispatch("A"), once=True)

    shop.session.commit()

    assert shop.jobs == ["A"]
    assert outbox.calls("after") == []


def test_an_error_while_the_jobs_are_stored_rolls_the_commit_back(shop, outbox):
    shop.add("paid")
    shop.dispatch("A")
    outbox.error_within = ZeroDivisionError()

    with pytest.raises(ZeroDivisionError):
        shop.session.commit()
    shop.session.rollback()

    assert (shop.orders, shop.jobs) == ([], [])
    assert outbox.calls("discarded") == [["A"]]
    assert outbox.reasons == [Reason.ROLLED_BACK]


def test_store_error_leaves_no_writes_on_the_connection(shop, outbox):
    shop.add("lost")
    shop.dispatch("A")
    outbox.error_within = ZeroDivisionError()
    with pytest.raises(ZeroDivisionError):
        shop.session.commit()
    shop.end()
    outbox.error_within = None

    shop.add("paid")
    shop.session.commit()

    assert (shop.orders, shop.jobs) == (["paid"], [])
    assert outbox.calls("discarded") == [["A"]]


def test_session_is_usable_after_a_store_error(shop, outbox):
    shop.add("lost")
    shop.dispatch("A")
    outbox.error_within = ZeroDivisionError()
    with pytest.raises(ZeroDivisionError):
        shop.session.commit()
    shop.session.rollback()
    outbox.error_within = None

    shop.add("paid")
    shop.dispatch("B")
    shop.session.commit()

    assert (shop.orders, shop.jobs) == (["paid"], ["B"])


def test_failed_commit_discards_the_jobs(shop, outbox):
    def fail(connection):
        raise ZeroDivisionError

    shop.add("paid")
    shop.dispatch("A")
    sa.event.listen(shop.engine, "commit", fail)
    with pytest.raises(ZeroDivisionError):
        shop.session.commit()
    sa.event.remove(shop.engine, "commit", fail)
    shop.session.rollback()

    assert outbox.calls("discarded") == [["A"]]
    assert outbox.calls("committed") == []


def test_jobs_are_pushed_after_commit_if_another_engine_was_also_written_to(shop, outbox, old_model):
    shop.add("paid")
    shop.session.add(old_model())
    shop.dispatch("A")

    shop.session.commit()

    assert outbox.log == [("after", ["A"])]


def test_jobs_are_pushed_after_commit_if_only_another_engine_was_written_to(shop, outbox, old_model):
    shop.session.add(old_model())
    shop.dispatch("A")

    shop.session.commit()

    assert outbox.log == [("after", ["A"])]


def test_reading_from_another_engine_keeps_jobs_in_the_transaction(shop, outbox, old_model):
    shop.add("paid")
    shop.session.scalars(sa.select(old_model)).all()
    shop.dispatch("A")

    shop.session.commit()

    assert shop.jobs == ["A"]


def test_read_only_transaction_pushes_jobs_after_commit(shop, outbox, model):
    shop.session.scalars(sa.select(model)).all()
    shop.dispatch("A", after_commit=True)

    shop.session.commit()

    assert outbox.log == [("after", ["A"])]


def test_initial_savepoint_is_invisible_until_the_outer_commit(shop, outbox):
    with shop.session.begin_nested():
        shop.add("paid")
        shop.dispatch("A")
    assert (shop.orders, shop.jobs) == ([], [])

    shop.session.commit()

    assert (shop.orders, shop.jobs) == (["paid"], ["A"])


def test_initial_savepoint_rolls_back_with_the_outer_transaction(shop, outbox):
    with shop.session.begin_nested():
        shop.add("paid")
        shop.dispatch("A")

    shop.session.rollback()

    assert (shop.orders, shop.jobs) == ([], [])


def test_savepoint_works_when_the_app_emits_begin_itself(make_shop):
    shop = make_shop()
    shop.share()
    sa.event.listen(shop.engine, "connect", lambda dbapi, _: setattr(dbapi, "isolation_level", None))
    sa.event.listen(shop.engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    shop.engine.dispose()
    with shop.context():
        assert not shop.dispatch("at once")
        with shop.session.begin_nested():
            shop.add("paid")
            shop.dispatch("A")
        assert (shop.orders, shop.jobs) == ([], [])

        shop.session.commit()

    assert (shop.orders, shop.jobs) == (["paid"], ["A"])


def test_savepoint_on_an_autocommit_connection_is_unaffected(make_shop):
    shop = make_shop()
    shop.share()
    with shop.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        with connection.begin(), connection.begin_nested():
            connection.exec_driver_sql("INSERT INTO orders (state) VALUES ('paid')")

        assert shop.orders == ["paid"]


def test_preparing_an_engine_twice_is_harmless(make_shop):
    shop = make_shop()
    shop.share()
    shop.share()
    session_events.watch_engine(shop.engine)
    with shop.context(), shop.session.begin_nested():
        shop.add("paid")

    assert shop.orders == []


def emulate_two_phase_commit(engine):
    """SQLite has no two-phase commit. A plain transaction is enough to exercise SQLAlchemy's side of it."""
    dialect = engine.dialect
    dialect.do_begin_twophase = lambda connection, xid: None
    dialect.do_prepare_twophase = lambda connection, xid: None
    dialect.do_rollback_twophase = lambda connection, xid, *_, **__: connection.connection.rollback()
    dialect.do_commit_twophase = lambda connection, xid, *_, **__: connection.connection.commit()


@pytest.fixture
def two_phase_session(shop, outbox, model):
    emulate_two_phase_commit(shop.engine)
    session = sa.orm.Session(shop.engine, twophase=True)
    session_events.watch(session)
    yield session
    session.close()


def test_two_phase_transaction_stores_jobs_before_prepare(shop, outbox, model, two_phase_session):
    two_phase_session.add(model(state="paid"))
    transactions.defer(two_phase_session, outbox, ["A"])
    two_phase_session.flush()
    two_phase_session.prepare()
    assert outbox.log == [("within", ["A"])]
    assert shop.jobs == []

    two_phase_session.commit()

    assert outbox.log == [("within", ["A"]), ("committed", ["A"])]
    assert shop.jobs == ["A"]


def test_a_two_phase_transaction_rolls_back_if_the_jobs_cannot_be_stored(shop, outbox, model, two_phase_session):
    two_phase_session.add(model(state="paid"))
    transactions.defer(two_phase_session, outbox, ["A"])
    outbox.error_within = ZeroDivisionError()

    # SQLAlchemy 2.0 raises from its own rollback when prepare fails. Only the outcome matters here.
    with pytest.raises((ZeroDivisionError, IllegalStateChangeError)):
        two_phase_session.commit()
    two_phase_session.close()

    assert (shop.orders, shop.jobs) == ([], [])
    assert outbox.calls("discarded") == [["A"]]
