"""The sections of the shop report: what each one measures, with which libraries, and how it describes its method."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace

from ..contenders import NO_QUEUE, OURS, Contender
from ..report import format_cell, format_table
from . import measurements, server_cpu, throughput
from .measurements import OVERHEAD, Lineup, Sample, Size
from .turns import TURN_RATES, compute_ratios, format_ratios

Rows = dict[str, dict[str, list[float | str]]]
"""The value of each run, by row and column."""

Results = dict[str, Rows]
"""The rows of each store."""

REDIS, POSTGRESQL, RABBITMQ = frozenset({"Redis"}), frozenset({"PostgreSQL"}), frozenset({"RabbitMQ"})
SERVERS = REDIS | POSTGRESQL
EVERYWHERE = SERVERS | {"SQLite", "MariaDB"}

BARE = Contender(NO_QUEUE, EVERYWHERE)
DEFAULTS = Contender(OURS, EVERYWHERE | RABBITMQ)
PREFETCHING = Contender(OURS, EVERYWHERE, variant="`prefetch_rows`")
THREADED = Contender(OURS, SERVERS, threads=8)
HUEY, HUEY_8 = Contender("Huey", SERVERS | {"SQLite"}), Contender("Huey", SERVERS, threads=8)
DRAMATIQ, DRAMATIQ_8 = Contender("Dramatiq", REDIS), Contender("Dramatiq", REDIS | RABBITMQ, threads=8)
PGQUEUER, PGQUEUER_8 = Contender("PgQueuer", POSTGRESQL), Contender("PgQueuer", POSTGRESQL, threads=8)
CELERY, RQ = Contender("Celery", REDIS | RABBITMQ), Contender("RQ", REDIS)
PROCRASTINATE = Contender("Procrastinate", POSTGRESQL)
LOCKED, HUEY_LOCKED, DRAMATIQ_LOCKED = (replace(each, variant="lock") for each in (DEFAULTS, HUEY, DRAMATIQ))
HUEY_TYPICAL = replace(HUEY, variant="typical app")
TYPICAL_ROW, TYPICAL_ID = (replace(DEFAULTS, variant=f"typical app, {argument}") for argument in ("row", "id"))

# Huey is the reference, so its turn is adjacent to both of ours.
ONE_THREAD = (BARE, DEFAULTS, HUEY, PREFETCHING, DRAMATIQ, CELERY, RQ, PGQUEUER, PROCRASTINATE)
EIGHT_THREADS = (THREADED, HUEY_8, DRAMATIQ_8, PGQUEUER_8)


@dataclass(frozen=True, slots=True)
class Section:
    """One section of the report. `text` may refer to the fields of `size`."""

    title: str
    text: str
    measure: Callable[[Lineup, Size], Iterator[Sample]]
    stores: Collection[str]
    contenders: Sequence[Contender]

    def render(self, results: Results, size: Size) -> list[str]:
        """Return the description, and a table for each store and set of columns."""
        tables: dict[tuple[str, ...], list[list[str]]] = {}
        for store, rows in results.items():
            for name in rows:
                cells = _format_row(name, rows)
                tables.setdefault((store, *cells), []).append([name, *cells.values()])
        return [self.text.format(size=size), *(format_table([head, *lines]) for head, lines in tables.items())]


def _format_row(name: str, rows: Rows) -> dict[str, str]:
    """Return the cells by heading. Turns are compared with Huey's, or else with those of the first row."""
    row = rows[name]
    cells = {column: _format(column, values) for column, values in row.items() if column != TURN_RATES}
    if TURN_RATES in row:
        reference = next(each for each in (HUEY.label, HUEY_TYPICAL.label, *rows) if TURN_RATES in rows.get(each, ()))
        ratios = compute_ratios(row[TURN_RATES], rows[reference][TURN_RATES])
        cells[f"ratio to {reference}"] = "–" if name == reference else format_ratios(ratios)
    return cells


def _format(column: str, values: Sequence[float | str]) -> str:
    if column != OVERHEAD:
        return format_cell(values)
    numbers = [float(value) for value in values]  # a relative spread is meaningless around zero
    return f"{statistics.median(numbers):.1f} ({min(numbers):.1f} to {max(numbers):.1f})"


_THROUGHPUT = """\
A route inserts an order and dispatches a job. The job loads the row, changes it and commits. Every library loads the
same Flask-SQLAlchemy app and has one worker process. The orders are in the same database as the jobs, or in PostgreSQL
if the jobs are in Redis. Huey keeps its SQLite jobs in a separate file.

In each run, the libraries take turns serving {size.slices} slices of {size.slice} requests through Flask's test client.
Then the workers drain backlogs of {size.drain:,} jobs in up to {size.turns} rounds of short turns.
One worker runs while the others are paused, in the order of the table, which is reversed in every other round.
A turn skips {size.turn_warm_up} jobs or {size.ramp_up:g} s, whichever ends first, and then
measures {size.turn_jobs} jobs or {size.turn_seconds:g} s. The ratio compares the jobs/s of two turns in the same round,
and is the median of all rounds, followed by their range.

Start and memory are measured separately, with one worker at a time. Start is the time until the first job
has finished. CPU time and memory include any supervisor, but not the servers; shared pages count proportionally.
The app keeps SQLAlchemy's default connection pool.

| library | settings | job is stored |
|---|---|---|
| flask_jobs | defaults, which include `prefetch_rows` with several threads | in the transaction; on Redis after it |
| Celery | `task_acks_late`, `task_reject_on_worker_lost` | after the commit |
| Dramatiq | defaults; 8 is its default number of threads | after the commit |
| Huey | retries; `fsync` on SQLite | after the commit |
| PgQueuer | jobs run in a thread pool, up to 20 reserved | after the commit |
| Procrastinate | periodic retry of stalled jobs | in the transaction |
| RQ | retries; forks for each job | after the commit |"""

_TYPICAL = """\
The shop workload in an app with a session listener that writes to a log file, and a custom column type. A read-only
request precedes each dispatching request, and is not timed. The job takes either the row or its id. Huey's job takes
the id."""

_LOCK = """\
The shop workload with a lock for each order, without contention. flask_jobs takes the key from the row, so it reads the
row again under the lock. The others lock an id and read the row once."""

_LATENCY = """\
The shop workload, with a proxy that adds 1 ms to each round trip to PostgreSQL and Redis, as if they were on another
host. Round trips are those to the app's database, so on PostgreSQL they include the queue's own."""

_WAITING = """\
Each job waits for 50 ms in an app context, as for a remote service, and loads no row. One process runs 200 at once, so
the limit is 4,000 jobs/s. Async jobs await the same delay; both libraries occupy a thread for each. The backlog of
{size.waiting:,} jobs is drained by one worker at a time, which is measured for up to {size.window:g} s."""

_LONG_TRANSACTION = """\
The shop's worker, without and with an open transaction such as that of `pg_dump`. The transaction keeps PostgreSQL from
removing the dead rows of {size.dead_rows:,} jobs, which were inserted, reserved and deleted in SQL after it began. The
tables are vacuumed and analyzed before both drains. CPU time is the worker's, with the transaction."""

_SERVER_CPU = """\
The CPU time that the store's server spends on dispatching and running one job. The job waits for 50 ms and makes no
query of its own. Each library has {size.server_workers} workers with one thread each, and dispatches one job per call.
For a backlog, {size.server_backlog} jobs are dispatched while the workers are paused. Idle workers get
{size.server_trickle} jobs at 25 per second, so they mostly wait for work. A proxy adds 0 or 5 ms to each round trip.

Each run has {size.server_rounds} rounds, in which the libraries take turns while the others are paused. The cells cover
all rounds. PostgreSQL's time is that of the processes that serve the library's database, which leaves out background
work such as checkpoints. Redis's time is that of the whole server, less what it uses while all workers are paused.
Huey removes a job before running it, so it has nothing to acknowledge."""

_RABBITMQ = """\
The shop workload with the jobs in RabbitMQ and the orders in PostgreSQL. flask_jobs uses quorum queues with Redis as
the store behind the broker, and waits for publisher confirms. Celery and Dramatiq use classic queues, and wait only in
the "confirmed" rows; otherwise a dropped connection can lose jobs silently."""

_PICK_UP = """\
The time from the start of a request to the start of its job's body, with an idle worker. Each run takes the median of
{size.slices} requests."""

_MEMORY = "The memory of ten idle worker processes of the shop and their supervisor. Shared pages count proportionally."

_FEATURES = """\
The shop's job with one feature added, without contention. "All three" adds `ThrottlesExceptions` to the other two.
Partitioned jobs share 20 keys. In each run, the variants take turns in one worker, with
{size.feature_slices} slices of {size.feature_slice} jobs."""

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
        "Shop workload", _THROUGHPUT, throughput.measure_locally, EVERYWHERE, [*ONE_THREAD, *EIGHT_THREADS]
    ),
    "typical": Section(
        "A typical app", _TYPICAL, throughput.measure_locally, SERVERS, [TYPICAL_ID, HUEY_TYPICAL, TYPICAL_ROW]
    ),
    "lock": Section(
        "A job with a lock",
        _LOCK,
        throughput.measure_locally,
        SERVERS,
        [DEFAULTS, LOCKED, HUEY, HUEY_LOCKED, DRAMATIQ_LOCKED],
    ),
    "latency": Section(
        "Network latency",
        _LATENCY,
        throughput.measure_with_latency,
        SERVERS,
        [BARE, DEFAULTS, HUEY, PREFETCHING, *EIGHT_THREADS],
    ),
    "io": Section(
        "I/O-bound jobs",
        _WAITING,
        throughput.measure_waiting_jobs,
        REDIS,
        [replace(each, threads=200, variant=variant) for variant in ("", "async") for each in (DEFAULTS, DRAMATIQ)],
    ),
    "long-transaction": Section(
        "Long transaction", _LONG_TRANSACTION, throughput.measure_long_transaction, POSTGRESQL, [DEFAULTS, PGQUEUER]
    ),
    "server-cpu": Section(
        "Server CPU",
        _SERVER_CPU,
        server_cpu.measure_server_cpu,
        SERVERS,
        [
            DEFAULTS,
            replace(DEFAULTS, variant="free `ConcurrencyLimit`"),
            HUEY,
            DRAMATIQ,
            CELERY,
            PGQUEUER,
            PROCRASTINATE,
        ],
    ),
    "rabbitmq": Section(
        "RabbitMQ",
        _RABBITMQ,
        throughput.measure_locally,
        RABBITMQ,
        [DEFAULTS, *(replace(each, variant=variant) for each in (CELERY, DRAMATIQ_8) for variant in ("", "confirmed"))],
    ),
    "features": Section("Cost of features", _FEATURES, measurements.measure_features, SERVERS, [DEFAULTS]),
    "contention": Section("Contended locks", _CONTENTION, measurements.measure_contention, EVERYWHERE, [DEFAULTS]),
    "overhead": Section(
        "Requests without a dispatch", _OVERHEAD, measurements.measure_overhead, POSTGRESQL, [BARE, DEFAULTS]
    ),
    "bulk": Section("Bulk dispatch", _BULK, measurements.measure_bulk, POSTGRESQL, [DEFAULTS, PGQUEUER, PROCRASTINATE]),
    "pick-up": Section(
        "Pick-up latency", _PICK_UP, measurements.measure_pick_up, EVERYWHERE, [DEFAULTS, HUEY, CELERY, PGQUEUER]
    ),
    "preload": Section(
        "Preloading",
        _MEMORY,
        measurements.measure_memory,
        POSTGRESQL,
        [replace(DEFAULTS, arguments=arguments) for arguments in ("--processes 10", "--processes 10 --preload")],
    ),
    "recovery": Section(
        "Killed worker",
        _RECOVERY,
        measurements.measure_recovery,
        EVERYWHERE,
        [DEFAULTS, HUEY, DRAMATIQ_8, CELERY, RQ, PGQUEUER_8, PROCRASTINATE],
    ),
}
