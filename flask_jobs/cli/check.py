"""The `check` command, which validates an app's jobs, settings and stores."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stderr
from io import StringIO

import click
from flask import current_app
from flask.cli import ScriptInfo

from ..app_state import AppState, current_state
from ..config import WITHOUT_STORE
from ..errors import JobsError
from ..operations import documents
from ..operations.checks.catalog import CheckResult, run_checks
from ..operations.checks.deployment import Deployment, WorkerPlan
from ..operations.findings import Finding
from . import output, parameters
from .group import jobs_cli
from .output import exit_with, json_option, say, show_json, show_lines
from .parameters import is_given
from .pools import read_pools
from .target import CommandTarget, connection_option
from .work import validate_options, work


@jobs_cli.command(with_appcontext=False)
@click.option("--no-store", is_flag=True, help="Check only code and settings, without connecting to a store.")
@click.option(
    "--timeout", type=parameters.seconds, default=60, show_default=True, help="The --timeout of your workers."
)
@click.option("--grace", type=parameters.seconds, default=30, show_default=True, help="The --grace of your workers.")
@click.option("--threads", type=parameters.Number(1, 256), help="The --threads of your workers.")
@click.option(
    "--processes", type=parameters.process_range, metavar="N or MIN-MAX", help="The --processes of your workers."
)
@connection_option
@json_option
@click.pass_context
def check(
    context: click.Context,
    *,
    no_store: bool,
    timeout: float,
    grace: float,
    threads: int | None,
    processes: tuple[int, int] | None,
    connection: str | None,
    as_json: bool,
) -> None:
    """Check jobs, settings and stores. The exit code is 1 if something is wrong.

    Each finding says what is wrong, where, and what to do. Without --connection the command checks all connections that
    the app's settings or its jobs name.
    """
    stores: dict[str, str] = {}
    skipped: dict[str, list[str]] = {}
    counts: dict[str, int] = {}
    try:
        state = _load_state(context)
        connections = state.stored_connections() if connection is None else [CommandTarget.of(connection).name]
    except JobsError as error:  # invalid names or settings prevent the app from loading
        connections, results = [], [CheckResult("settings", Finding("settings", str(error)))]
    else:
        given_timeout = timeout if is_given("timeout") else None
        process_range = None if processes is None else f"{processes[0]}-{processes[1]}"
        options = {"timeout": given_timeout, "threads": threads, "processes": process_range}
        plans, refusals = _plan_workers(state, connections, options)
        deployment = Deployment(
            state,
            connections,
            plans,
            grace=grace,
            is_grace_explicit=is_given("grace"),
            refusals=refusals,
            timeout=given_timeout,
            uses_stores=not no_store,
        )
        results, skipped = run_checks(deployment)
        stores = {bound.name: bound.location for bound in deployment.configured}
        counts["jobs"], counts["schedules"] = state.registry.count_declared()
    if as_json:
        document = {"connections": connections, "stores": stores, **counts, **_serialize(results)}
        show_json({**document, "skipped": skipped} if skipped else document)
    else:
        if counts:
            say(output.describe_declared(counts["jobs"], counts["schedules"]), err=True)
        _show(results, stores)
        for target, names in skipped.items():
            say(f"Checks that could not run on {target}: {', '.join(names)}.", err=True)
    exit_with(output.OK if all(result.is_warning for result in results) else output.ERROR)


def _plan_workers(
    state: AppState, connections: Sequence[str], options: Mapping[str, object]
) -> tuple[dict[str, WorkerPlan], list[str]]:
    """Let `work` validate itself for each connection. Return its plans, and its reasons for refusing to start."""
    plans = {}
    refusals = []

    @contextmanager
    def noting_refusal() -> Iterator[None]:
        try:
            # Its warnings are about one command, such as the pools that it leaves out.
            with redirect_stderr(StringIO()):
                yield
        except JobsError as error:
            refusals.append(str(error))
        except click.UsageError as error:
            refusals.append(f"`flask jobs work` rejects its FLASK_JOBS_WORK_ variables. {error.format_message()}")

    with noting_refusal():
        read_pools(work)
    for name in connections:
        if state.config.connection(name).driver not in WITHOUT_STORE:
            with noting_refusal():
                plans[name] = _plan_connection(name, options)
    return plans, list(dict.fromkeys(refusals))


def _plan_connection(name: str, options: Mapping[str, object]) -> WorkerPlan:
    defaults = {option: value for option, value in options.items() if value is not None}
    with work.make_context("work", [], click.get_current_context().parent, default_map=defaults) as context:
        if context.params["connection"] or context.params["pools"]:  # variables select what a plain `work` serves
            validate_options(context.params)
        _, settings, pools = validate_options({**context.params, "connection": name, "pools": ()})
    return WorkerPlan(settings, pools)


def _serialize(results: Sequence[CheckResult]) -> dict[str, list[object]]:
    document: dict[str, list[object]] = {"findings": []}
    for result in results:
        entries = document.setdefault("warnings" if result.is_warning else "findings", [])
        entries.append({**documents.finding(result.finding), "check": result.check})
    return document


def _show(results: Sequence[CheckResult], stores: Mapping[str, str]) -> None:
    for name, location in stores.items():
        say(f"Store of connection {name}: {location}", err=True)
    show_lines(str(result) for result in results if not result.is_warning)
    for result in results:
        if result.is_warning:
            click.echo(f"Warning: {output.plain(str(result))}")  # not wrapped, so that a command in it can be copied
    if not results:
        say("No problems found.")


def _load_state(context: click.Context) -> AppState:
    if not current_app:
        context.with_resource(context.ensure_object(ScriptInfo).load_app().app_context())
    return current_state()
