"""The `locks` command group, which lists the locks, rate limits and circuits that block jobs, and frees them."""

from __future__ import annotations

import click

from .. import clock
from ..app_state import current_state
from ..driver.stored import StoredJob, StoredLine
from ..middleware.throttles_exceptions import CIRCUIT_PREFIX
from ..operations import documents
from ..operations.circuits import OpenCircuit, close_circuits, find_circuits, read_circuits
from ..operations.formatting import duration, format_job_count, relative
from ..operations.locks import find_locks, free_locks, lock_connection, read_lock_overview
from ..operations.rate_limits import LimiterBacklog
from ..serializer.metadata import named
from . import output, parameters
from .group import jobs_cli, without_command
from .output import confirm, exit_with, force_option, json_option, print_error, show_json, show_page, why_option
from .target import CommandTarget, connection_option


@jobs_cli.group(invoke_without_command=True)
@click.option("--limit", type=parameters.LIMIT, default=50, show_default=True, help="List at most this many of each.")
@connection_option
@json_option
@without_command
def locks(*, limit: int, connection: str | None, as_json: bool) -> None:
    """Show held locks, open circuits, and the jobs that are waiting for a lock or a rate limit.

    Without --connection it shows those of JOBS_STORE. The subcommand releases a lock or closes a circuit.
    """
    target = _target(connection)
    found = read_lock_overview(target, limit=limit)
    circuits, are_circuits_partial = read_circuits(target, limit=limit)
    if as_json:
        document = {
            "connection": target.name,
            "locks": [*map(documents.slot, found.locks)],
            "waiting": [*map(documents.slot, found.waiting)],
            "lines": [*map(documents.line, found.lines)],
            "limiters": [backlog.document() for backlog in found.limiters],
            "truncated": found.truncated,
            "circuits": [circuit.document() for circuit in circuits],
            "circuits_partial": are_circuits_partial,
        }
        show_json(document)
        return
    now = clock.now()
    rows = [
        ("lock", lock.key, lock.slot.job_id, _name(lock.job), f"ends {relative(lock.slot.until, now)}")
        for lock in found.locks
    ]
    rows += [_line_row(line, now) for line in found.lines]
    rows += [_limiter_row(backlog, now) for backlog in found.limiters]
    rows += [_circuit_row(circuit, now) for circuit in circuits]
    empty = "No locks are held, and no jobs are waiting for a rate limit."
    show_page(("Kind", "Key", "ID", "Job", "State"), rows, empty=empty)
    for kind in ("locks", "lines"):
        if kind in found.truncated:
            output.say(f"There are more {kind} than the {limit:,} listed. Raise --limit to see them.")
    if "limiters" in found.truncated:
        output.say("Only the first and last turns of the rate limits were read. Raise --limit to read more.")
    if are_circuits_partial:
        output.say("Some open circuits, or jobs that they delay, may be missing. Raise --limit to read more jobs.")


@locks.command()
@click.argument("key")
@why_option
@force_option
@connection_option
@json_option
def free(*, key: str, why: str, force: bool, connection: str | None, as_json: bool) -> None:
    """Release a lock, or close an open circuit and make its jobs due.

    Another job may then run concurrently with the lock's holder. A lock is released automatically when its job ends, or
    soon after its worker is killed.
    """
    target = _target(connection)
    found = find_locks(target, key)
    if not found and key.startswith(CIRCUIT_PREFIX):
        _close_circuit(target, key, why=why, force=force, as_json=as_json)
        return
    if not found:
        print_error(f"No job holds the lock {key!r} on connection {target.name!r}.")
        output.say(f"To close a circuit with this key, pass {CIRCUIT_PREFIX + key!r}.", err=True)
        exit_with(output.ERROR)
    holders = ", ".join(f"{lock.slot.job_id} ({_name(lock.job) or 'ended'})" for lock in found)
    if not confirm(f"release the lock {key!r} of {holders}", force=force):
        found = []
    freed = free_locks(target, found, by=target.operator, why=why)
    lines = [f"{key} is free: {lock.slot.job_id} held it." for lock in freed]
    target.report({"key": key, "freed": [lock.slot.job_id for lock in freed]}, *lines, as_json=as_json)


def _close_circuit(target: CommandTarget, key: str, *, why: str, force: bool, as_json: bool) -> None:
    circuits = find_circuits(target, key)
    if not circuits:
        print_error(f"No open circuit {key!r} was found on connection {target.name!r}. See `flask jobs locks`.")
        exit_with(output.ERROR)
    delayed = format_job_count(sum(circuit.delayed for circuit in circuits))
    is_confirmed = confirm(f"close the circuit {key!r} and make {delayed} due now", force=force)
    promoted = close_circuits(target, circuits, by=target.operator, why=why) if is_confirmed else 0
    lines = [f"The circuit {key} is closed: {format_job_count(promoted)} made due."] if is_confirmed else []
    target.report({"key": key, "freed": [], "closed": is_confirmed, "promoted": promoted}, *lines, as_json=as_json)


def _target(connection: str | None) -> CommandTarget:
    return CommandTarget.of(lock_connection(current_state()) if connection is None else connection)


def _name(job: StoredJob | None) -> str | None:
    return None if job is None else named(job.envelope)


def _limiter_row(backlog: LimiterBacklog, now: float) -> tuple[str, str, str, str | None, str]:
    state = f"{backlog.jobs:,} delayed, the last turn ends {relative(backlog.last_turn_ends, now)}"
    if backlog.is_partial:
        state = f"at least {state} or later"
    return "limit", backlog.limiter, backlog.last_job_id, None, state


def _circuit_row(circuit: OpenCircuit, now: float) -> tuple[str, str, str, str | None, str]:
    state = f"open {circuit.cause}, ends {relative(circuit.until, now)}, {circuit.delayed:,} delayed"
    return "circuit", circuit.key, circuit.job_id or "", circuit.job_name, state


def _line_row(line: StoredLine, now: float) -> tuple[str, str, str, str | None, str]:
    state = f"{line.waiting:,}{'+' * line.has_more} in line, the next for {duration(now - line.since)}"
    return "line", line.line.key, line.next_job.envelope.id, _name(line.next_job), state
