"""SQLAlchemy fires its events in the order that the state model in `flask_jobs/sessions/__init__.py` describes."""

from contextlib import suppress
from functools import partial

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from flask_jobs.sessions.internals import intercept_session_method
from tests.support.apps import Base, Order

EVENTS = ["before_commit", "before_flush", "after_commit", "after_rollback"]


def fail_in_savepoint(session):
    with suppress(sa.exc.IntegrityError), session.begin_nested():
        session.execute(sa.insert(Order).values(id=1))


def close_in_savepoint(session):
    session.begin_nested()
    session.close()


def fail_to_flush(session):
    session.add(Order(id=1))
    with suppress(sa.exc.IntegrityError):
        session.flush()


ENDINGS = {
    "commit": (
        lambda session: (session.add(Order()), session.commit()),
        "before_commit, before_flush, COMMIT, after_commit, end",
    ),
    "rollback": (Session.rollback, "after_rollback, end"),
    "close": (Session.close, "expunge_all, end"),
    "released savepoint": (
        lambda session: session.begin_nested().commit(),
        "savepoint, before_commit, after_commit, end of savepoint",
    ),
    "failed savepoint": (fail_in_savepoint, "savepoint, after_rollback, end of savepoint"),
    "close in a savepoint": (close_in_savepoint, "savepoint, expunge_all, end of savepoint, end"),
    "failed flush": (fail_to_flush, "before_flush, after_rollback"),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_events_fire_in_the_documented_order(ending):
    (end, expected), seen = ENDINGS[ending], []
    engine = sa.create_engine("sqlite://")
    Base.metadata.create_all(engine)

    def note(name, *_):
        seen.append(name)

    def on_create(session, transaction):
        if transaction.nested:
            seen.append("savepoint")

    def on_end(session, transaction):
        if transaction.nested or transaction.parent is None:
            seen.append("end of savepoint" if transaction.nested else "end")

    with Session(engine) as session:
        session.execute(sa.insert(Order).values(id=1))
        for name in EVENTS:
            sa.event.listen(session, name, partial(note, name))
        sa.event.listen(session, "after_transaction_create", on_create)
        sa.event.listen(session, "after_transaction_end", on_end)
        sa.event.listen(session.connection(), "commit", partial(note, "COMMIT"))
        intercept_session_method(session, "expunge_all", partial(note, "expunge_all"))
        end(session)

        assert ", ".join(seen) == expected
    engine.dispose()
