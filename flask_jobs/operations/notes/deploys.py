"""Tracks deploys by recording when workers first start with each application version (`JOBS_VERSION`)."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ..._internal.ids import new_id
from ...driver import Driver
from ...driver.envelope import At
from ...driver.stored import FailureCause
from .heartbeats import SupervisorReport
from .kinds import DEPLOYS, NoteAccess, store_time
from .stats import HOUR, Stats

READ_DEPLOYS = 20
"""The number of deploys that a dashboard page reads."""


@dataclass(frozen=True, slots=True)
class Deploy:
    """A version, and the store's time when workers first started with it."""

    version: str
    at: float


class DeployLog:
    """Records each new version. Only the leader uses this class."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._latest: str | None = None

    def record(self, supervisors: Sequence[SupervisorReport]) -> None:
        """Record the version of the newest supervisor if it differs from the last deploy."""
        known = [report for report in supervisors if report.version is not None and not report.is_silent]
        newest = min(known, key=lambda report: report.started_ago, default=None)
        if newest is None or newest.version is None or newest.version == self._latest:
            return
        if [deploy.version for deploy in read_deploys(self._driver, limit=1)] != [newest.version]:
            at = At(store_time(self._driver) - newest.started_ago)
            NoteAccess(self._driver).write_if_possible(DEPLOYS, {new_id(): json.dumps(newest.version)}, at)
        self._latest = newest.version


def read_deploys(source: Driver | NoteAccess, *, limit: int = READ_DEPLOYS) -> list[Deploy]:
    """Return recent deploys, newest first. Empty unless the app sets `JOBS_VERSION`."""
    return [Deploy(str(json.loads(note.text)), note.at) for note in NoteAccess.of(source).newest(DEPLOYS, limit=limit)]


def version_since(cause: FailureCause, deploys: Sequence[Deploy], hours: Mapping[float, Stats]) -> str | None:
    """Return the version that introduced a failure cause, or None if the cause is older or the version is unknown.

    Only deploys in the period covered by the hourly statistics in `hours` are considered.
    """
    before = [deploy for deploy in deploys if min(hours, default=cause.first_at) <= deploy.at <= cause.first_at]
    latest = max(before, key=lambda deploy: deploy.at, default=None)
    if latest is None:
        return None
    was_known = any(cause.key in stats.causes for begins, stats in hours.items() if begins + HOUR <= latest.at)
    return None if was_known else latest.version
