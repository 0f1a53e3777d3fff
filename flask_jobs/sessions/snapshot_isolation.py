"""Keeps the library's statements from aborting the app's transaction on MariaDB.

With `innodb_snapshot_isolation`, the default since MariaDB 11.6, locking a row that has changed since the transaction's
snapshot rolls the transaction back. InnoDB reads the setting for each statement, and the snapshot is not affected.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import sqlalchemy as sa

_SNAPSHOT_ISOLATION = "innodb_snapshot_isolation"


@contextmanager
def without_snapshot_isolation(connection: sa.Connection) -> Iterator[None]:
    """Within the block, let the transaction lock rows that have changed since its snapshot."""
    is_mariadb = getattr(connection.dialect, "is_mariadb", False)
    # Releases before 10.6.18 do not have the variable.
    found = connection.exec_driver_sql(f"SHOW VARIABLES LIKE '{_SNAPSHOT_ISOLATION}'").all() if is_mariadb else ()
    if not any(value == "ON" for _, value in found):
        yield
        return
    try:
        connection.exec_driver_sql(f"SET SESSION {_SNAPSHOT_ISOLATION} = OFF")
        yield
    finally:
        if not connection.invalidated:
            connection.exec_driver_sql(f"SET SESSION {_SNAPSHOT_ISOLATION} = ON")
