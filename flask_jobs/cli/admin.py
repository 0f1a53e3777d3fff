"""The `dispatch`, `restart` and `init-db` commands."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

import click

from ..app_state import current_state
from ..dispatch.results import Options
from ..driver import KeepsLocks, KeepsTables
from ..errors import ConnectionLost, JobsError, StoreRefused
from ..operations.jobs.browsing import group_new_failures
from ..operations.jobs.fields import job_class, make_job
from ..operations.notes.audit_log import Action, record_action
from ..operations.notes.control_commands import broadcast_restart
from ..registry.options import read_option
from ..worker import stopping
from . import parameters
from .fields import read_fields
from .group import jobs_cli
from .output import ERROR, OK, exit_with, format_job_count, json_option, print_error, progress, say, show_json
from .queue_option import QueueOption
from .target import CommandTarget, connection_option, with_target

# The interval between progress messages while existing failed jobs are being grouped by cause.
_GROUP_SECONDS = 5.0


@jobs_cli.command(context_settings={"allow_extra_args": True})  # extra arguments are rejected below, with a hint
@click.argument("name")
@click.option("--field", "pairs", multiple=True, metavar="KEY=VALUE", help="Set one field: @model:key, JSON, or text.")
@click.option("--json-fields", metavar="JSON", help="Set fields from one JSON object.")
@click.option(
    "--queue", cls=QueueOption, type=parameters.queue, help="Push to this queue instead of the job's own queue."
)
@click.option("--delay", type=parameters.seconds, help="Delay the job by this many seconds.")
@click.option(
    "--id", "job_id", type=parameters.job_id, metavar="UUID", help="Use this job id. Repeating it stores no second job."
)
@connection_option
@json_option
def dispatch(
    *,
    name: str,
    pairs: Sequence[str],
    json_fields: str | None,
    queue: str | None,
    delay: float | None,
    job_id: str | None,
    connection: str | None,
    as_json: bool,
) -> None:
    """Dispatch a job by its registered NAME.

    The fields are the arguments of the job's class or function. @order:7 stands for the row with key 7 of the model
    registered as "order". Other values are converted to the type in the annotation: a date, a member of an enum, a
    number, or text. Without an annotation a value is read as JSON, or as text if it is not valid JSON.
    """
    if extra := click.get_current_context().args:
        fields = [f"--field {shlex.quote(argument)}" for argument in extra if "=" in argument]
        form = " ".join(fields) or "--field 'KEY=VALUE'"
        raise click.UsageError(f"Got unexpected arguments ({' '.join(extra)}). Write fields as {form}")
    state = current_state()
    cls = job_class(state.registry, name)
    job = make_job(cls, name, read_fields(state, pairs, json_fields))
    target = CommandTarget.of(connection or read_option(job, "connection"))
    target.warn_of_misspelling(queue)
    # The command never commits, so a job deferred until commit would never be pushed.
    options = Options(queue, target.name, delay, after_commit=False, id=job_id)
    dispatched = state.dispatcher.dispatch(job, options)
    if as_json:
        status = dispatched.status.value
        show_json({"connection": target.name, "id": dispatched.id, "name": name, "status": status})
        return
    click.echo(f"{dispatched.id} {dispatched.status.value}: {name} on connection {target.name}")


@jobs_cli.command()
@connection_option
@json_option
def restart(*, connection: str | None, as_json: bool) -> None:
    """Ask all workers to stop after their current job.

    Their process manager then starts them again, with the new code and settings. The command does not wait for that. It
    applies to every connection named in the app's settings or jobs, unless you pass --connection.

    While a long job delays the restart, the other workers keep serving the queues, possibly with the old code.
    """
    state = current_state()
    names = [connection] if connection is not None else state.stored_connections() or [state.config.default]
    requested = _request_restarts(names)
    is_done = bool(requested) and all(requested.values())
    if as_json:
        each = [{"connection": name, "asked": was_requested} for name, was_requested in requested.items()]
        show_json({"connection": names[0], "asked": is_done, "connections": each})
    elif names := [name for name, was_requested in requested.items() if was_requested]:
        which = "connection" if len(names) == 1 else f"{len(names)} connections:"
        say(
            f"Workers of {which} {', '.join(names)} will stop after their current job; "
            "their process manager starts them again."
        )
        say("If a long job delays that, the other workers keep running the old code until it is done.")
    exit_with(OK if is_done else ERROR)


def _request_restarts(names: Sequence[str]) -> dict[str, bool]:
    """Request a worker restart on each connection, and return whether each request succeeded, keyed by connection.

    With a single connection, errors are raised. With several, errors are printed and the remaining ones are tried.
    """
    requested: dict[str, bool] = {}
    for name in names:
        try:
            target = CommandTarget.of(name)
            stopping.request_restart(target.require(KeepsLocks, "tell workers to restart").store)
            broadcast_restart(target.driver, by=target.operator)
            record_action(target.driver, Action(target.operator, "restart", "all workers"))
            requested[name] = True
        except JobsError as error:
            if len(names) == 1:
                raise
            print_error(f"The workers of connection {name} were not asked to restart: {error}")
            # Only store errors fail the command. A connection may just be unusable on this host, for example because
            # its client package is not installed.
            if isinstance(error, ConnectionLost | StoreRefused):
                requested[name] = False
    return requested


@jobs_cli.command("init-db")
@click.option("--sql", is_flag=True, help="Print the SQL statements instead of running them.")
@with_target
def init_db(*, sql: bool, target: CommandTarget, as_json: bool) -> None:
    """Create a connection's missing tables and upgrade its existing ones."""
    driver = target.driver if isinstance(target.driver, KeepsTables) else None
    if sql:
        statements = "" if driver is None else driver.create_sql()
        show_json({"connection": target.name, "sql": statements}) if as_json else click.echo(statements.rstrip())
        return
    store = target.location
    if not as_json:
        say(f"Store of connection {target.name}: {store}", err=True)
    message = f"Connection {target.name} (driver {target.settings.driver}) needs no tables."
    if driver is not None:
        driver.create_tables()
        while grouped := group_new_failures(driver, seconds=_GROUP_SECONDS):
            progress(f"{format_job_count(grouped, 'failed')} grouped by their cause")
        message = f"The tables of connection {target.name} are ready."
    target.report({"driver": target.settings.driver, "ready": True, "store": store}, message, as_json=as_json)
