"""The sections of the shop report: what each one measures, and its targets."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from ..contenders import EVERYWHERE, OURS
from ..report import format_cell, format_table
from . import measurements
from .deployment import LIBRARIES, NO_QUEUE, THREADED
from .measurements import EMPTY_JOBS, HELD, JOBS, LOCKS, MEASURED, OVERHEAD, REQUESTS, VARIANTS, Lineup, Sample, Size

Results = dict[str, dict[str, dict[str, list[float | str]]]]
"""The value of each run, by store, row and column."""

Targets = Iterator[list[str]]
"""Table rows: the subject, the target, the measured value, and whether the target is met."""

_PEERS = {library.name for library in LIBRARIES} - {OURS, THREADED, NO_QUEUE}

_FEATURE_TARGETS = (
    ("limit", JOBS, 0.85),
    ("lock", JOBS, 0.8),
    ("all", JOBS, 0.7),
    ("partition", JOBS, 0.85),
    ("partition", REQUESTS, 0.85),
    ("unique", REQUESTS, 0.85),
)


@dataclass(frozen=True, slots=True)
class Section:
    """One section of the report. `text` may refer to the fields of `size`."""

    title: str
    text: str
    measure: Callable[[Lineup, Size], Iterator[Sample]]
    stores: Collection[str]
    libraries: Collection[str]
    targets: Callable[[Results], Targets] = lambda results: iter(())

    def render(self, results: Results, size: Size) -> list[str]:
        """Return the description, a table for each store, and the table of targets."""
        parts = [self.text.format(size=size)]
        for store, rows in results.items():
            columns = list(next(iter(rows.values())))
            if columns != [OVERHEAD]:  # a relative spread is meaningless around zero
                lines = [[name, *(format_cell(row[column]) for column in columns)] for name, row in rows.items()]
                parts.append(format_table([[store, *columns], *lines]))
        if targets := list(self.targets(results)):
            parts.append(format_table([[OURS, "target", "measured", "met"], *targets]))
        return parts


def _numbers(results: Results, store: str, row: str, column: str) -> list[float]:
    return [float(value) for value in results.get(store, {}).get(row, {}).get(column, [])]


def _compare(subject: str, ours: list[float], theirs: list[float], target: float) -> Targets:
    if ours and theirs:
        ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
        yield [subject, f"≥ {target:.2f}", format_cell(ratios), "yes" if statistics.median(ratios) >= target else "no"]


def _throughput_targets(results: Results) -> Targets:
    for store, jobs_target in (("Redis", 1.2), ("PostgreSQL", 1.1)):
        for column, target in ((JOBS, jobs_target), (REQUESTS, 0.95)):
            peers = {name: values for name in _PEERS if (values := _numbers(results, store, name, column))}
            if peers:
                best, theirs = max(peers.items(), key=lambda peer: statistics.median(peer[1]))
                subject = f"{store}: {column} relative to {best}"
                yield from _compare(subject, _numbers(results, store, OURS, column), theirs, target)


def _feature_targets(results: Results) -> Targets:
    for store in results:
        for variant, column, target in _FEATURE_TARGETS:
            ours, plain = (_numbers(results, store, VARIANTS[name], column) for name in (variant, "plain"))
            yield from _compare(f"{store}: {column}, {VARIANTS[variant]}", ours, plain, target)


def _overhead_targets(results: Results) -> Targets:
    for store in results:
        values = _numbers(results, store, OURS, OVERHEAD)
        median = statistics.median(values)
        measured = f"{median:.1f} ({min(values):.1f} to {max(values):.1f})"
        yield [f"{store}: {OVERHEAD}", "≤ 2", measured, "yes" if median <= 2 else "no"]


def _bulk_targets(results: Results) -> Targets:
    ours, theirs = (_numbers(results, "PostgreSQL", name, JOBS) for name in (OURS, "PgQueuer"))
    return _compare(f"PostgreSQL: {JOBS} relative to PgQueuer", ours, theirs, 0.8)


def _contention_targets(results: Results) -> Targets:
    for store in results:
        for row in (f"{title}: {HELD}" for title in LOCKS.values() if store in ("Redis", "PostgreSQL")):
            held = _numbers(results, store, row, MEASURED)
            yield [f"{store}: {row}", "≥ 85", format_cell(held), "yes" if statistics.median(held) >= 85 else "no"]
        in_line, ordered = (_numbers(results, store, row, MEASURED) for row in EMPTY_JOBS.values())
        ratios = [one / other for one, other in zip(in_line, ordered, strict=True)]
        subject = f"{store}: cost of a job in line relative to an ordered job"
        yield [subject, "≤ 1.50", format_cell(ratios), "yes" if statistics.median(ratios) <= 1.5 else "no"]


_THROUGHPUT = """\
A route inserts an order and dispatches a job. The job loads the row, changes it and commits. Every library loads the
same Flask-SQLAlchemy app and has one worker process. The orders are in the same database as the jobs, or in PostgreSQL
if the jobs are in Redis. Huey keeps its SQLite jobs in a separate file.

In each run, the libraries take turns serving {size.slices} slices of {size.slice} requests through Flask's test client.
Then each worker drains its queue, for up to four seconds. Start is the time until the first job has finished. Memory
includes any supervisor and counts shared pages proportionally. Targets refer to the fastest peer on the same store.

| library | settings | job is stored |
|---|---|---|
| flask_jobs | defaults (1 thread) | in the transaction; on Redis after it |
| Celery | `task_acks_late`, `task_reject_on_worker_lost` | after the commit |
| Dramatiq | defaults (8 threads) | after the commit |
| Huey | retries; `fsync` on SQLite | after the commit |
| PgQueuer | jobs run in threads, up to 20 reserved | after the commit |
| Procrastinate | periodic retry of stalled jobs | in the transaction |
| RQ | retries; forks for each job | after the commit |"""

_FEATURES = """\
The shop's job with one feature added, without contention. "All three" adds `ThrottlesExceptions` to the other two.
Partitioned jobs share 20 keys. In each run, the variants take turns in one worker, with
{size.feature_slices} slices of {size.feature_slice} jobs. Targets are relative to the plain job."""

_CONTENTION = """\
One worker with eight threads runs jobs of 0.1 s that share a key, under `WithoutOverlapping` or under a
`ConcurrencyLimit` of 3. A slot counts as held only while a job's body runs, over {size.jobs_per_slot} jobs per slot.
The second customer's job has another key, and is dispatched right after {size.backlog:,} jobs of the first.

The cost of an empty job is the time to dispatch it plus the time to run it on one thread. Both variants take the same
`ConcurrencyLimit`; the ordered job also has a partition key, and so never joins the line."""

_OVERHEAD = "The shop's route without the dispatch, compared with a process that does not import flask_jobs."

_BULK = "`dispatch_many` and its equivalents store {size.bulk:,} jobs with two numeric arguments, up to 1,000 per call."

_RECOVERY = """\
The shop's only worker process is killed with SIGKILL during a job. If that ends the worker's command, the command is
restarted immediately. Huey has already removed the job from the store, so the job is lost. Dramatiq keeps it, but
requeues it no earlier than its heartbeat timeout of 60 s. A value without a spread was measured once: waits of more
than 15 s are not repeated."""

SECTIONS = {
    "throughput": Section(
        "Shop workload",
        _THROUGHPUT,
        measurements.measure_throughput,
        stores=EVERYWHERE,
        libraries={OURS, THREADED, NO_QUEUE, *_PEERS},
        targets=_throughput_targets,
    ),
    "features": Section(
        "Cost of features",
        _FEATURES,
        measurements.measure_features,
        stores={"Redis", "PostgreSQL"},
        libraries={OURS},
        targets=_feature_targets,
    ),
    "contention": Section(
        "Contended locks",
        _CONTENTION,
        measurements.measure_contention,
        stores=EVERYWHERE,
        libraries={OURS},
        targets=_contention_targets,
    ),
    "overhead": Section(
        "Requests without a dispatch",
        _OVERHEAD,
        measurements.measure_overhead,
        stores={"PostgreSQL"},
        libraries={OURS, NO_QUEUE},
        targets=_overhead_targets,
    ),
    "bulk": Section(
        "Bulk dispatch",
        _BULK,
        measurements.measure_bulk,
        stores={"PostgreSQL"},
        libraries={OURS, "PgQueuer", "Procrastinate"},
        targets=_bulk_targets,
    ),
    "recovery": Section(
        "Killed worker", _RECOVERY, measurements.measure_recovery, stores=EVERYWHERE, libraries={OURS, *_PEERS}
    ),
}
