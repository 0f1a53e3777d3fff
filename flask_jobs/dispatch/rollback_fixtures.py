"""Supports tests whose fixture wraps the app's sessions in a transaction, and rolls it back afterwards."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import sqlalchemy as sa
from sqlalchemy.orm import Session

from ..driver import Driver, Inspectable, Transactional
from ..errors import JobsError
from ..pushes import Package, pushes_in
from . import transactions
from .commit_queue import is_in_transaction


class RollbackFixture:
    """Those of the `bound` connections that hold a test's transaction; none outside such a fixture."""

    def __init__(self, session: Session | None, bound: Sequence[sa.Connection]) -> None:
        self._session = session
        self._connections = [each for each in bound if is_in_transaction(each) and not _has_begun(session, each)]

    def find_connection(self, driver: Driver) -> sa.Connection | None:
        """Return the connection to the database in which the driver stores jobs."""
        if not isinstance(driver, Transactional):
            return None
        return next((each for each in self._connections if driver.shares(each.engine)), None)

    def release_savepoint(self) -> None:
        """End the session's transaction if it has only read. Closing the session would undo later writes with it."""
        if self._connections and self._session is not None and transactions.has_only_read(self._session):
            transactions.end_snapshot(self._session)
            self._session._autobegin_t()  # so that the app's next commit() or rollback() still expires its rows

    def prepare_push(self, driver: Driver, packages: Sequence[Package]) -> sa.Connection | None:
        """Keep these jobs from outliving the test. Return a connection if they must be stored through it.

        Where possible the driver commits them itself, so that the app can read, cancel and run them.
        """
        if (connection := self.find_connection(driver)) is None:
            return None
        if getattr(connection.connection.driver_connection, "in_transaction", False):  # SQLite has a single writer
            self.release_savepoint()
            return connection
        ids = [push.envelope.id for package in packages for push in pushes_in(package)]

        def cancel(connection: sa.Connection) -> None:
            assert isinstance(driver, Inspectable)
            with suppress(JobsError, sa.exc.SQLAlchemyError, connection.dialect.loaded_dbapi.Error):
                connection.connection.rollback()  # the event precedes it, and the transaction may hold locks
                for job_id in ids:
                    driver.cancel(job_id)

        sa.event.listen(connection, "rollback", cancel, once=True)
        return None


def _has_begun(session: Session | None, connection: sa.Connection) -> bool:
    """Whether the connection's transaction is the session's own."""
    transaction = None if session is None else session.get_transaction()
    if transaction is None or connection not in transaction._connections:
        return False
    _, joined, will_commit, _ = transaction._connections[connection]
    return will_commit and joined is connection.get_transaction()
