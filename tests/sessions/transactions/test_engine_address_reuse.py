"""A new engine may have the memory address of an earlier one."""

from __future__ import annotations

import sqlalchemy as sa
from sqlalchemy.pool import StaticPool

from flask_jobs.sessions import session_events


def test_savepoint_begins_a_transaction_on_an_engine_with_a_reused_address() -> None:
    engine, new = (sa.create_engine("sqlite://", poolclass=StaticPool) for _ in range(2))
    old_dialect = engine.dialect  # outlives its engine, as it does in the compiled statement cache
    session_events.begin_before_savepoint(engine)
    engine.__dict__ = vars(new)  # the allocator reuses an address only by chance

    session_events.begin_before_savepoint(engine)

    assert engine.dialect is not old_dialect
    assert has_begun_after_a_savepoint(engine)
    engine.dispose()


def has_begun_after_a_savepoint(engine: sa.Engine) -> bool:
    with engine.connect() as connection, connection.begin():
        with connection.begin_nested():
            pass
        return bool(connection.connection.driver_connection.in_transaction)  # type: ignore[union-attr]
