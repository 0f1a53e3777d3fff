"""Adds `--connection` to the commands that findings and explanations advise, so that their authors need not."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable
from dataclasses import replace

from ..app_state import AppState, BoundConnection
from .findings import Finding

_COMMAND = re.compile(r"`(flask jobs [a-z][^`]*)`")

# Without the option, these commands cover every connection in use.
_COVER_ALL = {"check", "restart", "status"}

# The dashboard has no such option, and locks are kept in `JOBS_STORE`, whichever connection their jobs use.
_INDEPENDENT = {"dashboard", "locks"}


def qualify_command(state: AppState, connection: str, command: str) -> str:
    """Add `--connection` to a `flask jobs` command that would otherwise miss this connection."""
    own, separator, rest = command.partition(" -- ")
    _, _, name, *arguments = own.split()
    is_chosen = any(argument.partition("=")[0] in ("--connection", "--pool") for argument in arguments)
    if connection == state.config.default or is_chosen or name in _INDEPENDENT:
        return command
    if name in _COVER_ALL and connection in state.stored_connections():
        return command
    return f"{own} --connection {shlex.quote(connection)}{separator}{rest}"


def qualify_advice(bound: BoundConnection, text: str) -> str:
    """Apply `qualify_command` to each command that the text has in backticks."""
    return _qualify_text(bound.state, bound.name, text)


def qualify_findings(state: AppState, findings: Iterable[Finding], connection: str | None = None) -> list[Finding]:
    """Qualify the commands that findings advise. `connection` applies to the findings that name none."""
    qualified = []
    for finding in findings:
        name = finding.connection or connection or state.config.default
        # A driver's message includes its advice. Other problems may quote a job's error, which must stay as it is.
        problem = _qualify_text(state, name, finding.problem) if finding.kind == "store" else finding.problem
        qualified.append(replace(finding, problem=problem, advice=_qualify_text(state, name, finding.advice)))
    return qualified


def _qualify_text(state: AppState, connection: str, text: str) -> str:
    return _COMMAND.sub(lambda found: f"`{qualify_command(state, connection, found[1])}`", text)
