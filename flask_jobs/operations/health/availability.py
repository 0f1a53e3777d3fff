"""Checks a store's availability, schema and clock, for monitoring and for `operations.checks`."""

from __future__ import annotations

from collections.abc import Iterator

from ... import clock
from ...driver import Driver
from ...errors import ConnectionLost, StoreRefused
from ..findings import Finding
from ..notes.kinds import store_time

CLOCK_TOLERANCE = 5.0
"""The acceptable clock skew between this host and a store, in seconds."""


def check_store(connection: str, driver: Driver) -> list[Finding]:
    """Check a store's availability, schema, settings and clock."""
    try:
        return check_server(connection, driver) or list(check_clock(connection, driver))
    except (ConnectionLost, StoreRefused) as error:
        return [Finding("store", str(error), connection=connection)]


def check_server(connection: str, driver: Driver) -> list[Finding]:
    """Check a store's schema and settings. Raises `ConnectionLost` if it is unavailable."""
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
