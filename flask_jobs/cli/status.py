"""The `status` command, which shows alerts and the state of the queues."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace

import click

from .. import clock
from ..app_state import AppState, current_state
from ..driver import Inspectable
from ..errors import ConnectionLost, JobsError, StoreRefused
from ..execution.attempt_log import DONE, FAILED, RETRIED, SKIPPED
from ..operations.advice import qualify_command
from ..operations.findings import Finding
from ..operations.formatting import duration, relative, short
from ..operations.health.availability import check_server
from ..operations.health.connections import describe_unreadable
from ..operations.health.status import StoreStatus, read_status
from ..operations.notes.queue_sizes import QueueRates
from ..operations.notes.stats import JobStats
from ..operations.queues import QueueStatus
from ..operations.rate_limits import LimiterStatus, read_limiters
from . import output
from .group import jobs_cli
from .output import exit_with, json_option, say, show_json, show_lines, show_table
from .target import CommandTarget, connection_option

# Seconds between `--watch` redraws, and between store checks, which inspect every table.
_REDRAW_INTERVAL = 2.0
_STORE_CHECK_INTERVAL = 30.0

_WORKERS = {True: "yes", False: "none", None: "-"}
"""The text of the "Workers" column, keyed by whether live workers serve the queue."""


@jobs_cli.command()
@click.option("--check", is_flag=True, help="Exit with code 1 if something needs attention.")
@click.option("--watch", is_flag=True, help="Refresh every two seconds, until Ctrl-C.")
@connection_option
@json_option
def status(*, check: bool, watch: bool, connection: str | None, as_json: bool) -> None:
    """Show what needs attention, and each queue's job counts.

    Without --connection the command covers all connections that the app's settings or its jobs name.
    """
    if watch and (check or as_json):
        raise click.UsageError("--watch cannot be combined with --check or --json.")
    state = current_state()
    names = _choose_connections(state, connection)
    if watch:
        _watch(state, names)
        return
    statuses, unreadable = _read_all(state, names)
    if as_json:
        first, *others = (read.document(state.connections.settings(name)) for name, read in statuses.items())
        show_json({**first, "other_connections": others} if others else first)
    else:
        for name, read in statuses.items():
            _show_heading(name, names)
            _show(state, name, read)
    has_findings = any(read.findings for read in statuses.values())
    exit_with(output.ERROR if names[0] in unreadable or (check and has_findings) else output.OK)


def _choose_connections(state: AppState, connection: str | None) -> list[str]:
    """Return the given connection, or else all those in use that have a status, starting with the default."""
    if connection is not None:
        return [CommandTarget.of(connection).name]
    names = dict.fromkeys([state.config.default, *state.stored_connections()])
    return [name for name in names if _has_status(state, name)] or [state.config.default]


def _has_status(state: AppState, name: str) -> bool:
    try:
        return isinstance(state.connections.driver(name), Inspectable)
    except JobsError:  # reported when the status is read
        return True


def _read_all(state: AppState, names: Sequence[str]) -> tuple[dict[str, StoreStatus], set[str]]:
    """Return the statuses, and the names of the unreadable connections. A single connection's error is raised."""
    statuses = {}
    unreadable = set()
    for name in names:
        try:
            target = CommandTarget.of(name)
            statuses[name] = _read(target, check_server(name, target.driver))
        except JobsError as error:
            if len(names) == 1:
                raise
            statuses[name] = StoreStatus(describe_unreadable(state, name, error), queues=[], failed=None)
            unreadable.add(name)
    return statuses, unreadable


def _read(target: CommandTarget, store_findings: Sequence[Finding]) -> StoreStatus:
    status = read_status(target, store_findings)
    has_delayed_jobs = any(queue.size.delayed for queue in status.queues)
    return replace(status, limiters=read_limiters(target)) if has_delayed_jobs else status


def _show_heading(name: str, names: Sequence[str]) -> None:
    if name != names[0]:
        say()
    if len(names) > 1:
        show_lines([f"Connection {name}"])


def _show(state: AppState, connection: str, status: StoreStatus) -> None:
    """Print the findings, then the table of queues."""
    for finding in status.findings:
        show_lines([f"! {finding.title}", f"  {finding.detail} {finding.advice}".rstrip()])
    if not status.queues:  # the store could not be read
        return
    if status.findings:
        say()
    columns: tuple[str, ...] = ("Queue", "Ready", "Latency", "Delayed", "Running", "Paused", "Workers")
    rows = [_row(queue) for queue in status.queues]
    extra = {"In broker": [queue.size.in_broker for queue in status.queues]}
    extra["In line"] = [queue.size.waiting for queue in status.queues]
    for column, counts in extra.items():
        if any(counts):
            columns = (*columns, column)
            rows = [(*row, f"{count:,}") for row, count in zip(rows, counts, strict=True)]
    if status.rates:
        # Arrival rates are only known a minute after the first worker starts.
        is_known = any(rates.added is not None for rates in status.rates.values())
        columns = (*columns, "Jobs/min in / out" if is_known else "Jobs/min")
        rates = (status.rates.get(queue.name, QueueRates()) for queue in status.queues)
        rows = [(*row, _rates(each, with_added=is_known)) for row, each in zip(rows, rates, strict=True)]
    show_table(columns, rows)
    show_lines([_limiter(each) for each in status.limiters])
    if status.failed is not None:
        say(_failed(status.failed, qualify_command(state, connection, "flask jobs failed")))
    if status.last_hour is not None and (status.last_hour.outcomes or status.discarded):
        say(_last_hour(status.last_hour, status.discarded))


def _limiter(status: LimiterStatus) -> str:
    """Describe a backlog: ``The rate limit 'mail' (3 per minute) delays 497 jobs. The last starts in 3 h.``"""
    backlog = status.backlog
    limit = "" if status.limit is None else f" ({status.limit})"
    jobs = f"{backlog.jobs:,} job{'s' * (backlog.jobs > 1)}"
    start = relative(status.last_start, clock.now())
    if backlog.is_partial:
        jobs = f"at least {jobs}"
        start = f"{start} or later"
    return f"The rate limit {backlog.limiter!r}{limit} delays {jobs}. The last starts {start}."


def _failed(count: int, command: str) -> str:
    """Describe how many failed jobs are stored. Unlike the hourly count, this excludes retried and deleted jobs."""
    return f"{count:,} failed job{'s' * (count > 1)}: see `{command}`." if count else "No failed jobs."


def _last_hour(stats: JobStats, discarded: int) -> str:
    """Summarize the last hour: ``Last hour: 38,204 succeeded, 412 failed, wait p95 1.2 s, run p95 340 ms.``"""
    parts = [f"{stats.outcomes[DONE]:,} succeeded", f"{stats.outcomes[FAILED]:,} failed"]
    others = {
        "retried": stats.outcomes[RETRIED],
        "expired": stats.expired,
        "skipped": stats.outcomes[SKIPPED] - stats.expired,
        "discarded": discarded,
    }
    parts += [f"{count:,} {outcome}" for outcome, count in others.items() if count]
    for name, seconds in (("wait", stats.waits.quantile(0.95)), ("run", stats.runs.quantile(0.95))):
        if seconds is not None:
            parts.append(f"{name} p95 {short(seconds)}")
    return f"Last hour: {', '.join(parts)}."


class _WatchedConnection:
    """A connection under `--watch`. While its store is unavailable, it shows the last status and its age."""

    def __init__(self, state: AppState, name: str) -> None:
        self._state = state
        self._name = name
        self._check = clock.cached_for(
            lambda: check_server(name, state.connections.reader(name)), every=_STORE_CHECK_INTERVAL
        )
        self._last: tuple[float, StoreStatus] | None = None
        self._error: JobsError | None = None

    def refresh(self, *, is_alone: bool) -> None:
        """Read the status. An error that waiting cannot fix is raised if there is no other connection to watch."""
        connections = self._state.connections
        try:
            target = CommandTarget(self._state, connections.settings(self._name), connections.reader(self._name))
            read = _read(target, self._check())
        except JobsError as error:
            if is_alone and not isinstance(error, ConnectionLost | StoreRefused):
                raise
            self._error = error
        else:
            self._last = (clock.now(), read)
            self._error = None

    def show(self) -> None:
        """Print the result of the last refresh."""
        if self._error is not None:
            output.print_error(str(self._error))
        if self._last is None:
            return
        read_at, read = self._last
        if self._error is not None:
            say(f"{duration(clock.now() - read_at)} ago:\n")
        _show(self._state, self._name, read)


def _watch(state: AppState, names: Sequence[str]) -> None:
    """Redraw the status of these connections periodically."""
    watched = {name: _WatchedConnection(state, name) for name in names}
    try:
        while True:
            for connection in watched.values():
                connection.refresh(is_alone=len(names) == 1)
            click.clear()
            for name, connection in watched.items():
                _show_heading(name, names)
                connection.show()
            time.sleep(_REDRAW_INTERVAL)
    except KeyboardInterrupt:  # the normal way to exit
        return


def _row(queue: QueueStatus) -> tuple[str, ...]:
    ready, delayed, running = (f"{count:,}" for count in (queue.size.ready, queue.size.delayed, queue.size.reserved))
    oldest = duration(queue.latency) if queue.has_latency else "-"
    return queue.name, ready, oldest, delayed, running, _pause(queue), _WORKERS[queue.is_served]


def _rates(rates: QueueRates, *, with_added: bool) -> str:
    added = "-" if rates.added is None else f"{rates.added:,.0f}"
    return f"{added} / {rates.ended:,.0f}" if with_added else f"{rates.ended:,.0f}"


def _pause(queue: QueueStatus) -> str:
    if not queue.is_paused:
        return "no"
    return "until resumed" if queue.paused_until is None else f"for {duration(queue.paused_until - clock.now())}"
