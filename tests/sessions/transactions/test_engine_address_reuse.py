"""A new engine may have the memory address of an earlier one."""

from __future__ import annotations

import gc

import sqlalchemy as sa
from sqlalchemy.pool import StaticPool

from flask_jobs.sessions import session_events


def test_savepoint_begins_a_transaction_on_an_engine_with_a_reused_address() -> None:
    kept, addresses, missed = [], set(), []
    for _ in range(300):
        engine = sa.create_engine("sqlite://", poolclass=StaticPool)
        is_reused = id(engine) in addresses
        addresses.add(id(engine))
        kept.append(engine.dialect)  # as the compiled statement cache does
        session_events.begin_before_savepoint(engine)
        if is_reused and not has_begun_after_a_savepoint(engine):
            missed.append(id(engine))
        engine.dispose()
        del engine
        gc.collect(0)

    assert len(addresses) < 300
    assert missed == []


def has_begun_after_a_savepoint(engine: sa.Engine) -> bool:
    with engine.connect() as connection, connection.begin():
        with connection.begin_nested():
            pass
        return bool(connection.connection.driver_connection.in_transaction)  # type: ignore[union-attr]
