"""Lists the open circuits of `ThrottlesExceptions`, and closes them.

A lock backend cannot list its counters, and a counter does not know its threshold. Circuits are therefore found
through the jobs that they have delayed or failed. The counter then tells whether a circuit is still open.
"""

from __future__ import annotations

import ast
import logging
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from .. import clock
from .._internal.redaction import HIDDEN
from ..app_state import AppState, BoundConnection
from ..config import MEMORY
from ..driver import Driver, Inspectable, KeepsLocks, StoresFailedJobs
from ..driver.envelope import Event
from ..driver.holds import OPENED_ON_REQUEST, circuit_closes_at, pause_of_release
from ..driver.operator_capabilities import Promotable
from ..driver.stored import FailedJob, State, StoredJob
from ..middleware.throttles_exceptions import CIRCUIT_PREFIX
from .formatting import iso
from .jobs.browsing import AnyJob, failed_jobs, listed_jobs
from .jobs.stored_middleware import describe_circuits, read_middleware
from .locks import redact_key
from .notes.audit_log import Action, record_action

logger = logging.getLogger(__name__)

# How many delayed jobs and recent failures of each connection a list reads, and how many circuits it checks.
_DELAYED_JOBS = 2_000
_FAILED_JOBS = 100
_CIRCUITS = 100

_REASON_BEGINS = "the circuit "

# A long reason is truncated, so only this many characters of it are compared.
_COMPARED = 200


@dataclass(frozen=True, slots=True)
class ErrorCounter:
    """The counter behind a circuit. `store` names its connection, and `key` may contain sensitive values."""

    store: str
    key: str


@dataclass(frozen=True, slots=True)
class OpenCircuit:
    """An open circuit, and the number of jobs that it delays.

    `key` is safe to display. `errors` is None if the service has asked for the pause. `job_id` is one of the jobs that
    the circuit has delayed or failed, if any is known.
    """

    key: str
    counter: ErrorCounter
    until: float
    errors: int | None
    delayed: int
    job_id: str | None
    job_name: str | None

    @property
    def cause(self) -> str:
        """Why the circuit is open, in words."""
        if self.errors is None:
            return "as the service asked"
        return f"after {self.errors:,} {'error' if self.errors == 1 else 'errors'}"

    def document(self) -> dict[str, object]:
        """Return the circuit as JSON."""
        return {
            "key": self.key,
            "store": self.counter.store,
            "until": iso(self.until),
            "errors": self.errors,
            "delayed": self.delayed,
            "job": self.job_id,
            "name": self.job_name,
        }


@dataclass(frozen=True, slots=True)
class _BlockedJob:
    """A job whose latest attempt a circuit has released. `key` is the circuit's key as displayed for this job."""

    id: str
    name: str
    connection: str
    is_delayed: bool
    key: str
    counter: ErrorCounter
    threshold: int


def read_circuits(bound: BoundConnection, *, limit: int) -> tuple[list[OpenCircuit], bool]:
    """Return up to `limit` open circuits that the connection stores or that block its jobs, latest end first.

    The second value tells whether there may be more circuits, or more delayed jobs than were counted.
    """
    scan = _JobScan(bound, max_jobs=max(_DELAYED_JOBS, limit), max_circuits=max(_CIRCUITS, limit))
    circuits: list[OpenCircuit] = []
    for counter, jobs in scan.group_by_counter().items():
        with scan.tolerating_errors_of(counter.store):
            circuits += filter(None, [_read_circuit(bound, counter, jobs)])
    circuits.sort(key=lambda circuit: (-circuit.until, circuit.key))
    return circuits[:limit], scan.is_partial or len(circuits) > limit


def find_circuits(bound: BoundConnection, key: str) -> list[OpenCircuit]:
    """Return the open circuits with this key, at most one for each store. Reads all delayed jobs."""
    if not key.startswith(CIRCUIT_PREFIX):
        return []
    groups = _JobScan(bound, key=key).group_by_counter()
    named = {
        counter: jobs for counter, jobs in groups.items() if key == counter.key or any(job.key == key for job in jobs)
    }
    # A pause that the service has asked for can be recognized without any job.
    named.setdefault(ErrorCounter(bound.name, key), [])
    return [circuit for counter, jobs in named.items() if (circuit := _read_circuit(bound, counter, jobs))]


def close_circuits(bound: BoundConnection, circuits: Sequence[OpenCircuit], *, by: str, why: str = "") -> int:
    """Close the circuits, make the jobs that they delay due, and return the number of those jobs.

    The circuit is closed first. If the process dies after that, the remaining jobs keep their delays.
    """
    total = 0
    for circuit in circuits:
        store = bound.state.connections.driver(circuit.counter.store)
        if isinstance(store, KeepsLocks):
            store.store.clear(circuit.counter.key)
        # Every release hides a subject that begins with "lock" from the view role.
        action = Action(by, "free", f"lock {circuit.key} (circuit)", why=why)
        record_action(bound.driver, action)
        # Scan again, because workers may have delayed more jobs while the operator was asked to confirm.
        jobs = _JobScan(bound, key=circuit.counter.key).group_by_counter().get(circuit.counter, [])
        ids = tuple(job.id for job in jobs if job.is_delayed and _promote(bound.state, job))
        record_action(bound.driver, replace(action, count=len(ids), ids=ids))
        total += len(ids)
    return total


def _promote(state: AppState, job: _BlockedJob) -> bool:
    driver = state.connections.driver(job.connection)
    if not isinstance(driver, Promotable) or not driver.promote(job.id):
        return False
    state.events(job.connection).of_connection.promoted(job.id)
    return True


def _read_circuit(bound: BoundConnection, counter: ErrorCounter, jobs: Sequence[_BlockedJob]) -> OpenCircuit | None:
    """Return the circuit, unless its count is below the threshold of all these jobs."""
    if not isinstance(driver := _reader(bound, counter.store), KeepsLocks):
        return None
    tally = driver.store.tally(counter.key, 0, seconds=1.0)
    if tally.count < min((job.threshold for job in jobs), default=OPENED_ON_REQUEST):
        return None
    return OpenCircuit(
        key=jobs[0].key if jobs else counter.key,
        counter=counter,
        until=tally.ends,
        errors=None if tally.count >= OPENED_ON_REQUEST else tally.count,
        delayed=sum(job.is_delayed for job in jobs),
        job_id=jobs[0].id if jobs else None,
        job_name=jobs[0].name if jobs else None,
    )


def _reader(bound: BoundConnection, connection: str) -> Driver:
    return bound.driver if connection == bound.name else bound.state.connections.reader(connection)


class _JobScan:
    """Finds the jobs that circuits have blocked. With `key`, it skips the jobs that clearly name another circuit."""

    def __init__(
        self,
        bound: BoundConnection,
        *,
        key: str | None = None,
        max_jobs: int = sys.maxsize,
        max_circuits: int = sys.maxsize,
    ) -> None:
        self._bound = bound
        self._key = key
        self._max_jobs = max_jobs
        self._max_circuits = max_circuits
        self._known: dict[tuple[str, str, str], tuple[ErrorCounter, int] | None] = {}
        self.is_partial = False

    def group_by_counter(self) -> dict[ErrorCounter, list[_BlockedJob]]:
        """Return the blocked jobs of the circuits that the connection stores, or that block one of its jobs."""
        groups: dict[ErrorCounter, list[_BlockedJob]] = defaultdict(list)
        for connection in self._choose_connections():
            with self.tolerating_errors_of(connection):
                for job in self._read_jobs(connection):
                    groups[job.counter].append(job)
        return {
            counter: jobs
            for counter, jobs in groups.items()
            if self._bound.name in (counter.store, *(job.connection for job in jobs))
        }

    @contextmanager
    def tolerating_errors_of(self, connection: str) -> Iterator[None]:
        """Make the result partial if a connection other than the selected one is unavailable."""
        try:
            yield
        except Exception as error:  # a third-party driver may raise anything
            if connection == self._bound.name:
                raise
            self.is_partial = True
            logger.warning("Could not look for circuits on connection %r: %s", connection, error)

    def _choose_connections(self) -> list[str]:
        """Return the connections whose jobs are read. A list must not wait for one that has its own lock backend."""
        config = self._bound.state.config
        connections = [self._bound.name, config.default]
        if self._key is not None or config.store == self._bound.name:
            connections += sorted(config.named)
        return list(dict.fromkeys(connections))

    def _read_jobs(self, connection: str) -> Iterator[_BlockedJob]:
        driver = _reader(self._bound, connection)

        def delayed(job: StoredJob) -> dict[str, object]:
            return {"id": job.envelope.id, "blocked": self._identify(connection, job)}

        def failed(job: FailedJob) -> _BlockedJob | None:
            closes_at = circuit_closes_at(job.history[-1]) if job.history else None
            return None if closes_at is not None and closes_at < clock.now() else self._identify(connection, job)

        if isinstance(driver, Inspectable):
            rows = listed_jobs(
                driver, queue=None, state=State.DELAYED, after=None, limit=self._max_jobs, convert=delayed
            )
            for number, row in enumerate(rows, start=1):
                self.is_partial |= number == self._max_jobs
                yield from filter(None, [row["blocked"]])
        if isinstance(driver, StoresFailedJobs):
            # `failed_jobs` does not count a None towards its limit.
            for (job,) in failed_jobs(driver, limit=_FAILED_JOBS, convert=lambda job: [failed(job)]):
                yield from filter(None, [job])

    def _identify(self, connection: str, job: AnyJob) -> _BlockedJob | None:
        latest = job.history[-1] if job.history else None
        if latest is None or latest.event is not Event.RELEASED or not latest.reason.startswith(_REASON_BEGINS):
            return None
        recorded = _parse_reason(latest.reason)
        if recorded is not None and self._key not in (None, recorded[0]):
            return None
        # Loading a job runs application code, so jobs of one name share the result unless their key is unreadable.
        group = connection, job.name, job.envelope.id if recorded is None else recorded[0]
        state = self._bound.state
        if group not in self._known:
            if len(self._known) >= self._max_circuits:
                self.is_partial = True
                return None
            self._known[group] = _find_counter(state, connection, job, recorded)
        if (found := self._known[group]) is None:
            return None
        counter, threshold = found
        return _BlockedJob(
            id=job.envelope.id,
            name=job.name,
            connection=connection,
            is_delayed=isinstance(job, StoredJob),
            key=counter.key if recorded is not None else redact_key(state, counter.key, job),
            counter=counter,
            threshold=threshold,
        )


def _parse_reason(reason: str) -> tuple[str, int] | None:
    """Return the circuit's key and the count at which it was open, or None if the reason is redacted or truncated."""
    if HIDDEN in reason or (circuit := pause_of_release(reason)) is None:
        return None
    with suppress(ValueError, SyntaxError):  # the app may release a job with any reason
        return f"{CIRCUIT_PREFIX}{ast.literal_eval(circuit.quoted_key)}", circuit.count
    return None


def _find_counter(
    state: AppState, connection: str, job: AnyJob, recorded: tuple[str, int] | None
) -> tuple[ErrorCounter, int] | None:
    """Return the counter and threshold of the circuit that has released the job, or None if they are out of reach.

    If the job's middleware does not reveal them, the recorded count serves as the threshold in the default store.
    """
    store = None
    found = recorded
    redact = state.serializer.redactor(job.envelope) or str
    for key, threshold, its_store in describe_circuits(read_middleware(state, job.envelope), job.name):
        reason = redact(f"{_REASON_BEGINS}{key.removeprefix(CIRCUIT_PREFIX)!r} is open")
        if job.history[-1].reason.startswith(reason[:_COMPARED]):
            store = its_store
            found = (key, threshold)
            break
    store = store or state.config.store or connection
    if found is None or store == MEMORY:  # only the worker's own process can read that store
        return None
    return ErrorCounter(store, found[0]), found[1]
