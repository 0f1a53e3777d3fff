"""What `/metrics` answers: a supervisor tells the stats of its own workers, the dashboard those of all hosts.

The state of the store is told by the leader only, so that sums over all supervisors are right.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus

from ... import clock
from ...app_state import BoundConnection
from ..records.notes import NoteStore
from ..records.stats import HOUR, Stats, prefetch_limits, read_stats, sum_stats
from .checks import check_server
from .status import FINDING_NOTES, StoreStatus, read_findings

_DAY = 24 * HOUR


@dataclass(frozen=True, slots=True)
class Answer:
    """What a path for other programs answers."""

    text: str
    status: HTTPStatus = HTTPStatus.OK
    content_type: str = "text/plain; charset=utf-8"

    @property
    def is_good(self) -> bool:
        """Whether the condition of a probe holds."""
        return self.status is HTTPStatus.OK


def metrics(stats: Stats, processes: Mapping[str, int], status: StoreStatus | None = None) -> Answer:
    """Return the metrics as text for Prometheus. `processes` says how many are to run, by pool."""
    try:
        from .exposition import CONTENT_TYPE, exposition
    except ModuleNotFoundError as error:
        if error.name is None or not error.name.startswith("prometheus_client"):
            raise
        message = 'Metrics need the extra "metrics" of flask_jobs: pip install "prometheus-client>=0.20"'
        return Answer(message, HTTPStatus.NOT_IMPLEMENTED)
    return Answer(exposition(stats, processes, status), content_type=CONTENT_TYPE)


def metrics_of_all_hosts(bound: BoundConnection) -> Answer:
    """Return the metrics of a connection for all hosts, as the store has them.

    The counters begin with 0 at midnight, UTC, which Prometheus takes for the restart of a process.
    """
    today = clock.now() // _DAY * _DAY
    of_store = check_server(bound.name, bound.driver)
    notes = NoteStore(bound.driver, {**FINDING_NOTES, **prefetch_limits(HOUR, 25)})
    status = read_findings(bound, of_store, notes=notes)
    processes: Counter[str] = Counter()
    for report in status.supervisors:
        if not report.is_silent:
            processes[pool_name(report.name, report.queues)] += len(report.workers)
    return metrics(sum_stats(read_stats(notes, since=today, span=HOUR).values()), processes, status)


def pool_name(name: str | None, queues: tuple[str, ...]) -> str:
    """Return how metrics name the workers of one `flask jobs work`: by its `--name`, else by its queues."""
    return name or ",".join(queues)
