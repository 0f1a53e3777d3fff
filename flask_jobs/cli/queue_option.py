"""The `--queue` option, which keeps only its last value if it is repeated, and warns about the others."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

import click

from . import parameters
from .output import say

F = TypeVar("F", bound=Callable[..., Any])

_WARNING = "flask_jobs.repeated_queue"


class QueueOption(click.Option):
    """Collects every occurrence, but converts only the last one.

    `multiple=True` would also reject an invalid earlier value, and split an environment variable at its spaces. With
    `defers_warning`, the command must call `warn_of_repeated_queue` itself.
    """

    def __init__(self, *arguments: Any, defers_warning: bool = False, **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self._defers_warning = defers_warning

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        """Make the parser collect the values in a list."""
        parser.add_option(obj=self, opts=self.opts, dest=self.name, action="append")

    def handle_parse_result(
        self, ctx: click.Context, opts: Mapping[str, Any], args: list[str]
    ) -> tuple[Any, list[str]]:
        """Convert the last value, and warn if there were others."""
        name = self.name or ""
        if name not in opts:
            return super().handle_parse_result(ctx, opts, args)
        values = opts[name]
        result = super().handle_parse_result(ctx, {**opts, name: values[-1]}, args)
        if len(set(values)) > 1 and not ctx.resilient_parsing:
            advice = " To name several queues, separate them with commas." if self.metavar == "A,B" else ""
            ctx.meta[_WARNING] = f"Warning: --queue is repeated, and only the last one ({values[-1]}) is used.{advice}"
            if not self._defers_warning:
                warn_of_repeated_queue(ctx)
        return result


def warn_of_repeated_queue(context: click.Context) -> None:
    """Print a warning on stderr if the command line repeats `--queue`."""
    if (warning := context.meta.pop(_WARNING, None)) is not None:
        say(warning, err=True)


def queue_filter(description: str) -> Callable[[F], F]:
    """Add a `--queue` option that takes comma-separated names. Pass its value to `split_queues`."""
    return click.option("--queue", cls=QueueOption, type=_normalize_queues, metavar="A,B", help=description)


def _normalize_queues(text: str) -> str:
    names = dict.fromkeys(parameters.queue(name) for name in re.split(r"\s*,\s*", text))
    # The value remains a string, because an app's command may pass one through `Context.invoke`.
    return ",".join(names)


def split_queues(text: str | None) -> list[str]:
    """Return the names in the value of a `queue_filter`. An empty list means all queues."""
    return [] if text is None else text.split(",")


def list_selected(queues: Sequence[str]) -> Sequence[str | None]:
    """Return the queue of each `Selection` that covers these queues. None stands for all queues."""
    return queues or [None]
