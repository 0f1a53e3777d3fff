"""Lets an application's own `jobs` command coexist with `flask jobs`. Flask would otherwise hide it."""

from __future__ import annotations

from collections.abc import Sequence
from weakref import WeakKeyDictionary

import click
from flask import Flask, current_app
from flask.cli import FlaskGroup, ScriptInfo

NAME = "jobs"

_replaced: WeakKeyDictionary[click.Command, click.Command] = WeakKeyDictionary()
"""Maps each custom script to its original `jobs` command, which Flask replaced with this plugin's command."""


def remember_script_command(plugin: click.Command) -> None:
    """Save the running `FlaskGroup`'s own `jobs` command before Flask replaces it with the plugin's command."""
    context = click.get_current_context(silent=True)
    script = context and context.command
    if isinstance(script, FlaskGroup) and (command := script.commands.get(NAME, plugin)) is not plugin:
        _replaced[script] = command


def find_app_command(parent: click.Context, plugin: click.Command) -> click.Command | None:
    """Load the app, and return its own `jobs` command, if any.

    If loading fails, the error is deferred to the next `load_app()` call, because `--help` must work without an app.
    """
    if parent.command in _replaced:
        return _replaced[parent.command]
    try:
        app = parent.ensure_object(ScriptInfo).load_app()
    except (Exception, KeyboardInterrupt) as error:  # the application may raise anything
        parent.obj = _failed_script(error)
        return None
    command = app.cli.get_command(parent, NAME)
    if command is None or command is plugin:
        return None
    if not current_app or current_app != app:  # Flask also pushes a context for an app's commands
        parent.with_resource(app.app_context())
    return command


def accepts(command: click.Command, context: click.Context, name: str) -> bool:
    """Whether the app's command has a subcommand with this name, or takes the name as an argument."""
    if any(isinstance(parameter, click.Argument) for parameter in command.params):
        return True
    if isinstance(command, click.Group):
        return command.get_command(click.Context(command, context, NAME), name) is not None
    return bool(command.context_settings.get("allow_extra_args"))


def shows_help(command: click.Command, context: click.Context, args: Sequence[str]) -> bool:
    """Whether these arguments make the app's command show its help."""
    return len(args) == 1 and args[0] in context.help_option_names if args else command.no_args_is_help


def _failed_script(error: BaseException) -> ScriptInfo:
    # Re-importing a partially imported app would raise a misleading error, such as a duplicate table definition.
    def create_app() -> Flask:
        raise error

    return ScriptInfo(create_app=create_app)


class HandOver(Exception):
    """Raised to abort a library command and run the app's own command, which is passed as the only argument."""
