"""Values written to a store: single jobs, chains, batches and notes."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from .envelope import NOW, When, fast_dataclass
from .errors import InvalidArgument
from .packages import BatchPush, ChainPush, Package, Push, Role

__all__ = [
    "LONGEST_NOTE",
    "BatchPush",
    "ChainPush",
    "Note",
    "Package",
    "Push",
    "Pushed",
    "Role",
    "ScheduleStep",
    "pushes_in",
]


@fast_dataclass
class Pushed:
    """The result of one push.

    `stored` is false if nothing was added: either the id was stored before, or `holder` is the id of the job that holds
    the unique key.
    """

    id: str
    stored: bool = True
    holder: str | None = None


def pushes_in(package: Package) -> Sequence[Push]:
    """Return all jobs of a package, whether they are pushed at once or later."""
    match package:
        case Push():
            return [package]
        case ChainPush(links=links, catch=catch):
            return links if catch is None else [*links, catch]
        case BatchPush(members=members, callbacks=callbacks):
            return [*members, *callbacks.values()]


_NAME = re.compile(r"[!-~]{1,150}")

LONGEST_NOTE = 65_536
"""The maximum length of a note's text, in characters."""


@dataclass(frozen=True, slots=True)
class Note:
    """A small document for other processes, such as the state of a supervisor. Its `key` is unique within its `kind`.

    `at` is the instant that the note is about, and orders the notes of a kind. The note expires `seconds` after that.
    `kind` and `key` are 1 to 150 ASCII characters without spaces, and `text` is ASCII, as `json.dumps` writes it. Any
    other value raises `InvalidArgument`.
    """

    kind: str
    key: str
    text: str
    seconds: float
    at: When = NOW

    def __post_init__(self) -> None:
        for what, name in (("kind", self.kind), ("key", self.key)):
            if not _NAME.fullmatch(name):
                raise InvalidArgument(
                    f"{name!r} is not a valid note {what}: use 1 to 150 ASCII characters without spaces, such as a "
                    "hash."
                )
        if not self.text.isascii() or len(self.text) > LONGEST_NOTE:
            raise InvalidArgument(
                f"The text of the note {self.kind}/{self.key} must be ASCII, such as json.dumps writes, and at most "
                f"{LONGEST_NOTE:,} characters long. It has {len(self.text):,}."
            )


@fast_dataclass
class ScheduleStep:
    """The next state of a schedule, as a note, and the job of the tick that this ends. Both are stored, or neither.

    `before` is the text that the note must have now; None: there must be no note. If another job holds the unique key
    of the job, the note gets the text `if_held` instead.
    """

    note: Note
    before: str | None
    push: Push | None = None
    if_held: str = ""
