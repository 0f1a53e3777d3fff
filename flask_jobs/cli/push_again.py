"""The `push-again` command, which recovers jobs from the `flask_jobs.recovery` log after a post-commit push failed."""

from __future__ import annotations

import gzip
import json
import re
import sys
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, BinaryIO, cast

import click

from .. import clock
from ..app_state import AppState, current_state
from ..dispatch.dispatcher import REPUSH_RETENTION
from ..dispatch.recovery import NOT_CANCELLED, NOT_STORED, Record, package_of, read_record
from ..dispatch.results import Options, Status
from ..driver import KeepsLocks
from ..driver.pushes import Package, pushes_in
from ..errors import ConnectionLost, InvalidArgument, JobsError
from ..operations.notes.audit_log import Action, record_action
from . import output
from .group import jobs_cli
from .output import Interruption, exit_with, json_option, print_error, show_json
from .target import CommandTarget

_OUTCOMES = ("pushed", "stored before", "duplicate", "cancelled", "not waiting")


@jobs_cli.command("push-again")
@click.argument("logs", nargs=-1, type=click.Path(exists=True, dir_okay=False, allow_dash=True), metavar="[LOG...]")
@click.option("--connection", metavar="NAME", help="Push to this connection instead of the one in each record.")
@click.option("--allow-repeats", is_flag=True, help="Also push old jobs that may already have been stored and run.")
@json_option
def push_again(*, logs: Sequence[str], connection: str | None, allow_repeats: bool, as_json: bool) -> None:
    """Push the jobs that could not be stored after a commit.

    The command reads log files, or standard input, and ignores all lines but those of the logger flask_jobs.recovery.
    Each job keeps its id and is stored once, so the command can be run again to push what is left.
    """
    if not logs and sys.stdin is not None and sys.stdin.isatty():
        raise click.UsageError("Name a log file, or pipe one to the command.")
    if connection is not None:
        CommandTarget.of(connection)  # an unknown connection is a usage error
    run = RecoveryRun(current_state(), connection, allow_repeats=allow_repeats, quiet=as_json)
    run.read(logs or ["-"])
    with Interruption() as interruption:
        run.push(interruption)
    run.record_actions()
    run.show()


@dataclass(slots=True)
class RecoveryRun:
    """A single run of `push-again`, which reads the records, pushes their jobs and collects the results."""

    state: AppState
    connection: str | None
    allow_repeats: bool
    quiet: bool
    groups: dict[str, tuple[str, list[Record]]] = field(default_factory=dict)
    """The records of each job, chain, batch or cancellation, after the file and line of the first record."""
    done: dict[str, list[str]] = field(default_factory=dict)
    done_on: dict[str, list[str]] = field(default_factory=dict)
    refused: list[dict[str, str]] = field(default_factory=list)
    unavailable: dict[str, list[str]] = field(default_factory=dict)
    interrupted: bool = False

    def read(self, logs: Sequence[str]) -> None:
        """Read the recovery records from these log files. A job that was logged several times is only counted once."""
        for path in logs:
            try:
                with _opened(path) as log:
                    for number, text in _records_in(log):
                        self._add(f"{path}, line {number}", text)
            except (OSError, EOFError, zlib.error) as error:
                self._reject(path, f"the file cannot be read completely ({error}).")

    def push(self, interruption: Interruption) -> None:
        """Replay the pushes and cancellations in log order, continuing after errors."""
        for location, records in self.groups.values():
            if interruption.requested:
                self.interrupted = True
                return
            connection = self.connection or records[0].connection
            if connection in self.unavailable:
                self.unavailable[connection].append(records[0].id)
                continue
            try:
                self._repeat(records, connection)
                self.done_on.setdefault(connection, []).append(records[0].id)
            except ConnectionLost as error:
                # Skip this connection's remaining jobs, because each would wait for the same unavailable store.
                self.unavailable[connection] = [records[0].id]
                print_error(f"{location}: {error}")
            except JobsError as error:
                self._reject(location, str(error))

    def record_actions(self) -> None:
        """Write an audit log entry for each affected connection."""
        for connection, ids in self.done_on.items():
            target = CommandTarget.of(connection)
            action = Action(target.operator, "push-again", "jobs of a log", len(ids), tuple(ids))
            record_action(target.driver, action)

    def show(self) -> None:
        """Print the results, and exit with an error code if any work is left."""
        left = [job_id for ids in self.unavailable.values() for job_id in ids]
        if self.quiet:
            results: dict[str, Any] = {name.replace(" ", "_"): self.done.get(name, []) for name in _OUTCOMES}
            show_json({**results, "left": left, "refused": self.refused, "interrupted": self.interrupted})
        else:
            counts = {**{name: len(ids) for name, ids in self.done.items()}, "left": len(left)}
            parts = [f"{count:,} {name}" for name, count in [*counts.items(), ("refused", len(self.refused))] if count]
            click.echo(f"{', '.join(parts)}." if parts else "The log has no job to push again.")
        if self.interrupted:
            exit_with(output.INTERRUPTED)
        exit_with(output.ERROR if left or self.refused else output.OK)

    def _add(self, location: str, text: str) -> None:
        try:
            record = read_record(text)
        except InvalidArgument as error:
            self._reject(location, str(error))
            return
        key = record.whole or (record.id if record.push is not None else f"cancel {record.id}")
        _, records = self.groups.setdefault(key, (location, []))
        if all((known.id, known.running) != (record.id, record.running) for known in records):
            records.append(record)

    def _repeat(self, records: Sequence[Record], connection: str) -> None:
        first = records[0]
        options = Options(connection=connection, after_commit=False)
        if first.push is None:
            result = self.state.dispatcher.cancel(first.id, options, running=any(one.running for one in records))
            self._record("cancelled" if result else "not waiting", first.id)
            return
        package = package_of(records)
        self._check(package, first, connection)
        (item,) = self.state.dispatcher.push_packages([package], options)
        if item.result.status is Status.DUPLICATE:
            self._record("duplicate", item.result.id, f" of {item.result.holder}, which holds its unique key")
        else:
            self._record("pushed" if item.stored else "stored before", item.result.id)

    def _check(self, package: Package, first: Record, connection: str) -> None:
        """Raise `InvalidArgument` if a job was corrupted in the log, or might run twice."""
        for push in pushes_in(package):
            description = self.state.serializer.describe(push.envelope)
            if description["version"] is None:
                raise InvalidArgument(f"{push.envelope.name} {push.envelope.id}: {description['problem']}")
        remembered_for = self.state.connections.settings(connection).remember_ids
        if not first.may_be_stored and isinstance(self.state.connections.driver(connection), KeepsLocks):
            remembered_for = REPUSH_RETENTION
        if not self.allow_repeats and (first.at is None or clock.now() - first.at > remembered_for):
            raise InvalidArgument(
                f"{first.id} may have been stored already, and the store no longer remembers ids of this age. Check "
                "whether the job has run; if it has not, add --allow-repeats."
            )

    def _record(self, outcome: str, job_id: str, details: str = "") -> None:
        self.done.setdefault(outcome, []).append(job_id)
        if not self.quiet:
            click.echo(f"{job_id} {outcome}{details}")

    def _reject(self, location: str, reason: str) -> None:
        self.refused.append({"place": location, "reason": reason})
        print_error(f"{location}: {reason}")


_GZIP = b"\x1f\x8b"

# A recovery record either follows a known log message or is alone on its line. The message may have any prefix, and any
# separators between its words.
_MESSAGES = "|".join(r"\W+".join(message.split()) for message in (NOT_STORED, NOT_CANCELLED))
_RECORD_START = re.compile(rf"(?:{_MESSAGES})\s*" + r'|^\W*(?=\{"connection")')

# CSV escapes quotes by doubling them.
_IN_CSV = re.compile(r'\{\\*""')

_JSON_LEVELS = 5
"""The maximum depth of JSON string nesting. Each tool in a log pipeline may wrap the line in another JSON string."""

_decode = json.JSONDecoder().raw_decode


@contextmanager
def _opened(path: str) -> Iterator[BinaryIO]:
    """Open the log at this path, and decompress it if it is a gzip file. ``-`` is standard input."""
    if path == "-":
        yield sys.stdin.buffer
        return
    with open(path, "rb") as file:
        is_compressed = file.read(2) == _GZIP
        file.seek(0)
        with gzip.open(file) if is_compressed else file as log:
            yield cast("BinaryIO", log)


def _records_in(file: BinaryIO) -> Iterator[tuple[int, str]]:
    """Return the line number and text of each record. The text may have unrelated trailing content."""
    for number, line in enumerate(file, start=1):
        # Records are ASCII, so removing zero bytes decodes UTF-16, even in a file that mixes encodings.
        text = line.replace(b"\0", b"").decode("utf-8", "replace").replace("\N{NO-BREAK SPACE}", " ")
        for found in _RECORD_START.finditer(text):
            yield number, _unquoted(text[found.end() :])


def _unquoted(text: str) -> str:
    """Strip CSV quoting and JSON string escaping to recover the text that was logged."""
    if _IN_CSV.match(text):
        text = text.replace('""', '"')
    for _ in range(_JSON_LEVELS):
        if text.startswith('{"'):
            break
        try:
            text = _decode(f'"{text}')[0]
        except ValueError:
            break
    return text
