"""Detects that `delete_when_missing` skips a whole list of rows because some of them are gone."""

from __future__ import annotations

from collections.abc import Iterable

from ..driver.envelope import Envelope
from ..errors import ModelNotFound
from .codec import JSON
from .decoding import references_in
from .late_references import LateReferences


class IncompleteRowList(ModelNotFound):
    """The job in `envelope` may be skipped, although one of its arguments still has other rows."""

    envelope: Envelope


def has_incomplete_list(arguments: Iterable[JSON], references: LateReferences) -> bool:
    """Whether a stored argument holds both missing and existing rows. Queries the arguments that hold several rows."""
    for argument in arguments:
        if len(rows := set(references_in(argument))) > 1:
            existing, missing = references.load_remaining(rows)
            if existing and missing:
                return True
    return False
