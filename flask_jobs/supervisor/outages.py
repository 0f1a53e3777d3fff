"""Alerts when the store itself is unavailable, which `alerts` cannot do because it keeps its state there."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from .. import clock
from .._internal.threads import PeriodicThread
from ..app_state import BoundConnection
from ..driver import KeepsNotes
from ..errors import SchemaMissing, StoreError, StoreRefused
from ..operations.notes.kinds import OPEN_FINDINGS

ALERT_AFTER = 20.0
"""Seconds for which no probe may succeed before the outage is reported. A quick restart takes less."""

RESOLVE_AFTER = 15.0
"""Seconds for which every probe must succeed before the outage has ended. By then, there is a leader again."""

CATCH_UP_FOR = 180.0
"""Seconds that workers get to catch up after a reported outage. It may have delayed jobs by two minutes."""

PROBE_EVERY = 1.0
"""Seconds between probes. They begin once a round has been unfinished for this long."""

# A probe that takes this many seconds has met an outage, even if it then succeeds.
_SLOW_PROBE = 5.0

_ALERT_KEY = "store outage"

# The keys of two notes. Only the age of the second is ever read.
_PROBE_KEY = "probe"
_RECOVERY_KEY = "recovered"

_ADVICE = "Check the server. `flask jobs check` shows the error. Workers resume by themselves when it recovers."


class OutageWatch:
    """Probes the store with writes once a maintenance round fails or hangs, and reports an outage and its end.

    Supervisors cannot coordinate without the store, so both signals come from the one that led when the outage began.
    A probe may hang, so another thread sends them.
    """

    def __init__(self, bound: BoundConnection) -> None:
        self._bound = bound
        self._is_leader: Callable[[], bool] = lambda: False
        self._round_began: float | None = None
        self._unanswered_since: float | None = None
        self._recovered_at: float | None = None
        self._first_recovered_at: float | None = None
        self._is_refusing = False
        self._was_leader = False
        self._reported_problem = ""

    @contextmanager
    def running(self, is_leader: Callable[[], bool]) -> Iterator[None]:
        """Watch the store during the `with` block. `is_leader` returns the last known result of the election."""
        self._is_leader = is_leader
        prober = PeriodicThread(self._probe, every=PROBE_EVERY, name="store-probe", problem="Could not probe the store")
        reporter = PeriodicThread(
            self._report,
            every=PROBE_EVERY,
            name="store-alerts",
            problem="Could not report an outage",
            blocks_signals=False,  # signal receivers may start subprocesses
        )
        prober.start()
        reporter.start()
        try:
            yield
        finally:
            prober.stop(timeout=0.1)
            reporter.stop(timeout=1.0)
            if self._reported_problem and self._recovered_at is not None and not self._is_down:
                self._resolve()  # no other supervisor would

    @contextmanager
    def observing_round(self) -> Iterator[None]:
        """Have the store probed if the block raises or is slow. A healthy store therefore gets no probes."""
        if self._round_began is None:
            self._round_began = clock.monotonic()
        yield
        self._round_began = None

    def is_catching_up(self) -> bool:
        """Whether an outage is so recent that findings may only reflect it, as with stale heartbeats."""
        is_unstable = self._is_down or self._recovered_at is not None
        # Brief outages may recur without end, as with long write locks on SQLite. No alert would say so.
        if is_unstable and (self._reported_problem or _seconds_since(self._first_recovered_at) < CATCH_UP_FOR):
            return True
        note = self._bound.require(KeepsNotes).find_note(OPEN_FINDINGS.name, _RECOVERY_KEY)
        return note is not None and note.age < CATCH_UP_FOR

    @property
    def _is_down(self) -> bool:
        return _seconds_since(self._unanswered_since) >= _SLOW_PROBE

    def _probe(self) -> None:
        is_in_outage = self._unanswered_since is not None or self._recovered_at is not None
        if not is_in_outage and _seconds_since(self._round_began) < PROBE_EVERY:
            return
        is_first_try = self._unanswered_since is None
        if is_first_try:
            self._was_leader = self._is_leader()
            self._unanswered_since = clock.monotonic()
        try:
            self._write_note(_RECOVERY_KEY if self._reported_problem else _PROBE_KEY)
        except StoreError as error:  # the round has logged it
            self._is_refusing = isinstance(error, StoreRefused)
            return
        if self._is_down or not is_first_try:
            self._recovered_at = clock.monotonic()
            if self._first_recovered_at is None:
                self._first_recovered_at = self._recovered_at
        elif _seconds_since(self._recovered_at) >= RESOLVE_AFTER:
            self._recovered_at = None
            self._first_recovered_at = None
        self._unanswered_since = None
        self._is_refusing = False

    def _write_note(self, key: str) -> None:
        with suppress(SchemaMissing):  # the store has responded
            self._bound.require(KeepsNotes).write_notes([OPEN_FINDINGS.note(key, "{}")])

    def _report(self) -> None:
        if not self._reported_problem:
            if self._was_leader and _seconds_since(self._unanswered_since) >= ALERT_AFTER:
                self._alert()
        elif self._unanswered_since is None and self._recovered_at is None:
            self._resolve()

    def _alert(self) -> None:
        symptom = "refuses writes from" if self._is_refusing else "does not respond to"
        problem = f"The store is unavailable: it {symptom} host {socket.gethostname()}, so jobs cannot run."
        self._reported_problem = problem
        events = self._bound.events.of_connection
        with self._bound.state.isolated_context():  # signal receivers may need an app context
            events.finding_opened("store", None, problem, _ADVICE, key=_ALERT_KEY, is_follow_up=False)

    def _resolve(self) -> None:
        problem = self._reported_problem
        self._reported_problem = ""
        events = self._bound.events.of_connection
        with self._bound.state.isolated_context():
            events.finding_closed("store", None, problem, key=_ALERT_KEY, is_follow_up=False)


def _seconds_since(instant: float | None) -> float:
    return float("-inf") if instant is None else clock.monotonic() - instant
