"""The fields of a job in the words in which a person writes them: for forms and lists."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Mapping

from .._internal.redaction import HIDDEN
from ..operations.formatting import plain
from ..serializer.codec import JSON
from ..serializer.describing import readable

# The characters of a line that a list has room for.
_LINE = 200

_ROW = re.compile(r"([\w.:/-]+)#(\S+)")


def as_given(text: str) -> str | None:
    """Return a described value in the words of ``--field``, or None if these cannot be known."""
    if text == HIDDEN or text.startswith(("[unreadable", "<")) or " more characters]" in text or "…" in text:
        return None
    if row := _ROW.fullmatch(text):
        return f"@{row[1]}:{row[2]}"
    try:
        value = ast.literal_eval(text)
    except (ValueError, SyntaxError, RecursionError, MemoryError):
        return text  # a date, an amount, a member of an enum
    if isinstance(value, str):
        # A text that looks like something else is written as JSON.
        return json.dumps(value) if value.startswith("@") or _is_json(value) else value
    try:
        return json.dumps(value)
    except TypeError:  # a set, or bytes
        return None


def as_text(text: str) -> str:
    """Return a described value for people: a text without quotes, unless it looks like another value."""
    if not text.startswith(("'", '"')):
        return text
    return as_given(text) or text


def summary(fields: Mapping[str, str]) -> str:
    """Return the fields of a job in one line, by which a person tells the jobs of a list apart."""
    text = ", ".join(f"{field}={as_text(text)}" for field, text in fields.items() if text != HIDDEN)
    return text if len(text) <= _LINE else f"{text[:_LINE]}…"


def editable(stored: Mapping[str, JSON]) -> dict[str, str]:
    """Return the text of those fields that a form can show exactly. `stored` are those of `Serializer.open_fields`."""
    texts = {field: raw if isinstance(raw, str) else as_given(readable(raw)) for field, raw in stored.items()}
    return {field: text for field, text in texts.items() if text is not None and plain(text, keep="\n\t") == text}


def edited(form: Mapping[str, str], shown: Mapping[str, str]) -> dict[str, str]:
    """Return the texts of a form that differ from those that it has shown. An empty one without such a text is none."""
    texts = {field: text.replace("\r\n", "\n") for field, text in form.items()}
    return {field: text for field, text in texts.items() if text != shown.get(field, "")}


def _is_json(text: str) -> bool:
    try:
        json.loads(text)
    except (ValueError, RecursionError):
        return False
    return True
