"""Checks the connections and their stores."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol, runtime_checkable

from ...app_state import BoundConnection
from ...errors import ConfigurationError
from ..findings import Finding
from ..health.availability import check_clock
from .deployment import Deployment, SkippedCheck


@runtime_checkable
class _Database(Protocol):
    """Identifies the database driver without importing it, which would load SQLAlchemy."""

    def pooler_warnings(self) -> list[str]: ...
    def find_missing_grants(self, *, with_history: bool) -> list[str]: ...


def check_connections(deployment: Deployment) -> Iterator[Finding]:
    """Check that each connection's driver can be created, and that its jobs can be signed."""
    for name in deployment.connections:
        try:
            deployment.bind(name)
        except ConfigurationError as error:
            yield Finding("settings", str(error), connection=name)


def check_stores(deployment: Deployment) -> Iterator[Finding]:
    """Check each store's availability, schema and settings."""
    for problems in deployment.store_problems.values():
        yield from problems


def check_clocks(deployment: Deployment) -> Iterator[Finding | SkippedCheck]:
    """Check that each store's clock agrees with this host's."""
    return deployment.check_each_store(lambda bound: check_clock(bound.name, bound.driver))


def check_grants(deployment: Deployment) -> Iterator[Finding | SkippedCheck]:
    """Check the database user's privileges. Missing ones may be the cause of a store's other problems."""
    return deployment.check_each_store(_find_missing_grants, _is_database)


def _is_database(bound: BoundConnection) -> bool:
    return isinstance(bound.driver, _Database)


def _find_missing_grants(bound: BoundConnection) -> Iterator[Finding]:
    assert isinstance(bound.driver, _Database)
    with_history = bool(bound.state.config.store_of(bound.settings).keep_history)
    if missing := bound.driver.find_missing_grants(with_history=with_history):
        problem = f"The database user of connection {bound.name} lacks privileges on {', '.join(missing)}."
        advice = "Grant SELECT, INSERT, UPDATE and DELETE on each table, and USAGE on each sequence."
        yield Finding("store", problem, advice, connection=bound.name)


def check_local_files(deployment: Deployment) -> Iterator[Finding]:
    """Warn if the app has a database, but its jobs fall back to a file."""
    for bound in deployment.configured:
        if (warning := deployment.state.check_local_file(bound.settings)) is not None:
            yield Finding("settings", warning, connection=bound.name)


def check_poolers(deployment: Deployment) -> Iterator[Finding | SkippedCheck]:
    """Warn if the app could exhaust a pooler that the driver needs too."""

    def check(bound: BoundConnection) -> Iterator[Finding]:
        for warning in bound.driver.pooler_warnings() if isinstance(bound.driver, _Database) else ():
            yield Finding("store", warning, connection=bound.name)

    return deployment.check_each_store(check, _is_database)


def check_brokers(deployment: Deployment) -> Iterator[Finding | SkippedCheck]:
    """Warn about a broker's delivery limit or missing queues."""

    def check(bound: BoundConnection) -> Iterator[Finding]:
        from ...drivers.brokers.driver import BrokerDriver  # deferred, so that other workers start faster

        for warning in bound.driver.warnings() if isinstance(bound.driver, BrokerDriver) else ():
            yield Finding("store", warning, connection=bound.name)

    return deployment.check_each_store(check, lambda bound: "store" in bound.settings.options)
