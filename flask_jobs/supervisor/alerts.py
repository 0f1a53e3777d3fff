"""Turns the leader's findings into alerts that open once and resolve once."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from .. import clock
from ..driver import KeepsNotes
from ..driver.notes import LONGEST_NOTE
from ..events import ConnectionEvents
from ..operations.findings import UNSUCCESSFUL, Finding
from ..operations.notes.kinds import OPEN_FINDINGS

CLOSE_AFTER = 120.0
"""Seconds for which a finding must be absent before its alert is resolved."""

_KEY = "open"

# Slow checks back off by this multiple of their duration.
_BACKOFF_FACTOR = 10.0

_MAX_FINDINGS = 100

# Leaves room to add a timestamp to each alert.
_MAX_NOTE = LONGEST_NOTE - 20 * _MAX_FINDINGS


class FindingWatch:
    """Sends a signal when an alert fires or resolves. Alerts are stored so that a new leader does not resend them.

    While `is_catching_up` after an outage of the store, new findings wait, because most of them end by themselves.
    """

    def __init__(
        self,
        driver: KeepsNotes,
        events: ConnectionEvents,
        read: Callable[[], Sequence[Finding]],
        *,
        is_catching_up: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_catching_up = is_catching_up
        self._driver = driver
        self._events = events
        self._read = read
        self._due = clock.monotonic()

    def __call__(self) -> None:
        if (began := clock.monotonic()) < self._due:
            return
        found = {_name(finding): finding for finding in self._read()}
        self._due = began + _BACKOFF_FACTOR * (clock.monotonic() - began)
        before = self._load_open(found)
        alerts = _keep_unresolved(before, found, now=clock.now())
        if found.keys() - alerts.keys() and self._is_catching_up():
            # Missed runs stay a finding long after the outage that caused them, so waiting would only delay the alert.
            missed = {name: finding for name, finding in found.items() if finding.kind == "missed-runs"}
            opened = _add_alerts(alerts, missed, follows_outage=True)
        else:
            opened = _add_alerts(alerts, found)
        if alerts == before:
            return
        self._driver.write_notes([OPEN_FINDINGS.note(_KEY, json.dumps(alerts))])
        for name in opened:
            finding = found[name]
            is_follow_up = alerts[name].is_follow_up
            self._events.finding_opened(
                finding.kind, finding.subject, finding.problem, finding.advice, key=name, is_follow_up=is_follow_up
            )
        for name, alert in before.items():
            if name not in alerts:
                self._events.finding_closed(
                    alert.kind, alert.subject, alert.problem, key=name, is_follow_up=alert.is_follow_up
                )

    def _load_open(self, found: Mapping[str, Finding]) -> Mapping[str, _OpenAlert]:
        note = self._driver.find_note(OPEN_FINDINGS.name, _KEY)
        try:
            rows = {} if note is None else json.loads(note.text)
            return dict(_read_alert(name, row, found) for name, row in rows.items())
        except (ValueError, TypeError, KeyError, AttributeError):  # written by another release
            return {}


class _OpenAlert(NamedTuple):
    """A finding that has been signalled. `missing_since` is set while the checks no longer find it.

    `is_follow_up` means that its job or its error already had an alert.
    """

    kind: str
    subject: str | None
    problem: str
    job_name: str | None = None
    missing_since: float | None = None
    is_follow_up: bool = False
    error_key: str = ""

    def continues_as(self, finding: Finding) -> bool:
        """Whether the two are symptoms of the same job's problem."""
        return self.job_name == finding.job_name is not None

    def is_related_to(self, finding: Finding) -> bool:
        """Whether the two have the same job, or the same error."""
        return self.continues_as(finding) or self.error_key == finding.error_key != ""


def _read_alert(name: str, row: Sequence[Any], found: Mapping[str, Finding]) -> tuple[str, _OpenAlert]:
    """Parse a stored alert. Versions up to 0.3 stored neither its job nor its cause, so its finding supplies them."""
    alert = _OpenAlert(*row[: len(_OpenAlert._fields)])
    if len(row) <= _OpenAlert._fields.index("job_name"):
        for current_name, finding in found.items():
            if (finding.kind, finding.subject) == (alert.kind, alert.subject):
                return current_name, alert._replace(job_name=finding.job_name)
    return name, alert


def _keep_unresolved(
    alerts: Mapping[str, _OpenAlert], found: Mapping[str, Finding], *, now: float
) -> dict[str, _OpenAlert]:
    kept = {}
    for name, alert in alerts.items():
        kinds = {finding.kind for finding in found.values() if alert.is_related_to(finding)}
        # Follow-ups about single jobs would otherwise accumulate during a long outage.
        is_replaced = alert.is_follow_up and alert.kind in kinds
        if name in found and found[name].has_recovered:  # the job's next problem deserves its own alert
            kept[name] = alert._replace(job_name=None, error_key="", missing_since=None)
        elif name in found:
            # The first sample may have had no job with the error.
            kept[name] = alert._replace(missing_since=None, error_key=found[name].error_key or alert.error_key)
        elif kinds and not is_replaced:
            kept[name] = alert._replace(missing_since=None)
        elif now - (since := min(now, alert.missing_since or now)) < CLOSE_AFTER:
            kept[name] = alert._replace(missing_since=since)
    return kept


def _add_alerts(
    alerts: dict[str, _OpenAlert], found: Mapping[str, Finding], *, follows_outage: bool = False
) -> list[str]:
    """Add the new findings for which there is room, and return their names. None displaces an open alert."""
    opened = []
    for name, finding in found.items():
        leading = [alert for alert in alerts.values() if alert.is_related_to(finding) and not alert.is_follow_up]
        # Receivers may filter by kind, so only the general finding about the same job is omitted.
        if name in alerts or (finding.kind == UNSUCCESSFUL and any(alert.continues_as(finding) for alert in leading)):
            continue
        problem = finding.problem[:200]
        alert = _OpenAlert(
            finding.kind,
            finding.subject,
            problem,
            finding.job_name,
            is_follow_up=follows_outage or bool(leading),
            error_key=finding.error_key,
        )
        if len(alerts) >= _MAX_FINDINGS or len(json.dumps({**alerts, name: alert})) > _MAX_NOTE:
            break
        alerts[name] = alert
        opened.append(name)
    return opened


def _name(finding: Finding) -> str:
    name = f"{finding.kind} {(finding.subject or '')[:100]}"
    return f"{name} {finding.cause[:100]}" if finding.cause else name
