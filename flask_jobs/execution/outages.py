"""Releases a job that cannot start because of an outage or a migration of the app's database, or of a lock backend."""

from __future__ import annotations

import random
import re
import sys
from collections.abc import Iterator, Mapping, Sequence

from .._internal.redaction import redact
from ..control import JobTimeout, ReleaseJob
from ..driver import history
from ..driver.envelope import Entry, Event
from ..driver.holds import HoldCause, outage_began_at, outage_reason
from ..errors import StoreError
from ..sessions.database_errors import BLOCKED, MISSING_COLUMN, Code, find_code, is_unreachable
from .outcome import Released

# After this many seconds, the database may be gone permanently, so the job's attempts count again.
_LONGEST_OUTAGE = 3_600.0

_MIN_DELAY, _MAX_DELAY = 2.0, 120.0

# This only chooses the wording. PostgreSQL's clients report no error code for a failed connection.
_TOO_MANY_CONNECTIONS = re.compile(r"(?i)too many (connections|clients)|connection slots|max_(user|client)_conn")

_MIGRATION_CAUSES: Mapping[Code | None, HoldCause] = {
    **dict.fromkeys(BLOCKED, HoldCause.DATABASE_BLOCKED),
    **dict.fromkeys(MISSING_COLUMN, HoldCause.MISSING_COLUMN),
}


class OutageRelease(ReleaseJob):
    """Carries a release through the middleware, if the outage has hit one of the library's row loads or locks."""

    def __init__(self, outcome: Released) -> None:
        super().__init__(outcome.delay, outcome.reason)
        self.outcome = outcome


def release_for_outage(
    error: BaseException, entries: Sequence[Entry], now: float, *, waits_for_migrations: bool
) -> Released | None:
    """Return the release of a job that this error kept from starting, or None if the error counts as usual."""
    for each in _with_causes(error):  # a codec or middleware may wrap the error
        if (cause := _find_cause(each, waits_for_migrations)) is not None:
            return release_because(cause, each, entries, now)
    return None


def _with_causes(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__


def release_because(cause: HoldCause, error: BaseException, entries: Sequence[Entry], now: float) -> Released | None:
    """Return the release of an unstarted job for this kind of outage, or None once it has waited for an hour."""
    if _has_waited_too_long(entries):
        return None
    latest = _find_latest(entries, Event.INTERRUPTED)
    began = (latest and outage_began_at(latest)) or now
    delay = min(max(_MIN_DELAY, (now - began) / 2), _MAX_DELAY) * random.uniform(0.5, 1)
    reason = outage_reason(cause, since=began, error=redact(history.summary(error)))
    return Released(delay, reason, started=False, is_outage=True)


def _find_cause(error: BaseException, waits_for_migrations: bool) -> HoldCause | None:
    if isinstance(error, StoreError) and error.is_temporary:
        return HoldCause.STORE_UNAVAILABLE
    if waits_for_migrations and type(error) is JobTimeout:  # the job's time limit covers reloading its rows
        return HoldCause.DATABASE_BLOCKED
    if "sqlalchemy" not in sys.modules:  # the app has no database
        return None
    from sqlalchemy import exc

    if isinstance(error, exc.TimeoutError):  # the app's pool is exhausted
        return HoldCause.OUT_OF_CONNECTIONS
    if not isinstance(error, exc.DBAPIError):
        return None
    if is_unreachable(error):
        is_full = _TOO_MANY_CONNECTIONS.search(str(error.orig))
        return HoldCause.OUT_OF_CONNECTIONS if is_full else HoldCause.DATABASE_UNREACHABLE
    return _MIGRATION_CAUSES.get(find_code(error.orig)) if waits_for_migrations else None


def _has_waited_too_long(entries: Sequence[Entry]) -> bool:
    """Whether an outage has lasted too long, and the job has had nothing but errors since."""
    latest = _find_latest(entries, Event.INTERRUPTED, Event.ERROR)
    if latest is None or (began := outage_began_at(latest)) is None:
        return False
    return latest.at - began >= _LONGEST_OUTAGE


def _find_latest(entries: Sequence[Entry], *ignored: Event) -> Entry | None:
    return next((entry for entry in reversed(entries) if entry.event not in ignored), None)
