"""Builds the `flask jobs dispatch` command that reproduces a stored job, without creating jobs or loading models."""

from __future__ import annotations

import ast
import datetime as dt
import inspect
import json
import re
import shlex
import textwrap
from contextlib import suppress
from dataclasses import is_dataclass
from enum import Enum

from .._internal.introspection import signature_of
from ..app_state import BoundConnection
from ..driver.envelope import Envelope
from ..errors import JobsError
from ..job import Job, TaskJob
from ..job.fields import fields_of
from ..operations.jobs.fields import FieldText, converted
from ..registry.options import read_option
from ..serializer.codec import JSON

_MAX_BODY = 4_000

# Metadata that is regenerated on every dispatch. The command cannot reproduce any other metadata, such as options,
# context values or a scheduled time.
_DERIVED = {"tags", "title", "trace"}

_ASSIGNMENT = re.compile(r"self\.(\w+) = \1")


def dispatch_command(bound: BoundConnection, envelope: Envelope) -> str | None:
    """Return a shell command that dispatches an identical job, or None if that cannot be guaranteed."""
    serializer = bound.state.serializer
    if len(envelope.body) > _MAX_BODY or envelope.owner or serializer.metadata(envelope).keys() - _DERIVED:
        return None
    try:
        with bound.state.isolated_context():
            job = serializer.decode(envelope, lambda references: dict.fromkeys(references, object()))
    except JobsError:
        return None
    stored = serializer.open_fields(envelope)
    values = fields_of(job)
    if stored.keys() != values.keys() or serializer.describe(envelope)["version"] != job.version:
        return None
    texts = {
        field: _reference_text(stored[field]) or _value_text(type(job), field, value) for field, value in values.items()
    }
    if None in texts.values() or not _stores_its_arguments(job):
        return None
    words = ["flask", "jobs", "dispatch", envelope.name, "--queue", envelope.queue]
    if bound.name != (read_option(job, "connection") or bound.state.connections.settings(None).name):
        words += ["--connection", bound.name]
    return shlex.join([*words, *(word for field, text in texts.items() for word in ("--field", f"{field}={text}"))])


def _reference_text(stored: JSON) -> str | None:
    match stored:
        case {"$model": [name, key]} if ":" not in name:
            parts = [str(part.get("$uuid", part) if isinstance(part, dict) else part) for part in key]
            if all(re.fullmatch(r"[\w.@-]+", part) for part in parts):
                return f"@{name}:{','.join(parts)}"
    return None


def _value_text(cls: type[Job], field: str, value: object) -> str | None:
    """Return text that ``--field`` parses back into exactly this value."""
    with suppress(JobsError, TypeError, ValueError):
        encoded = json.dumps(value, default=_to_json)
        for text in (plain, encoded) if isinstance(plain := json.loads(encoded), str) else (encoded,):
            parsed = converted(cls, "", {field: FieldText(text)})[field]
            # Compare reprs, because equality would confuse 1 with 1.0 and a time zone with its offset.
            if text.isprintable() and "  " not in text and not text.startswith("@") and repr(parsed) == repr(value):
                return text
    return None


def _to_json(value: object) -> object:
    if isinstance(value, Enum):
        return value.value
    return value.total_seconds() if isinstance(value, dt.timedelta) else str(value)


def _stores_its_arguments(job: Job) -> bool:
    """Whether the constructor stores its keyword arguments unchanged, without conversions such as euros to cents."""
    cls = type(job)
    fields = fields_of(job)
    parameters = (job.signature if isinstance(job, TaskJob) else signature_of(cls)).parameters
    keywords = {name for name, one in parameters.items() if one.kind in (one.POSITIONAL_OR_KEYWORD, one.KEYWORD_ONLY)}
    if fields.keys() - keywords:
        return False
    if isinstance(job, TaskJob) or not parameters:
        return True
    try:
        (function,) = ast.parse(textwrap.dedent(inspect.getsource(cls.__init__))).body
    except (OSError, TypeError, SyntaxError, ValueError):  # a generated constructor has no source
        return is_dataclass(cls) and not hasattr(cls, "__post_init__")
    if not isinstance(function, ast.FunctionDef) or function.decorator_list or fields.keys() != parameters.keys():
        return False
    statements = function.body[1:] if ast.get_docstring(function) else function.body
    return all(_ASSIGNMENT.fullmatch(ast.unparse(statement)) for statement in statements)
