"""Checks a store's availability, schema and clock, for monitoring and for `operations.checks`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol, runtime_checkable

from ... import clock
from ...driver import Driver
from ...errors import ConnectionLost, StoreRefused
from ..findings import Finding
from ..notes.kinds import store_time

CLOCK_TOLERANCE = 5.0
"""The acceptable clock skew between this host and a store, in seconds."""


@runtime_checkable
class _Database(Protocol):
    """Identifies the database driver without importing it, which would load SQLAlchemy."""

    def is_in_read_only_mode(self) -> bool: ...


def check_store(connection: str, driver: Driver) -> list[Finding]:
    """Check a store's availability, schema, settings and clock."""
    try:
        return check_server(connection, driver) or list(check_clock(connection, driver))
    except (ConnectionLost, StoreRefused) as error:
        return [Finding("store", str(error), connection=connection)]


def check_server(connection: str, driver: Driver) -> list[Finding]:
    """Check a store's schema, settings and read-only mode. Raises `ConnectionLost` if it is unavailable."""
    return find_problems(connection, driver) or list(_check_read_only_mode(connection, driver))


def _check_read_only_mode(connection: str, driver: Driver) -> Iterator[Finding]:
    if isinstance(driver, _Database) and driver.is_in_read_only_mode():
        problem = (
            f"The server of connection {connection} is read-only, but its user is privileged and can still write. If "
            "the server is a replica or a demoted primary, jobs that are stored there can be lost."
        )
        advice = "Point the URL at the primary, and connect as a user without SUPER or an equivalent privilege."
        yield Finding("store", problem, advice, connection=connection, may_be_intended=True)


def find_problems(connection: str, driver: Driver) -> list[Finding]:
    """Return what keeps a store from working. Raises `ConnectionLost` if it is unavailable."""
    try:
        return [Finding("store", problem, connection=connection) for problem in driver.problems()]
    except StoreRefused as error:
        return [Finding("store", str(error), connection=connection)]


def check_clock(connection: str, driver: Driver) -> Iterator[Finding]:
    """Check that the store's clock agrees with this host's."""
    yield from compare_clocks(connection, store=store_time(driver), host=clock.now())


def compare_clocks(connection: str, *, store: float, host: float) -> Iterator[Finding]:
    """Yield an alert if the clock skew is too large."""
    if abs(difference := host - store) > CLOCK_TOLERANCE:
        problem = (
            f"The clock of this host is {abs(difference):.0f} s {'ahead of' if difference > 0 else 'behind'} that of "
            f"the store of connection {connection}, so jobs scheduled for a specific time start early or late."
        )
        yield Finding("clock", problem, "Synchronize both clocks with NTP.", connection=connection)
