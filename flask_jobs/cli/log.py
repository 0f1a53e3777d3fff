"""The `log` command, which shows the audit log."""

from __future__ import annotations

import click

from .. import clock
from ..driver import KeepsNotes
from ..operations import documents
from ..operations.formatting import relative
from ..operations.notes.audit_log import Action, read_actions
from . import parameters
from .group import jobs_cli
from .output import show_json, show_page
from .target import CommandTarget, with_target


@jobs_cli.command("log")
@click.option("--limit", type=parameters.LIMIT, default=50, show_default=True, help="List at most this many actions.")
@click.option("--before", metavar="KEY", help="List the actions before this one.")
@with_target
def show_log(*, limit: int, before: str | None, target: CommandTarget, as_json: bool) -> None:
    """Show the audit log of command-line and dashboard actions, newest first."""
    actions = read_actions(target.require(KeepsNotes, "keep an audit log"), before=before, limit=limit)
    if as_json:
        show_json({"connection": target.name, "actions": [documents.action(action) for action in actions]})
        return
    now = clock.now()
    rows = [_row(action, now) for action in actions]
    more = f"--before {actions[-1].key}" if len(actions) == limit else ""
    show_page(("When", "Who", "Action", "On", "Jobs", "Reason"), rows, empty="No actions.", more=more)


def _row(action: Action, now: float) -> tuple[object, ...]:
    refused = f"not done: {action.refused}" if action.refused else ""
    reason = "; ".join(filter(None, (action.why, refused))) or None
    when = relative(action.at, now)
    return when, action.who, action.what, action.subject, action.count, reason
