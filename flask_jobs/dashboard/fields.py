"""Formats job arguments for forms and lists."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Mapping

from .._internal.redaction import HIDDEN
from ..operations.formatting import plain
from ..serializer.codec import JSON
from ..serializer.describing import readable

# The maximum length of a summary, in characters.
_MAX_SUMMARY_LENGTH = 200

_ROW = re.compile(r"([\w.:/-]+)#(\S+)")


def as_field_text(text: str) -> str | None:
    """Convert a value from `Serializer.describe` to ``--field`` syntax, or return None if that is not possible."""
    if text == HIDDEN or text.startswith(("[unreadable", "<")) or " more characters]" in text or "…" in text:
        return None
    if row := _ROW.fullmatch(text):
        return f"@{row[1]}:{row[2]}"
    try:
        value = ast.literal_eval(text)
    except (ValueError, SyntaxError, RecursionError, MemoryError):
        return text  # such as a date, a decimal or an enum member
    if isinstance(value, str):
        # Quote a string that would otherwise be parsed as another type.
        return json.dumps(value) if value.startswith("@") or _is_json(value) else value
    try:
        return json.dumps(value)
    except TypeError:  # a set, or bytes
        return None


def as_text(text: str) -> str:
    """Format a value from `Serializer.describe` for display. Quote a string only if it looks like a different type."""
    if not text.startswith(("'", '"')):
        return text
    return as_field_text(text) or text


def summary(fields: Mapping[str, str]) -> str:
    """Summarize a job's fields in one line, so that similar jobs in a list can be told apart."""
    text = ", ".join(f"{field}={as_text(text)}" for field, text in fields.items() if text != HIDDEN)
    return text if len(text) <= _MAX_SUMMARY_LENGTH else f"{text[:_MAX_SUMMARY_LENGTH]}…"


def editable(stored: Mapping[str, JSON]) -> dict[str, str]:
    """Return the fields that can be edited losslessly, as form text. `stored` is from `Serializer.open_fields`."""
    texts = {field: raw if isinstance(raw, str) else as_field_text(readable(raw)) for field, raw in stored.items()}
    return {field: text for field, text in texts.items() if text is not None and plain(text, keep="\n\t") == text}


def edited(form: Mapping[str, str], shown: Mapping[str, str]) -> dict[str, str]:
    """Return the submitted values that the user changed. An empty input that was not prefilled counts as unchanged."""
    texts = {field: text.replace("\r\n", "\n") for field, text in form.items()}
    return {field: text for field, text in texts.items() if text != shown.get(field, "")}


def _is_json(text: str) -> bool:
    try:
        json.loads(text)
    except (ValueError, RecursionError):
        return False
    return True
