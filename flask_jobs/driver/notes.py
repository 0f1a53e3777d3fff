"""Notes: expiring records that processes share through the store, such as heartbeats and the state of schedules."""

from __future__ import annotations

import re
from dataclasses import dataclass

from ..errors import InvalidArgument
from .envelope import NOW, When, fast_dataclass
from .pushes import Push

_NAME = re.compile(r"[!-~]{1,150}")

LONGEST_NOTE = 65_536
"""The maximum length of a note's text, in characters."""


@dataclass(frozen=True, slots=True)
class Note:
    """A small document for other processes, such as the state of a supervisor. Its `key` is unique within its `kind`.

    `at` is the note's timestamp, by which notes of one kind are ordered. The note expires `seconds` after `at`. `kind`
    and `key` are 1 to 150 ASCII characters without spaces, and `text` is ASCII, as `json.dumps` writes it. Any other
    value raises `InvalidArgument`.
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
    """A schedule's new state (a note) and the job that is due, to be stored atomically.

    `before` is the note's expected current text, or None if the note must not exist. If the job's unique key is already
    held, the note's text is set to `if_held` instead.
    """

    note: Note
    before: str | None
    push: Push | None = None
    if_held: str = ""
