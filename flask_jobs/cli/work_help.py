"""Lists the options of `work` and `serve` by purpose."""

from __future__ import annotations

from collections.abc import Iterable

import click

_SECTIONS = {
    "Queues": ("--connection", "--queue", "--pool", "--sleep", "--force"),
    "Concurrency": ("--processes", "--threads", "--balance", "--clear-in", "--jobs-each", "--total"),
    "Defaults for jobs": ("--tries", "--timeout", "--backoff"),
    "Stopping": ("--grace", "--stop-when-empty", "--once", "--max-jobs", "--max-time", "--give-up-after"),
    "Worker processes": ("--preload", "--in-process", "--start-timeout", "--recycle", "--memory", "--reload"),
    "Logging and monitoring": ("--health-port", "--heartbeat", "--name", "--verbose", "--json"),
}


def write_options(parameters: Iterable[click.Parameter], ctx: click.Context, formatter: click.HelpFormatter) -> None:
    """Write a section of the help for each purpose, followed by the remaining options."""
    records = {each.opts[0]: record for each in parameters if (record := each.get_help_record(ctx)) is not None}
    for title, flags in (*_SECTIONS.items(), ("Other options", [*records])):
        if listed := [records.pop(flag) for flag in flags if flag in records]:
            with formatter.section(title):
                formatter.write_dl(listed)
