"""The `/metrics` endpoint. A supervisor reports its own workers; the dashboard reports all hosts.

Only the leader reports the state of the store, so that sums across supervisors are correct.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus

from ... import clock
from ...app_state import BoundConnection
from ...registry.options import read_or_default
from ..notes.kinds import NoteAccess
from ..notes.stats import HOUR, MAX_JOBS, Stats, prefetch_limits, read_stats, sum_stats
from .availability import check_server
from .status import STATUS_NOTES, StoreStatus, read_status

_DAY = 24 * HOUR


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class ProbeResponse:
    """The HTTP response of a probe or metrics endpoint."""

    text: str
    status: HTTPStatus = HTTPStatus.OK
    content_type: str = "text/plain; charset=utf-8"

    @property
    def is_ok(self) -> bool:
        """Whether the probe succeeded."""
        return self.status is HTTPStatus.OK


def metrics(
    stats: Stats,
    processes: Mapping[str, int],
    status: StoreStatus | None = None,
    *,
    expected: Sequence[tuple[str, str]] = (),
) -> ProbeResponse:
    """Render the metrics for Prometheus. `processes` is the target number of processes per pool.

    The series for each ``(queue, job name)`` pair in `expected` starts at 0, so that its first increase is visible.
    """
    try:
        from .exposition import CONTENT_TYPE, exposition
    except ModuleNotFoundError as error:
        if error.name is None or not error.name.startswith("prometheus_client"):
            raise
        message = 'Metrics need the extra "metrics" of flask_jobs: pip install "prometheus-client>=0.20"'
        return ProbeResponse(message, HTTPStatus.NOT_IMPLEMENTED)
    return ProbeResponse(exposition(stats, processes, status, expected=expected), content_type=CONTENT_TYPE)


def metrics_of_all_hosts(bound: BoundConnection) -> ProbeResponse:
    """Render the metrics of all hosts. Counters reset at midnight UTC, which Prometheus treats as a restart."""
    today = clock.now() // _DAY * _DAY
    store_findings = check_server(bound.name, bound.driver)
    notes = NoteAccess(bound.driver, {**STATUS_NOTES, **prefetch_limits(HOUR, 25)})
    status = read_status(bound, store_findings, notes=notes)
    processes: Counter[str] = Counter()
    for report in status.supervisors:
        if not report.is_silent:
            processes[pool_name(report.name, report.configured_queues)] += len(report.workers)
    stats = sum_stats(read_stats(notes, since=today, span=HOUR).values())
    return metrics(stats, processes, status, expected=expected_series(bound))


def expected_series(bound: BoundConnection, queues: Collection[str] | None = None) -> list[tuple[str, str]]:
    """Return ``(default queue, job name)`` for each job registered on the connection, optionally filtered by queue."""
    pairs = [
        (read_or_default(cls, "queue") or bound.settings.queue, name)
        for name, cls in bound.state.registry.jobs().items()
        if (read_or_default(cls, "connection") or bound.state.config.default) == bound.name
    ]
    return [pair for pair in pairs if queues is None or pair[0] in queues][:MAX_JOBS]


def pool_name(name: str | None, queues: tuple[str, ...]) -> str:
    """Return the pool label of a `flask jobs work` command. This is its `--name`, defaulting to its queues."""
    return name or ",".join(queues)
