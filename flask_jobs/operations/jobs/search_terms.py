"""Turns one word of a search into a row, a tag or text, and matches it against a job."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Literal, assert_never, cast

from ...driver import validation
from ...driver.envelope import Envelope
from ...registry.inheritance import TABLE_SEPARATOR, shares_keys
from ...registry.registry import Registry
from ...serializer.codec import JSON, InvalidValue
from ...serializer.decoding import references_in
from ...serializer.describing import has_value
from ...serializer.index_keys import row_key, tag_key
from ...serializer.metadata import display_name, read_metadata

ReadFields = Callable[[Envelope], Mapping[str, JSON]]
"""Returns a job's stored fields, excluding sensitive fields. See `Serializer.open_fields`."""

Kind = Literal["text", "word", "name", "error", "partition", "batch", "tag", "row", "field"]

_LOG_LABEL = re.compile(r"\[(?:job:(?P<id>.+)|(?P<row>row:.+))\]")


@dataclass(frozen=True, slots=True)
class Term:
    """One condition of a search. `rows` are the index keys of the rows that it names.

    A "word" is a row without the qualifier, such as ``order:7``. Partition keys and errors contain the same text, so it
    also matches there, as a whole word.
    """

    kind: Kind
    value: str
    rows: tuple[str, ...] = ()
    path: tuple[str, ...] = ()

    @property
    def index_keys(self) -> tuple[str, ...]:
        """The keys under which the index has the matching jobs. There are none if the term requires a scan."""
        return (tag_key(self.value),) if self.kind == "tag" else self.rows

    def matches(self, envelope: Envelope, *, error: str, partition: str, read_fields: ReadFields) -> bool:
        """Whether the job matches. `error` is its error text, and `partition` its key, if the user may see that."""
        value = self.value.lower()
        match self.kind:
            case "text":
                return _has_id(envelope, value) or value in _join_texts(envelope, error, partition).lower()
            case "word":
                in_text = re.search(
                    rf"(?<!\w){re.escape(self.value)}(?![\w-])", _join_texts(envelope, error, partition)
                )
                return in_text is not None or self._has_row(envelope, read_fields)
            case "name":
                return value in envelope.name.lower()
            case "error":
                return value in error.lower()
            case "partition":
                return value == partition.lower()
            case "batch":
                return envelope.ties is not None and envelope.ties.batch == value
            case "tag":
                tags = read_metadata(envelope.body).get("tags")
                return type(tags) is list and value in [str(tag).lower() for tag in tags]
            case "row":
                return self._has_row(envelope, read_fields)
            case "field":
                return has_value(read_fields(envelope), self.path, value)
            case _:
                assert_never(self.kind)

    def _has_row(self, envelope: Envelope, read_fields: ReadFields) -> bool:
        if not self.rows or '"$model"' not in envelope.body:
            return False
        try:
            return any(row_key(row) in self.rows for row in references_in(dict(read_fields(envelope))))
        except InvalidValue:
            return False


def parse_term(word: str, registry: Registry) -> Term:
    """Parse a word that is neither a queue nor a time."""
    word = strip_log_label(word)
    qualifier, colon, value = word.partition(":")
    match kind := qualifier.lower():
        case "name" | "error" | "partition" | "tag" if value:
            return Term(cast("Kind", kind), value)
        case "batch" if validation.normalized_id(value):
            return Term("batch", value)
        case "row" if colon:
            return Term("row", value, parse_row(value, registry))
    rows = parse_row(word, registry)
    field, equals, value = word.partition("=")
    if equals and not parse_row(field, registry):  # a primary key may contain "="
        return Term("field", value, rows, tuple(field.lower().split(".")))
    # A job's name may look like a row, as "order:ship" does.
    if rows and word[-1] not in ":#" and not any(word.lower() in name.lower() for name in registry.jobs()):
        return Term("word", word, rows)
    return Term("text", word)


def parse_row(text: str, registry: Registry) -> tuple[str, ...]:
    """Return the index keys that ``order:7``, ``order#7`` or ``order=7`` can mean, including those of subclasses.

    Unless it is the exact name of a model, the name may have any case, and be the last part of ``shop.order``.
    """
    models = registry.model_names()
    exact = [model for model in models if text.startswith((f"{model}:", f"{model}#"))]
    keys = []
    for model in exact or models:
        name = re.escape(model)
        short_name = re.escape(re.split("[.:/]", model)[-1])
        pattern = rf"(?:{name}|{short_name})(?P<table>{TABLE_SEPARATOR}[^:#]+)?(?:[:#]|=(?:{name}#)?)(?P<key>.*)"
        if (found := re.fullmatch(pattern, text, re.IGNORECASE | re.DOTALL)) is None:
            continue
        base = registry.model_named(model).cls
        family = [other for other in models if shares_keys(registry.model_named(other).cls, base)]
        keys += [row_key(f"{each}{found['table'] or ''}:{found['key']}") for each in family]
    return tuple(dict.fromkeys(keys))


def strip_log_label(word: str) -> str:
    """Return the search term in a label of the log, such as ``[row:order:7]``. Other text is returned unchanged."""
    label = _LOG_LABEL.fullmatch(word)
    return word if label is None else label["id"] or label["row"]


def _has_id(envelope: Envelope, text: str) -> bool:
    ties = envelope.ties
    ids = [envelope.id] if ties is None else [envelope.id, ties.chain or "", ties.batch or ""]
    start, end = validation.split_short_id(text) or (text, "")
    return any(id_.startswith(start) and id_.endswith(end) for id_ in ids)


def _join_texts(envelope: Envelope, error: str, partition: str) -> str:
    return "\n".join([envelope.name, display_name(envelope) or "", error, partition])
