"""Command output: text, tables, JSON, confirmation prompts and exit codes."""

from __future__ import annotations

import json
import os
import shutil
import signal
import sys
import textwrap
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import FrameType
from typing import TYPE_CHECKING, Any, TextIO

import click

from ..operations.formatting import format_job_count as format_job_count
from ..operations.formatting import iso as iso
from ..operations.formatting import plain as plain
from ..worker.stopping import StopReason

if TYPE_CHECKING:
    from rich.console import Console


OK = 0
"""The command succeeded. A worker exits with this code if a signal stopped it or it ran out of work."""

ERROR = 1
"""The command partly failed because of an unknown id, a rejected action or a library error. The rest was completed."""

STORE_UNAVAILABLE = StopReason.STORE_UNAVAILABLE.exit_code
"""A worker exited because the store was unavailable for too long."""

INTERRUPTED = 130
"""A signal interrupted the command. Running it again completes the work."""

json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON document on stdout, nothing else.")

force_option = click.option("--force", is_flag=True, help="Do not ask for confirmation; required without a terminal.")

why_option = click.option("--why", default="", metavar="TEXT", help="The reason, for the audit log.")

Row = Mapping[str, Any]

PIPE_WIDTH = 1_000
"""The width of a table that is piped to another program."""

ID_WIDTH = 36
"""The length of a job id."""

_MIN_LAST_CELL_WIDTH = 40
"""The minimum width of a table's last column. To make room for it, the job name is moved below the id."""


def describe_declared(jobs: int, schedules: int) -> str:
    """Return a sentence with the numbers of jobs and schedules, which shows if a module was never imported."""
    jobs_text = "1 job" if jobs == 1 else f"{jobs} jobs"
    schedules_text = "1 schedule" if schedules == 1 else f"{schedules} schedules"
    return f"Found {jobs_text} and {schedules_text}."


def say(text: str = "", *, err: bool = False) -> None:
    """Print text. On a terminal, long lines are wrapped at word boundaries."""
    # Pass the stream explicitly, or click would replace an ASCII stream with its own UTF-8 stream.
    stream = sys.stderr if err else sys.stdout
    click.echo(wrap_text(text) if is_terminal(stream) else text, file=stream)


def print_error(message: str) -> None:
    """Print an error message on stderr."""
    say(f"Error: {message}", err=True)


def progress(message: str) -> None:
    """Print a progress message on stderr."""
    say(f"{message} …", err=True)


def exit_with(code: int) -> None:
    """Exit with this code, unless it is `OK`."""
    if code != OK:
        raise click.exceptions.Exit(code)


def confirm(what: str, *, force: bool) -> bool:
    """Prompt for confirmation, unless `force` is set. Exit with an error if there is no terminal to prompt on."""
    if force:
        return True
    if not sys.stdin.isatty():
        print_error(f"This would {what}. Cannot prompt without a terminal: add --force to skip confirmation.")
        raise click.exceptions.Exit(ERROR)
    # Prompt on stderr, so that stdout contains only the command's result.
    try:
        return click.confirm(f"This will {what}. Continue?", err=True)
    except click.Abort:
        raise KeyboardInterrupt from None  # click raises Abort for Ctrl-C


def confirm_deletion(jobs: str, *, force: bool) -> bool:
    """Confirm the deletion of these jobs. The prompt warns that later jobs in their chains are deleted too."""
    return confirm(f"delete {jobs}, and the later jobs of any chain this ends", force=force)


def show_json(document: Row) -> None:
    """Print the document as ASCII-only JSON, which is safe in any terminal or pipe encoding."""
    click.echo(json.dumps(document, indent=2))


def show_json_with(document: Row, key: str, items: Iterable[Row], closing: Iterable[tuple[str, Any]] = ()) -> None:
    """Print the document, streaming `items` as a list under `key`.

    `closing` yields the entries that follow the list. The output is valid JSON even if `items` raises.
    """
    click.echo(f"{json.dumps(document, indent=2)[:-2]},\n  {json.dumps(key)}: [", nl=False)
    separator = ""
    try:
        for item in items:
            click.echo(f"{separator}\n    {json.dumps(item)}", nl=False)
            separator = ","
    finally:
        click.echo("\n  ]" if separator else "]", nl=False)
        for name, value in closing:
            click.echo(f",\n  {json.dumps(name)}: {json.dumps(value)}", nl=False)
        click.echo("\n}")


def show_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print a table that fits the terminal. Long cells are wrapped, never truncated.

    On a narrow terminal, a job's id and name share a column. In a pipe the width is `PIPE_WIDTH`, unless the COLUMNS
    environment variable is set.
    """
    # Imported here, because a worker shows no tables and should start fast.
    from rich.box import SIMPLE_HEAD
    from rich.table import Table
    from rich.text import Text

    console = _console()
    lines = [[plain(cell) for cell in row] for row in (columns, *rows)]
    if "ID" in columns and _needed_width(lines) > console.width:
        lines = [_with_name_below_id(line, columns.index("ID")) for line in lines]
    headers, *cells = lines
    table = Table(box=SIMPLE_HEAD, padding=(0, 1, 0, 0), pad_edge=False, show_edge=False)
    for header in headers:
        table.add_column(header, overflow="fold", width=ID_WIDTH if header.startswith("ID") else None)
    for line in cells:
        table.add_row(*map(Text, line))
    console.print(table)


def show_page(columns: Sequence[str], rows: Sequence[Sequence[object]], *, empty: str, more: str = "") -> None:
    """Print a table, or the message `empty` if there are no rows. `more` is the option that selects the next page."""
    if not rows:
        say(empty)
        return
    show_table(columns, rows)
    if more:
        say(f"For more: {more}")


def show_facts(facts: Iterable[tuple[str, object]]) -> None:
    """Print names and values in two columns. Long values are wrapped."""
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, show_header=False, pad_edge=False)
    table.add_column(no_wrap=True, style="bold")
    table.add_column(overflow="fold")
    for name, value in facts:
        table.add_row(Text(plain(name)), Text(plain(value)))
    _console().print(table)


def show_lines(lines: Iterable[str]) -> None:
    """Print untrusted lines, such as the error messages of jobs, with control characters escaped."""
    for line in lines:
        say(plain(line))


def is_terminal(stream: TextIO | None) -> bool:
    """Whether the stream is a terminal. A standard stream may be None if the process was started without it."""
    return stream is not None and stream.isatty()


def wrap_text(text: str) -> str:
    """Wrap the text to the terminal width at word boundaries, indenting continuation lines."""
    width = shutil.get_terminal_size().columns
    return "\n".join(_wrap_line(line, width) for line in text.split("\n"))


def _wrap_line(line: str, width: int) -> str:
    if len(line) <= width:
        return line
    words = textwrap.TextWrapper(width, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False)
    return words.fill(line)


def _needed_width(lines: Sequence[Sequence[str]]) -> int:
    """Return the terminal width needed to show each row on one line."""
    *widths, last = (max(map(len, cells)) for cells in zip(*lines, strict=True))
    return sum(widths) + len(widths) + min(last, _MIN_LAST_CELL_WIDTH)


def _with_name_below_id(line: Sequence[str], position: int) -> list[str]:
    """Merge the id and the adjacent name into one cell."""
    first, second = (position, position + 1) if position == 0 else (position - 1, position)
    name = line[second if first == position else first]
    return [*line[:first], "\n".join(filter(None, (line[position], name))), *line[second + 1 :]]


def _console() -> Console:
    from rich.console import Console

    # Create a new console each time, because stdout may have been replaced.
    width = None if sys.stdout.isatty() or "COLUMNS" in os.environ else PIPE_WIDTH
    return Console(width=width, highlight=False, markup=False, emoji=False, soft_wrap=False)


_STEP_PAUSE = 0.01
"""The pause between steps, in seconds. Without it, other processes could rarely acquire the SQLite file lock."""


class Interruption:
    """Context manager that lets a command complete its current step after Ctrl-C.

    The first Ctrl-C only sets `requested`; the second one raises `KeyboardInterrupt`.
    """

    def __init__(self) -> None:
        self.requested = False
        self._has_started = False
        self._handles_sigint = threading.current_thread() is threading.main_thread()

    def allows_next_step(self) -> bool:
        """Return whether to start another step. Sleep between steps to let other processes use the store."""
        if self._has_started and not self.requested:
            time.sleep(_STEP_PAUSE)
        self._has_started = True
        return not self.requested

    def with_progress(self, verb: str, kind: str = "") -> Callable[[int], bool]:
        """Return a `should_continue` callback for a bulk action, which prints how many jobs are done."""

        def should_continue(done: int) -> bool:
            progress(f"{format_job_count(done, kind)} {verb}")
            return self.allows_next_step()

        return should_continue

    def __enter__(self) -> Interruption:
        if self._handles_sigint:
            self._previous = signal.signal(signal.SIGINT, self._on_interrupt)
        return self

    def __exit__(self, *exception: object) -> None:
        if self._handles_sigint:
            signal.signal(signal.SIGINT, self._previous)

    def _on_interrupt(self, number: int, frame: FrameType | None) -> None:
        if self.requested:
            raise KeyboardInterrupt
        self.requested = True
