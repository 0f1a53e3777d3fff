"""The `check` command, which validates an app's jobs, settings and stores."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Protocol, runtime_checkable

import click
from flask import current_app
from flask.cli import ScriptInfo

from ..app_state import AppState, current_state
from ..drivers.brokers.driver import BrokerDriver
from ..errors import JobsError
from ..operations import documents
from ..operations.findings import Finding
from ..operations.health.checks import check_app, check_grace, check_pool_grace, collect_warnings
from . import output, parameters
from .group import jobs_cli
from .output import exit_with, json_option, say, show_json, show_lines
from .parameters import is_given
from .pools import connection_defaults, find_unserved_queues, plan_pools, read_pool_variables, read_pools
from .target import CommandTarget, connection_option
from .work import work


@jobs_cli.command(with_appcontext=False)
@click.option("--no-store", is_flag=True, help="Check only code and settings, without connecting to a store.")
@click.option(
    "--timeout", type=parameters.seconds, default=60, show_default=True, help="The --timeout of your workers."
)
@click.option("--grace", type=parameters.seconds, default=30, show_default=True, help="The --grace of your workers.")
@connection_option
@json_option
@click.pass_context
def check(
    context: click.Context, *, no_store: bool, timeout: float, grace: float, connection: str | None, as_json: bool
) -> None:
    """Check jobs, settings and stores. The exit code is 1 if something is wrong.

    Each finding says what is wrong, where, and what to do. Without --connection the command checks all connections that
    the app's settings or its jobs name.
    """
    connections: Sequence[str] = []
    warnings: list[Finding] = []
    try:
        state = _load_state(context)
        connections = state.stored_connections() if connection is None else [CommandTarget.of(connection).name]
    except JobsError as error:  # invalid names or settings prevent the app from loading
        findings = [Finding("settings", str(error))]
    else:
        given_timeout = timeout if is_given("timeout") else None
        findings = check_app(state, connections, timeout=given_timeout, with_stores=not no_store)
        if is_given("timeout"):
            findings += check_grace(timeout, grace)
        warnings += collect_warnings(state, grace=grace if connections and not is_given("grace") else None)
        try:
            warnings += _check_pools(connection, grace=grace)
        except JobsError as error:
            findings.append(Finding("settings", str(error)))
        if not no_store:
            broken = {found.connection for found in findings if found.kind in ("settings", "store")}
            warnings += _check_drivers(state, [name for name in connections if name not in broken])
    if as_json:
        document = {"connections": list(connections), "findings": [documents.finding(found) for found in findings]}
        show_json({**document, "warnings": [documents.finding(found) for found in warnings]} if warnings else document)
    elif findings or warnings:
        show_lines(map(str, findings))
        for warning in warnings:
            click.echo(f"Warning: {warning}")  # not wrapped, so that a command in it can be copied
    else:
        say("No problems found.")
    exit_with(output.ERROR if findings else output.OK)


def _check_pools(connection: str | None, *, grace: float) -> Iterator[Finding]:
    """Yield warnings about `JOBS_POOLS`. Raise if `work` would reject it."""
    pools, defaults = read_pools(work).values(), work.make_context("work", ["--no-reload"]).params
    for name in dict.fromkeys(pool["connection"] for pool in pools if connection in (None, pool["connection"])):
        target, own = CommandTarget.of(name), [pool for pool in pools if pool["connection"] == name]
        if target.driver.runs_inline or target.settings.driver == "fake":
            continue
        plan_pools(target, defaults | connection_defaults(name) | read_pool_variables(work), own)
        yield from check_pool_grace({pool["name"]: pool.get("timeout") for pool in own}, grace)
        yield from find_unserved_queues(target, own)


@runtime_checkable
class _DetectsPooler(Protocol):
    """A protocol that identifies the database driver without importing it, which would load SQLAlchemy."""

    def pooler_warnings(self) -> list[str]: ...


def _check_drivers(state: AppState, connections: Sequence[str]) -> Iterator[Finding]:
    for name in connections:
        driver = state.connections.driver(name)
        warnings = driver.warnings() if isinstance(driver, BrokerDriver) else []
        warnings += driver.pooler_warnings() if isinstance(driver, _DetectsPooler) else []
        yield from (Finding("store", warning, connection=name) for warning in warnings)


def _load_state(context: click.Context) -> AppState:
    if not current_app:
        context.with_resource(context.ensure_object(ScriptInfo).load_app().app_context())
    return current_state()
