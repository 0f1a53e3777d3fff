"""Checks the connections and their stores."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Protocol, runtime_checkable

from ...errors import (
    ConfigurationError,
    JobsError,
)
from ..findings import Finding
from ..health.checks import check_clock
from .deployment import Deployment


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


def check_clocks(deployment: Deployment) -> Iterator[Finding]:
    """Check that each store's clock agrees with this host's."""
    for bound in deployment.healthy:
        yield from check_clock(bound.name, bound.driver)


def check_grants(deployment: Deployment) -> Iterator[Finding]:
    """Check the database user's privileges. Missing ones may be the cause of a store's other problems."""
    for bound in deployment.configured if deployment.uses_stores else ():
        if not isinstance(bound.driver, _Database):
            continue
        with_history = bool(deployment.state.config.store_of(bound.settings).keep_history)
        with suppress(JobsError):  # reported by `check_stores`
            if missing := bound.driver.find_missing_grants(with_history=with_history):
                problem = f"The database user of connection {bound.name} lacks privileges on {', '.join(missing)}."
                advice = "Grant SELECT, INSERT, UPDATE and DELETE on each table, and USAGE on each sequence."
                yield Finding("store", problem, advice, connection=bound.name)


def check_local_files(deployment: Deployment) -> Iterator[Finding]:
    """Warn if the app has a database, but its jobs fall back to a file."""
    for bound in deployment.configured:
        if (warning := deployment.state.check_local_file(bound.settings)) is not None:
            yield Finding("settings", warning, connection=bound.name)


def check_poolers(deployment: Deployment) -> Iterator[Finding]:
    """Warn if the app could exhaust a pooler that the driver needs too."""
    for bound in deployment.healthy:
        for warning in bound.driver.pooler_warnings() if isinstance(bound.driver, _Database) else ():
            yield Finding("store", warning, connection=bound.name)


def check_brokers(deployment: Deployment) -> Iterator[Finding]:
    """Warn about a broker's delivery limit or missing queues."""
    for bound in (each for each in deployment.healthy if "store" in each.settings.options):
        from ...drivers.brokers.driver import BrokerDriver  # deferred, so that other workers start faster

        for warning in bound.driver.warnings() if isinstance(bound.driver, BrokerDriver) else ():
            yield Finding("store", warning, connection=bound.name)
