"""A command that responds to stop signals while the application is still loading."""

from __future__ import annotations

import os
import signal
import sys
import threading
from contextlib import ExitStack
from types import FrameType
from typing import Any

import click

from .._internal.threads import install_handler, restore_handler
from ..worker.process import VARIABLE
from ..worker.signals import handled_stop_signals
from .group import defer_to_app_command
from .streams import resilient_streams

_WATCH_OUTPUTS = "flask_jobs.watch_outputs"


class StoppableCommand(click.Command):
    """Exits with code 0 on a stop signal, until the command installs its own signal handlers.

    A container's PID 1 would otherwise ignore the signals while the application loads. Worker processes keep the
    default handlers, so that their supervisor can see which signal terminated them.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the options. If they are invalid, first check whether the app has its own command with this name."""
        try:
            return super().parse_args(ctx, args)
        except click.UsageError:
            defer_to_app_command(ctx)
            raise

    def invoke(self, ctx: click.Context) -> Any:
        """Load the application and run the command."""
        # Replace the streams before loading the application, because log handlers keep references to them.
        with resilient_streams() as watch, ExitStack() as handlers:
            ctx.meta[_WATCH_OUTPUTS] = watch
            if VARIABLE not in os.environ and threading.current_thread() is threading.main_thread():
                # Skip SIGINT, for which Python already installs a handler.
                for number in set(handled_stop_signals()) - {signal.SIGINT}:
                    handlers.callback(restore_handler, number, install_handler(number, _exit))
            defer_to_app_command(ctx)
            return super().invoke(ctx)


def watch_outputs(context: click.Context) -> None:
    """Start the watcher thread of `resilient_streams`.

    Call this after loading the app and forking, because monkey-patching and forking are unsafe once a thread exists.
    """
    context.meta.get(_WATCH_OUTPUTS, lambda: None)()


def _exit(number: int, frame: FrameType | None) -> None:
    sys.exit(0)
