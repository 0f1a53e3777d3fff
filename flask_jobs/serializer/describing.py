"""Formats stored values for operators, without running application code or creating application objects."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from .codec import DEPTH, JSON, READ_ERRORS, SCALAR_READERS, read_key_part

CHARACTERS = 300
"""The maximum number of characters shown for a value."""


def readable(raw: JSON) -> str:
    """Return a stored value as truncated text."""
    text = _text(raw, 0)
    return text if len(text) <= CHARACTERS else f"{text[:CHARACTERS]} … [{len(text) - CHARACTERS} more characters]"


def has_value(raw: JSON, path: Sequence[str], text: str) -> bool:
    """Whether a stored value, or the part of it at `path`, matches the lowercase `text`.

    A list, tuple or set matches if any item does. A row matches either its primary key or text like ``order#4711``.
    """
    try:
        return _has_value(raw, path, text, 0)
    except READ_ERRORS:
        return False


def names_in(raw: JSON) -> set[str]:
    """Return the strings in a stored list or tuple. A single string counts as a one-item list."""
    parts = raw.get("$tuple") if isinstance(raw, dict) else [raw] if isinstance(raw, str) else raw
    return {part for part in parts if isinstance(part, str)} if isinstance(parts, list) else set()


def _text(raw: JSON, depth: int) -> str:
    if depth > DEPTH:
        return "…"
    if isinstance(raw, list):
        return f"[{_joined(raw, depth)}]"
    if not isinstance(raw, dict):
        return repr(raw)
    if len(raw) == 1:
        ((tag, stored),) = raw.items()
        if tag.startswith("$"):
            try:
                return _tagged(tag, stored, depth)
            except READ_ERRORS:
                return "[unreadable]"
    return f"{{{', '.join(f'{key!r}: {_text(value, depth + 1)}' for key, value in raw.items())}}}"


def _has_value(raw: JSON, path: Sequence[str], text: str, depth: int) -> bool:
    if depth > DEPTH:
        return False
    if isinstance(raw, list):
        return any(_has_value(part, path, text, depth + 1) for part in raw)
    if not isinstance(raw, dict):
        return not path and str(raw).lower() == text
    tag: str = next(iter(raw)) if len(raw) == 1 else ""
    stored: JSON = raw.get(tag)
    if tag == "$model":
        name, identity = stored
        key = ",".join(str(read_key_part(part)) for part in identity)
        return not path and text in (key.lower(), f"{name}#{key}".lower())
    if tag in ("$enum", "$codec", "$data"):
        return _has_value(stored[1], path, text, depth + 1)
    if tag in ("$tuple", "$set", "$frozenset"):
        return _has_value(stored, path, text, depth + 1)
    if tag in SCALAR_READERS:
        return not path and str(SCALAR_READERS[tag](stored)).lower() == text
    pairs = stored if tag == "$dict" else raw.items()
    return bool(path) and any(
        _has_value(key, (), path[0], depth + 1) and _has_value(value, path[1:], text, depth + 1) for key, value in pairs
    )


def _tagged(tag: str, stored: JSON, depth: int) -> str:
    match tag:
        case "$tuple":
            return f"({_joined(stored, depth)}{',' if len(stored) == 1 else ''})"
        case "$set":
            return f"{{{_joined(stored, depth)}}}" if stored else "set()"
        case "$frozenset":
            return f"frozenset({{{_joined(stored, depth)}}})" if stored else "frozenset()"
        case "$dict":
            pairs = (f"{_text(key, depth + 1)}: {_text(value, depth + 1)}" for key, value in stored)
            return f"{{{', '.join(pairs)}}}"
        case "$model":
            name, identity = stored
            return f"{name}#{','.join(_text(part, depth + 1).strip(chr(39)) for part in identity)}"
        case "$enum" | "$codec":
            name, value = stored
            return f"{name}({_text(value, depth + 1)})"
        case "$data":
            name, fields = stored
            return f"{name}({', '.join(f'{field}={_text(value, depth + 1)}' for field, value in fields.items())})"
    return _shown(SCALAR_READERS[tag](stored))


def _shown(value: object) -> str:
    if isinstance(value, bytes):
        return f"<{len(value)} bytes>"
    if isinstance(value, int):
        return hex(value)  # Python refuses to print more than 4,300 decimal digits
    return repr(value) if isinstance(value, str) else str(value)


def _joined(parts: Collection[JSON], depth: int) -> str:
    return ", ".join(_text(part, depth + 1) for part in parts)
