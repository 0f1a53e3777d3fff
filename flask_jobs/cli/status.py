"""The `status` command, which shows alerts and the state of the queues."""

from __future__ import annotations

import time
from dataclasses import replace

import click

from .. import clock
from ..errors import ConnectionLost, StoreRefused
from ..execution.attempt_log import DONE, FAILED, RETRIED
from ..operations.formatting import duration, short
from ..operations.health.checks import check_server
from ..operations.health.status import StoreStatus, read_status
from ..operations.notes.queue_sizes import QueueRates
from ..operations.notes.stats import JobStats
from ..operations.queues import QueueStatus
from . import output
from .group import jobs_cli
from .output import exit_with, json_option, say, show_json, show_lines, show_table
from .target import CommandTarget, connection_option

# Seconds between `--watch` redraws, and between store checks, which inspect every table.
_REDRAW_INTERVAL, _STORE_CHECK_INTERVAL = 2.0, 30.0

_WORKERS = {True: "yes", False: "none", None: "-"}
"""The text of the "Workers" column, keyed by whether live workers serve the queue."""


@jobs_cli.command()
@click.option("--check", is_flag=True, help="Exit with code 1 if something needs attention.")
@click.option("--watch", is_flag=True, help="Refresh every two seconds, until Ctrl-C.")
@connection_option
@json_option
def status(*, check: bool, watch: bool, connection: str | None, as_json: bool) -> None:
    """Show what needs attention, and each queue's job counts."""
    if watch and (check or as_json):
        raise click.UsageError("--watch cannot be combined with --check or --json.")
    target = CommandTarget.of(connection)
    if watch:
        _watch(target)
        return
    store_findings = check_server(target.name, target.driver)
    read = read_status(target, store_findings)
    if as_json:
        show_json(read.document(target.settings))
    else:
        _show(read)
    exit_with(output.ERROR if check and read.findings else output.OK)


def _show(status: StoreStatus) -> None:
    """Print the findings, then the table of queues."""
    for finding in status.findings:
        show_lines([f"! {finding.title}", f"  {finding.detail} {finding.advice}".rstrip()])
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
    if status.failed is not None:
        say(_failed(status.failed))
    if status.last_hour is not None and status.last_hour.outcomes:
        say(_last_hour(status.last_hour))


def _failed(count: int) -> str:
    """Describe how many failed jobs are stored. Unlike the hourly count, this excludes retried and deleted jobs."""
    return f"{count:,} failed job{'s' * (count > 1)}: see `flask jobs failed`." if count else "No failed jobs."


def _last_hour(stats: JobStats) -> str:
    """Summarize the last hour: ``Last hour: 38,204 done, 412 failed, wait p95 1.2 s, run p95 340 ms.``"""
    parts = [f"{stats.outcomes[outcome]:,} {outcome}" for outcome in (DONE, FAILED)]
    if retried := stats.outcomes[RETRIED]:
        parts.append(f"{retried:,} retried")
    for name, seconds in (("wait", stats.waits.quantile(0.95)), ("run", stats.runs.quantile(0.95))):
        if seconds is not None:
            parts.append(f"{name} p95 {short(seconds)}")
    return f"Last hour: {', '.join(parts)}."


def _watch(target: CommandTarget) -> None:
    """Redraw the status periodically. While the store is unavailable, show the last status and its age."""
    target = replace(target, driver=target.state.connections.reader(target.name))
    check = clock.cached_for(lambda: check_server(target.name, target.driver), every=_STORE_CHECK_INTERVAL)
    last: tuple[float, StoreStatus] | None = None
    try:
        while True:
            try:
                read = read_status(target, check())
            except (ConnectionLost, StoreRefused) as error:
                click.clear()
                output.print_error(str(error))
                if last is not None:
                    say(f"{duration(clock.now() - last[0])} ago:\n")
                    _show(last[1])
            else:
                last = clock.now(), read
                click.clear()
                _show(read)
            time.sleep(_REDRAW_INTERVAL)
    except KeyboardInterrupt:  # the normal way to exit
        return


def _row(queue: QueueStatus) -> tuple[str, ...]:
    ready, delayed, running = (f"{count:,}" for count in (queue.size.ready, queue.size.delayed, queue.size.reserved))
    oldest = duration(queue.waiting) if queue.has_latency else "-"
    return queue.name, ready, oldest, delayed, running, _pause(queue), _WORKERS[queue.is_served]


def _rates(rates: QueueRates, *, with_added: bool) -> str:
    added = "-" if rates.added is None else f"{rates.added:,.0f}"
    return f"{added} / {rates.ended:,.0f}" if with_added else f"{rates.ended:,.0f}"


def _pause(queue: QueueStatus) -> str:
    if not queue.is_paused:
        return "no"
    return "until resumed" if queue.paused_until is None else f"for {duration(queue.paused_until - clock.now())}"
