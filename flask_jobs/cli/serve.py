"""The `serve` command, which runs a web server and the workers together."""

from __future__ import annotations

import json
import os
import shutil
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, NoReturn

import click
from flask import current_app
from flask.cli import FlaskGroup, ScriptInfo

from .._internal.app_warnings import warn
from .._internal.portability import block_signals, can_supervise
from ..app_state import current_state
from ..errors import JobsError
from ..supervisor import launcher
from ..supervisor.spawn.command import INITIAL_ENVIRONMENT, initial_directory, own_command_line
from ..supervisor.spawn.fork_safety import flush_streams
from ..worker.signals import ExitOnSignal
from .group import defer_to_app_command, jobs_cli
from .output import say
from .queue_option import warn_of_repeated_queue
from .target import CommandTarget
from .wildcard import can_list_queues
from .work import UNDER_SERVE, listen, validate_options, work
from .work_help import write_options

_EXITING_OPTIONS = {"once": "--once", "stop_when_empty": "--stop-when-empty"}
_DEBUG = "flask_jobs.debug"
_DEBUG_OPTIONS = {"--debug": "1", "--no-debug": "0"}
_EXAMPLE = "as in `flask jobs serve -- gunicorn app:app`"


class ServeCommand(click.Command):
    """Passes its arguments on unparsed, because Click would drop the ``--`` before the server's command."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Handle only `--help` and `--debug`."""
        options, _ = _split_arguments(args)
        for option in filter(_DEBUG_OPTIONS.__contains__, options):
            os.environ["FLASK_DEBUG"] = ctx.meta[_DEBUG] = _DEBUG_OPTIONS[option]  # as `flask --debug` does
        super().parse_args(ctx, [option for option in options if option in ctx.help_option_names])
        ctx.params["arguments"] = args
        return []

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the options of `work` that this command accepts."""
        accepted = [parameter for parameter in work.params if parameter.name not in _EXITING_OPTIONS]
        debug = click.Option(["--debug/--no-debug"], help="Set debug mode, which reloads the server and the workers.")
        write_options([debug, *accepted, *self.get_params(ctx)], ctx, formatter)

    def invoke(self, ctx: click.Context) -> Any:
        """Load the application and run the command. Until the server starts, a stop signal exits immediately."""
        signals = ExitOnSignal()  # a container's PID 1 ignores signals that have no handler
        with signals.handling() if threading.current_thread() is threading.main_thread() else nullcontext():
            defer_to_app_command(ctx)
            signals.exit_if_requested()
            return super().invoke(ctx)


@jobs_cli.command(cls=ServeCommand, options_metavar="[WORK OPTIONS] [-- SERVER COMMAND]")
def serve(arguments: Sequence[str]) -> None:
    """Run the web server and the workers together.

    The server is `flask run`, or the command after --, as in `flask jobs serve -- gunicorn app:app`. The options are
    those of `flask jobs work`. Without --queue or JOBS_POOLS, the workers serve all queues; on a broker, only the
    connection's queue.

    The workers are restarted whenever they exit, even after --max-jobs, --max-time or --give-up-after. SIGTERM or
    Ctrl-C stops the server and the workers, and running jobs have --grace seconds to finish. The exit code is the
    server's.
    """
    context = click.get_current_context()
    options, server = _split_arguments(arguments)
    connection, options = _complete_work_options(
        context, [option for option in options if option not in _DEBUG_OPTIONS]
    )
    warn_of_repeated_queue(context)
    group = _find_group_command(context, arguments)
    environment = _build_environment(context)
    os.chdir(initial_directory() or os.curdir)
    if server and shutil.which(server[0], path=environment.get("PATH")) is None:
        raise click.UsageError(f"Cannot find the executable {server[0]!r}. Install it, or pass its full path.")
    if {"--debug", "--reload"} & {*server} and not (current_app.debug or {"--reload", "--no-reload"} & {*options}):
        message = "Warning: Only the server reloads. To reload the workers too, use `flask jobs serve --debug`."
        warn(lambda text: say(text, err=True), "server-reload", message)
    server = server or _find_default_server(context, group)
    _prepare_stores(connection)
    environment["PWD"] = directory = _find_linked_directory(environment)
    # A script names the interpreter of its own release, whatever path started it.
    group = [_through_link(word, directory) for word in group]
    _launch(server, [*group, "work", *options], environment)


def _prepare_stores(served: str) -> None:
    """Create the tables before the first request can need them."""
    state = current_state()
    for name in dict.fromkeys([served, *state.job_connections()]):
        with suppress(JobsError):  # the workers report it, and the site must start even during an outage
            state.connections.driver(name).prepare()
    state.connections.close()


def _find_linked_directory(environment: Mapping[str, str]) -> str:
    """Return the working directory as the user named it. It may be a symlink, which the next deploy moves."""
    real = os.getcwd()
    for path in (environment.get("PWD", ""), *map(str, Path(sys.argv[0]).parents)):
        if os.path.isabs(path) and path != real and os.path.realpath(path) == real:
            return path
    return real


def _through_link(word: str, directory: str) -> str:
    real = os.getcwd()
    return directory + word.removeprefix(real) if word.startswith(real + os.sep) else word


def _split_arguments(arguments: Sequence[str]) -> tuple[Sequence[str], Sequence[str]]:
    """Return the options of `work` and the server's command."""
    end = arguments.index("--") if "--" in arguments else len(arguments)
    return arguments[:end], arguments[end + 1 :]


def _complete_work_options(context: click.Context, arguments: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Return the connection and arguments of `work`, with all queues as the default. Raise if it would not start."""
    with _parse_work_options(context, arguments) as parsed:
        if parsed.args:
            problem = f"Unexpected argument {parsed.args[0]!r}. Put -- before the server's command, {_EXAMPLE}."
            raise click.UsageError(problem, context)
        for name, option in _EXITING_OPTIONS.items():
            if parsed.params[name]:
                raise click.UsageError(f"The workers run as long as the server: remove {option}.", context)
        options, _, _ = validate_options(parsed.params)
        if options["health_port"]:
            listen(options["health_port"]).close()
    target = CommandTarget.of(options["connection"])
    if options["queues"] is not None or not can_list_queues(target):
        return target.name, arguments
    # One argument, because Click on Windows expands a lone * to file names.
    return _complete_work_options(context, [*arguments, "--queue=*"])


def _parse_work_options(context: click.Context, arguments: Sequence[str]) -> click.Context:
    try:
        return work.make_context("work", [*arguments], context.parent, allow_extra_args=True)
    except click.NoSuchOption as error:
        raise click.UsageError(
            f"The workers have no option {error.option_name!r}. Put the server's options after its command, as in "
            "`flask jobs serve -- flask run --port 8000`.",
            context,
        ) from None


def _find_group_command(context: click.Context, arguments: Sequence[str]) -> Sequence[str]:
    """Return this program's command line up to and including `jobs`."""
    words = [context.info_name or "", *arguments]
    command = own_command_line(*words)
    if command is None or [*command[-len(words) :]] != words:
        raise click.UsageError("This command starts the program again, so run it from the command line.")
    return command[: -len(words)]


def _find_default_server(context: click.Context, group: Sequence[str]) -> list[str]:
    script = context.parent.parent if context.parent is not None else None
    if script is None or not isinstance(script.command, FlaskGroup) or "run" not in script.command.commands:
        raise click.UsageError(f"This program has no `run` command. Name a server, {_EXAMPLE}.")
    return [*group[:-1], "run"]


def _build_environment(context: click.Context) -> dict[str, str]:
    environment = {**INITIAL_ENVIRONMENT, UNDER_SERVE: "1"}
    if _DEBUG in context.meta:
        environment["FLASK_DEBUG"] = context.meta[_DEBUG]
    # Flask sets this variable so that `app.run()` does nothing, but the server may be a script that calls it.
    environment.pop("FLASK_RUN_FROM_CLI", None)
    if app := context.ensure_object(ScriptInfo).app_import_path:
        environment["FLASK_APP"] = app  # for a server such as `flask run --port 8000`
    return environment


def _launch(server: Sequence[str], workers: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    flush_streams()
    if not can_supervise():  # Windows cannot replace a process
        sys.exit(launcher.ServerLauncher(server, workers, environment).run())
    block_signals(launcher.handled_signals())  # they stay pending until the launcher has its handlers
    command = [sys.executable, "-P", "-S", launcher.__file__, json.dumps(server), json.dumps(workers)]
    os.execve(sys.executable, command, environment)
