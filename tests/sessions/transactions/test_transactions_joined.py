"""Sessions joined to an external transaction. The session's outermost commit pushes the jobs."""

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session, sessionmaker

from flask_jobs.sessions import session_events, transactions
from flask_jobs.sessions.commit_queue import Reason

MODES = ("create_savepoint", "rollback_only", "conditional_savepoint")


@pytest.fixture
def shop(make_shop):
    return make_shop()


@pytest.fixture
def connection(shop):
    """A connection in a transaction that is rolled back on teardown, a common test suite pattern."""
    session_events.begin_before_savepoint(shop.engine)
    with shop.engine.connect() as connection:
        connection.begin()
        yield connection


@pytest.fixture
def make_session(connection):
    sessions = []

    def make(mode):
        factory = sessionmaker(connection, join_transaction_mode=mode)
        session_events.watch(factory)
        sessions.append(factory())
        return sessions[-1]

    yield make
    for session in sessions:
        session.close()


@pytest.mark.parametrize("mode", MODES)
def test_session_commit_pushes_the_jobs(make_session, make_outbox, model, mode):
    session, outbox = make_session(mode), make_outbox()
    session.add(model(state="paid"))
    assert transactions.must_wait(session, outbox, call=None, default=True)
    transactions.defer(session, outbox, ["A"])
    with session.begin_nested():
        transactions.defer(session, outbox, ["B"])
    assert outbox.log == []

    session.commit()

    assert outbox.log == [("after", ["A", "B"])]


@pytest.mark.parametrize("mode", MODES)
def test_session_rollback_discards_the_jobs(make_session, make_outbox, model, mode):
    session, outbox = make_session(mode), make_outbox()
    session.add(model(state="paid"))
    transactions.defer(session, outbox, ["A"])

    session.rollback()

    assert outbox.log == [("discarded", ["A"])]


@pytest.mark.parametrize("mode", MODES)
def test_jobs_in_the_same_database_roll_back_with_the_outer_transaction(
    shop, connection, make_session, make_outbox, model, mode
):
    session, outbox = make_session(mode), make_outbox(shop.engine)
    session.add(model(state="paid"))
    transactions.defer(session, outbox, ["A"])

    session.commit()
    assert outbox.log == [("within", ["A"]), ("committed", ["A"])]
    assert connection.exec_driver_sql("SELECT job FROM outbox").scalars().all() == ["A"]
    connection.rollback()

    assert (shop.orders, shop.jobs) == ([], [])


def test_session_controlling_the_outer_transaction_commits_data_and_jobs(
    shop, connection, make_session, make_outbox, model
):
    session, outbox = make_session("control_fully"), make_outbox(shop.engine)
    session.add(model(state="paid"))
    transactions.defer(session, outbox, ["A"])

    session.commit()

    assert outbox.log == [("within", ["A"]), ("committed", ["A"])]
    assert (shop.orders, shop.jobs) == (["paid"], ["A"])


def test_committing_the_outer_transaction_does_not_push_the_jobs(shop, connection, make_session, make_outbox, model):
    session, outbox = make_session("rollback_only"), make_outbox(shop.engine)
    session.add(model(state="paid"))
    session.flush()
    transactions.defer(session, outbox, ["A"])

    connection.commit()
    assert outbox.log == []
    session.close()

    assert outbox.log == [("discarded", ["A"])]
    assert shop.jobs == []


def test_session_on_a_connection_without_a_transaction_commits_data_and_jobs(shop, make_outbox, model):
    outbox = make_outbox(shop.engine)
    with shop.engine.connect() as connection, Session(connection) as session:
        session_events.watch(session)
        session.add(model(state="paid"))
        transactions.defer(session, outbox, ["A"])
        session.commit()

    assert (shop.orders, shop.jobs) == (["paid"], ["A"])


def test_store_error_leaves_no_writes_for_the_connections_next_transaction(shop, make_outbox, model):
    outbox = make_outbox(shop.engine)
    outbox.error_within = ZeroDivisionError()
    with shop.engine.connect() as connection, Session(connection) as session:
        session_events.watch(session)
        session.add(model(state="lost"))
        transactions.defer(session, outbox, ["A"])
        with pytest.raises(ZeroDivisionError):
            session.commit()
        session.rollback()
        connection.rollback()
        session.add(model(state="paid"))
        session.commit()

    assert (shop.orders, shop.jobs) == (["paid"], [])


def test_store_error_in_the_outer_transaction_raises_and_discards_the_jobs(
    shop, connection, make_session, make_outbox, model
):
    session, outbox = make_session("create_savepoint"), make_outbox(shop.engine)
    outbox.error_within = ZeroDivisionError()
    session.add(model(state="paid"))
    transactions.defer(session, outbox, ["A"])

    with pytest.raises(ZeroDivisionError):
        session.commit()

    session.add(model(state="next"))
    session.commit()

    assert outbox.calls("discarded") == [["A"]]
    assert outbox.reasons == [Reason.REFUSED]


def test_jobs_do_not_join_the_outer_transaction_after_a_write_to_another_engine(
    shop, connection, make_outbox, model, old_model
):
    outbox = make_outbox(shop.engine)
    factory = sessionmaker(connection, binds={old_model: shop.archive}, join_transaction_mode="rollback_only")
    session_events.watch(factory)
    with factory() as session:
        session.add_all([model(state="paid"), old_model()])
        transactions.defer(session, outbox, ["A"])
        session.commit()

    assert outbox.log == [("after", ["A"])]


def test_jobs_of_a_read_only_session_still_join_the_outer_transaction(shop, make_session, make_outbox, model):
    session, outbox = make_session("rollback_only"), make_outbox(shop.engine)
    session.scalars(sa.select(model)).all()
    transactions.defer(session, outbox, ["A"])

    session.commit()

    assert outbox.log == [("within", ["A"]), ("committed", ["A"])]


def test_read_only_session_without_an_outer_transaction_pushes_after_commit(shop, make_outbox, model):
    outbox = make_outbox(shop.engine)
    with shop.engine.connect() as connection, Session(connection) as session:
        session_events.watch(session)
        session.scalars(sa.select(model)).all()
        transactions.defer(session, outbox, ["A"])
        session.commit()

    assert outbox.log == [("after", ["A"])]


def test_write_is_tracked_for_every_session_joined_to_the_connection(make_session, make_outbox, model):
    first, second = make_session("rollback_only"), make_session("rollback_only")
    first.scalars(sa.select(model)).all()
    second.scalars(sa.select(model)).all()

    first.execute(sa.insert(model).values(state="paid"))

    assert transactions.has_written(first)
    assert transactions.has_written(second)


def test_reused_connection_does_not_carry_over_earlier_writes(make_session, connection, model):
    first, second = make_session("rollback_only"), make_session("rollback_only")
    first.add(model(state="paid"))
    first.commit()
    second.scalars(sa.select(model)).all()

    connection.execute(sa.select(model.id)).all()

    assert not transactions.has_written(second)
    assert not transactions.has_written(first)
