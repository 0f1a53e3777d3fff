"""Renders the Prometheus exposition format. This is the only module that needs the `metrics` extra.

Labels contain no host, process or id, so deploys do not create new time series.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry

from ...execution.attempt_log import OUTCOMES
from ..findings import KINDS
from ..notes.stats import BOUNDS, Histogram, JobStats, Stats
from .status import StoreStatus

CONTENT_TYPE = CONTENT_TYPE_LATEST


def exposition(
    stats: Stats, processes: Mapping[str, int], status: StoreStatus | None, *, expected: Sequence[tuple[str, str]] = ()
) -> str:
    """Render all metrics as text. Store metrics are omitted if `status` is None."""
    registry = CollectorRegistry()
    registry.register(_Collector([*_job_metrics(stats, expected), *_pool_metrics(processes), *_store_metrics(status)]))
    return generate_latest(registry).decode()


class _Collector(Collector):
    def __init__(self, metrics: Sequence[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Sequence[Metric]:
        return self._metrics


def _job_metrics(stats: Stats, expected: Sequence[tuple[str, str]]) -> Iterator[Metric]:
    ended = CounterMetricFamily(
        "flask_jobs_ended", "Attempts that have ended, by outcome", labels=("queue", "name", "outcome")
    )
    labels = ("queue", "name")
    waits = HistogramMetricFamily("flask_jobs_wait_seconds", "How long jobs were due before they ran", labels=labels)
    runs = HistogramMetricFamily("flask_jobs_run_seconds", "How long attempts ran", labels=labels)
    rows = {pair: JobStats() for pair in expected} | {(queue, name): job for queue, name, job in stats}
    for (queue, name), job in rows.items():
        for outcome, count in {**dict.fromkeys(OUTCOMES, 0), **job.outcomes}.items():
            ended.add_metric((queue, name, outcome), count)
        waits.add_metric((queue, name), _buckets(job.waits), job.waits.seconds)
        runs.add_metric((queue, name), _buckets(job.runs), job.runs.seconds)
    yield from (ended, waits, runs)


def _buckets(histogram: Histogram) -> list[tuple[str, float]]:
    """Return each bucket's upper bound and cumulative count."""
    return list(zip((*map(str, BOUNDS), "+Inf"), map(float, accumulate(histogram.counts)), strict=True))


def _pool_metrics(processes: Mapping[str, int]) -> Iterator[Metric]:
    target = GaugeMetricFamily("flask_jobs_wanted_processes", "Target number of worker processes", labels=("pool",))
    for pool, count in processes.items():
        target.add_metric((pool,), count)
    yield target


def _store_metrics(status: StoreStatus | None) -> Iterator[Metric]:
    if status is None:
        return
    jobs = GaugeMetricFamily("flask_jobs_queue_jobs", "Jobs in a queue, by state", labels=("queue", "state"))
    oldest = GaugeMetricFamily(
        "flask_jobs_queue_oldest_seconds", "How long the oldest due job has waited", labels=("queue",)
    )
    for queue in status.queues:
        size = queue.size
        counts = {"ready": size.ready, "delayed": size.delayed, "running": size.reserved, "waiting": size.waiting}
        for state, count in counts.items():
            jobs.add_metric((queue.name, state), count)
        oldest.add_metric((queue.name,), queue.waiting)
    findings = GaugeMetricFamily("flask_jobs_findings", "Open alerts, by kind", labels=("kind",))
    for kind in KINDS:
        findings.add_metric((kind,), sum(finding.kind == kind for finding in status.findings))
    yield from (jobs, oldest, findings)
    if status.failed is not None:
        yield GaugeMetricFamily("flask_jobs_failed_jobs", "Failed jobs awaiting a retry or deletion", status.failed)
