"""Prepares the process of `flask jobs work` before Flask loads the application."""

from __future__ import annotations

import gc
import os
import threading
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any

import click
from flask.cli import ScriptInfo

from .._internal.foreign_names import ADVICE
from .._internal.portability import can_fork_workers
from ..supervisor.spawn.fork_safety import LoadObserver
from ..worker.load_error import report_load_error
from ..worker.process import VARIABLE
from ..worker.signals import ExitOnSignal
from .group import defer_to_app_command
from .streams import resilient_streams
from .work_help import write_options

_STARTUP = "flask_jobs.startup"

# The garbage collector's threshold while the application loads. Imports create many objects and little garbage.
_LOADING_THRESHOLD = 50_000


@dataclass
class Startup:
    """What `WorkCommand` sets up before the application loads, and the command finishes afterwards.

    Closing `observing` stops the observer. Closing `importing` restores the garbage collector's threshold.
    """

    observing: ExitStack = field(default_factory=ExitStack)
    importing: ExitStack = field(default_factory=ExitStack)
    observer: LoadObserver | None = None
    signals: ExitOnSignal | None = None
    watch_outputs: Callable[[], object] = lambda: None

    @staticmethod
    def of(context: click.Context) -> Startup:
        """Return the context's startup, which is empty if another command has invoked `work`."""
        startup: Startup = context.meta.get(_STARTUP) or Startup()
        return startup


class WorkCommand(click.Command):
    """Observes the loading of the application, if this process may fork the first worker afterwards.

    Exits with code 0 on a stop signal, until the command installs its own signal handlers. A container's PID 1 would
    otherwise ignore the signals while the application loads. Worker processes keep the default handlers, so that their
    supervisor can see which signal terminated them.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the options. If they are invalid, first check whether the app has its own command with this name."""
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            defer_to_app_command(ctx)
            if isinstance(error, click.NoSuchOption) and (advice := ADVICE["flag"].get(error.option_name)):
                raise click.UsageError(f"No such option: {error.option_name}. {advice}", ctx) from None
            raise

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the options by purpose."""
        write_options(self.get_params(ctx), ctx, formatter)

    def invoke(self, ctx: click.Context) -> Any:
        """Load the application and run the command."""
        startup = ctx.meta[_STARTUP] = Startup()
        with startup.observing, startup.importing, ExitStack() as running:
            if _may_fork_first_worker(ctx):
                startup.observer = startup.observing.enter_context(LoadObserver())
            startup.importing.callback(_restore_gc_threshold, gc.get_threshold()[0])
            gc.set_threshold(_LOADING_THRESHOLD)
            # Replace the streams before loading the application, because log handlers keep references to them.
            startup.watch_outputs = running.enter_context(resilient_streams())
            if VARIABLE not in os.environ and threading.current_thread() is threading.main_thread():
                startup.signals = ExitOnSignal()
                running.enter_context(startup.signals.handling())
            try:
                defer_to_app_command(ctx)
                return super().invoke(ctx)
            except (Exception, SystemExit) as error:  # the application may raise anything while it loads
                report_load_error(error)
                raise


def _restore_gc_threshold(threshold: int) -> None:
    gc.collect(0)  # garbage may hold files open, and would never be collected after `gc.freeze()`
    if gc.get_threshold()[0] == _LOADING_THRESHOLD:  # otherwise the application has set its own
        gc.set_threshold(threshold)


def _may_fork_first_worker(context: click.Context) -> bool:
    """Whether this process will be a supervisor that may choose to fork, and has yet to load the application."""
    options = context.params
    info = context.find_object(ScriptInfo)
    if options["preload"] is not None or options["in_process"] or VARIABLE in os.environ:
        return False
    # A custom script may already have loaded the application.
    is_plain_flask = info is not None and info.create_app is None and getattr(info, "_loaded_app", info) is None
    return can_fork_workers() and is_plain_flask
