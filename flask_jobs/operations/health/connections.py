"""Reads the health of one connection among several, where an unavailable store must not hide the others."""

from __future__ import annotations

from collections.abc import Sequence

from ...app_state import AppState, BoundConnection
from ...driver import Inspectable
from ...errors import JobsError
from ..advice import qualify_findings
from ..findings import Finding
from .availability import check_server
from .status import read_findings


def check_connection(state: AppState, name: str) -> Sequence[Finding]:
    """Return a connection's findings, using queries with a short timeout. An error is itself a finding."""
    try:
        driver = state.connections.reader(name)
        if not isinstance(driver, Inspectable):
            return []
        bound = BoundConnection(state, state.connections.settings(name), driver)
        return read_findings(bound, check_server(name, driver)).findings
    except JobsError as error:
        return describe_unreadable(state, name, error)


def describe_unreadable(state: AppState, name: str, error: JobsError) -> list[Finding]:
    """Return the findings of a connection whose health is unknown because of this error."""
    finding = Finding("store", str(error), connection=name, title=f"Connection {name} cannot be read")
    return qualify_findings(state, [finding])
