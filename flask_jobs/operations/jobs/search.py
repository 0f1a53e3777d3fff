"""Parses and evaluates search queries, and suggests corrections for typos."""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from difflib import get_close_matches

from ...app_state import BoundConnection
from ...driver import Inspectable, StoresFailedJobs, validation
from ...driver.envelope import Envelope
from ...driver.validation import parse_duration
from ...registry.options import read_or_default
from ...serializer.codec import JSON, InvalidValue
from ...serializer.decoding import references_in
from ...serializer.describing import has_value
from ...serializer.index_keys import row_key
from ...serializer.metadata import display_name, read_metadata
from ..notes.heartbeats import read_heartbeats
from ..queues import served_queues, similar_queue

ReadFields = Callable[[Envelope], Mapping[str, JSON]]
"""Returns a job's stored fields, excluding sensitive fields. See `Serializer.open_fields`."""

QUALIFIERS = ("name", "queue", "error", "tag", "row", "partition", "batch", "since", "until")
"""The search qualifiers, which are written with a colon, as in ``queue:mail``."""

_MAX_QUERY_LENGTH = 200

# A quoted part may contain spaces.
_WORD = re.compile(r'(?:"[^"]*"|\S)+')

# How far a store's clock may have been set back, in seconds.
_CLOCK_STEP = 600.0

_CLOCK = re.compile(r"[0-9]{1,2}:[0-9]{2}")

_QUEUE_ADVICE = "Enter a full queue name after queue:, such as queue:default."
_TIME_ADVICE = (
    "Enter a duration, a time or a date after since: and until:, such as since:2h, since:14:30 or since:2026-12-01."
)
_FIELD_ADVICE = "Enter a field with its full value, such as order=4711 or address.city=Rome."
_LENGTH_ADVICE = f"Only the first {_MAX_QUERY_LENGTH} characters of a search are read."

# Minimum similarity of a suggestion, from 0 to 1. "hihg" and "high" score 0.75.
_MIN_SIMILARITY = 0.7

# The number of recent failed jobs scanned for queue names.
_FAILED_JOBS = 20

_STATES = ("ready", "delayed", "running", "waiting", "finished", "failed")


@dataclass(frozen=True, slots=True)
class Search:
    """A parsed search query.

    A bare word matches part of a name, error or partition key, or the shortened id of a job, its chain or its batch.
    ``partition:account:7``, ``queue:mail`` and ``tag:customer:7`` match exactly. ``name:invoice`` searches only names,
    and ``error:timeout`` only errors. ``order=4711`` matches a field's value, and ``address.city=Rome`` a nested value.
    ``since:2h`` and ``until:14:30`` filter by when a job was dispatched, failed or finished. ``row:order:7`` matches
    the jobs that were given that row.

    `problem` explains any part that was invalid and ignored. `shown` is the query without the queue and the field
    values, for users who may not see those.
    """

    words: tuple[str, ...] = ()
    queue: str | None = None
    problem: str = ""
    fields: tuple[tuple[tuple[str, ...], str], ...] = ()
    since: float | None = None
    until: float | None = None
    shown: str = ""
    covers_partitions: bool = True
    covers_rows: bool = True
    rows: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str, *, now: float, zone: dt.tzinfo = dt.UTC) -> Search:
        """Parse a query without ever raising. Durations are relative to `now`, and times and dates are in `zone`."""
        search = cls(problem=_LENGTH_ADVICE if len(text.strip()) > _MAX_QUERY_LENGTH else "")
        for word in split_terms(text):
            search = search._with(word, now, zone)
        return search

    @property
    def reads_jobs(self) -> bool:
        """Whether the query requires a scan. Filtering by queue alone does not."""
        return bool(self.words or self.fields or self.rows) or self.since is not None or self.until is not None

    @property
    def reads_bodies(self) -> bool:
        """Whether the query filters by fields, rows or tags."""
        return bool(self.fields or self.rows) or any(word.startswith("tag:") for word in self.words)

    def is_over(self, at: float) -> bool:
        """Whether a newest-first scan can stop at this timestamp."""
        return self.since is not None and at < self.since - _CLOCK_STEP

    def without_fields(self, problem: str) -> Search:
        """Remove any field and row filters and stop matching partition keys. `problem` is the reason to report."""
        is_affected = self.fields or self.rows or any(word.startswith("partition:") for word in self.words)
        return replace(
            self,
            fields=(),
            rows=(),
            covers_partitions=False,
            covers_rows=False,
            problem=problem if is_affected else self.problem,
        )

    def matches(self, envelope: Envelope, error: str = "", *, at: float, read_fields: ReadFields) -> bool:
        """Whether the job matches. `error` is its error text, and `at` is its dispatch, failure or finish time."""
        if (self.since is not None and at < self.since) or (self.until is not None and at > self.until):
            return False
        partition = envelope.partition.said.lower() if envelope.partition and self.covers_partitions else ""
        for word in self.words:
            is_text = _is_in(word, envelope, error=error.lower(), partition=partition)
            if not is_text and not (self.covers_rows and _names_row_of(word, envelope, read_fields)):
                return False
        if not all(_names_row_of(f"row:{row}", envelope, read_fields) for row in self.rows):
            return False
        if not self.fields:
            return True
        stored = read_fields(envelope)
        return all(has_value(stored, path, value) for path, value in self.fields)

    def _with(self, word: str, now: float, zone: dt.tzinfo) -> Search:
        kind, colon, value = word.partition(":")
        if colon and kind == "queue":
            return (
                replace(self, queue=value) if validation.is_queue_name(value) else replace(self, problem=_QUEUE_ADVICE)
            )
        shown = f"{self.shown} {word}".strip()
        if colon and kind in ("since", "until"):
            at = _parse_time(value, now, zone, is_end=kind == "until")
            if at is None:
                return replace(self, problem=_TIME_ADVICE)
            return replace(self, since=at, shown=shown) if kind == "since" else replace(self, until=at, shown=shown)
        if colon and kind == "row":
            return replace(self, rows=(*self.rows, value), shown=f"{self.shown} row:…".strip())
        if colon and kind == "partition":
            return replace(self, words=(*self.words, word.lower()), shown=f"{self.shown} partition:…".strip())
        if "=" not in word or (colon and kind in ("name", "error", "tag")):
            return replace(self, words=(*self.words, word.lower()), shown=shown)
        field, _, value = word.partition("=")
        path = tuple(field.lower().split("."))
        if not value or not all(path):
            return replace(self, problem=_FIELD_ADVICE)
        return replace(self, fields=(*self.fields, (path, value.lower())), shown=f"{self.shown} {field}=…".strip())


def split_terms(text: str) -> list[str]:
    """Return the terms of a query, without their quotes."""
    terms = (quoted.replace('"', "") for quoted in _WORD.findall(text.strip()[:_MAX_QUERY_LENGTH]))
    return [term for term in terms if term]


def rows_named_by(term: str, models: Sequence[str]) -> list[str]:
    """Return the rows that ``row:order:7``, ``order:7`` or ``order=7`` can mean, such as ``shop.order:7``."""
    qualifier, colon, text = term.partition(":")
    if not colon or qualifier not in QUALIFIERS:
        text = term
    elif qualifier != "row":
        return []
    elif any(text.startswith(f"{model}:") for model in models):
        return [text]
    rows = []
    for model in models:
        names = f"{re.escape(model)}|{re.escape(re.split('[.:/]', model)[-1])}"
        if match := re.fullmatch(f"(?:{names})[:=](?:{re.escape(model)}#)?(.+)", text, re.IGNORECASE):
            rows.append(f"{model}:{match[1]}")
    return rows


def _names_row_of(term: str, envelope: Envelope, read_fields: ReadFields) -> bool:
    """Whether the term names one of the job's rows. This also finds jobs that are not indexed."""
    if ":" not in term or '"$model"' not in envelope.body:
        return False
    with suppress(InvalidValue):
        for row in references_in(dict(read_fields(envelope))):
            if row_key(row) in map(row_key, rows_named_by(term, [row.model])):
                return True
    return False


def _is_in(word: str, envelope: Envelope, *, error: str, partition: str) -> bool:
    kind, _, value = word.partition(":")
    name = envelope.name.lower()
    if kind == "name" and value:
        return value in name
    if kind == "error" and value:
        return value in error
    if kind == "partition" and value:
        return value == partition
    if kind == "tag" and value:
        tags = read_metadata(envelope.body).get("tags")
        return type(tags) is list and value in [str(tag).lower() for tag in tags]
    ties = envelope.ties
    if kind == "batch" and validation.normalized_id(value):
        return ties is not None and ties.batch == value
    ids = [envelope.id] if ties is None else [envelope.id, ties.chain or "", ties.batch or ""]
    texts = (name, (display_name(envelope) or "").lower(), error, partition)
    start, end = validation.split_short_id(word) or (word, "")
    return any(id_.startswith(start) and id_.endswith(end) for id_ in ids) or any(word in text for text in texts)


def _parse_time(text: str, now: float, zone: dt.tzinfo, *, is_end: bool) -> float | None:
    """Parse ``2h``, ``14:30`` or ``2026-12-01`` into a timestamp, or return None.

    A time means its most recent occurrence. A date means the start of the day, or its end if `is_end`.
    """
    # A bare number may be a date, such as 20300301.
    if text[:1].isdigit() and text[-1].isalpha() and (span := parse_duration(text)) is not None:
        return now - span
    try:
        if _CLOCK.fullmatch(text):
            current = dt.datetime.fromtimestamp(now, zone)
            at = dt.datetime.combine(current, dt.time.fromisoformat(text.zfill(5)), zone)
            return (at if at <= current else at - dt.timedelta(days=1)).timestamp()
        at = dt.datetime.fromisoformat(text)
        if is_end and ":" not in text:
            at += dt.timedelta(days=1)
        return (at if at.tzinfo is not None else at.replace(tzinfo=zone)).timestamp()
    except (ValueError, OverflowError):
        return None


def misspelt_queues(bound: BoundConnection, queues: Collection[str]) -> dict[str, str]:
    """Map each queue that has no jobs or workers to a known queue with a similar name, if there is one."""
    driver = bound.driver
    if not queues or not isinstance(driver, Inspectable):
        return {}
    known = {bound.settings.queue, *driver.queues(), *served_queues(read_heartbeats(driver))}
    known |= {read_or_default(cls, "queue") for cls in bound.state.registry.jobs().values()} - {None}
    known |= {schedule.queue for schedule in bound.state.schedules(bound.name) if schedule.queue}
    failed = driver if isinstance(driver, StoresFailedJobs) else None
    if failed is not None and not known.issuperset(queues):
        known |= {job.envelope.queue for job in failed.failed(limit=_FAILED_JOBS)}
    found = {}
    for queue in queues:
        if queue in known or (suggestion := similar_queue(queue, known)) is None:
            continue
        if failed is None or not failed.count_failed(queue=queue):
            found[queue] = suggestion
    return found


def queue_typo_hint(queue: str, suggestion: str) -> str:
    """Return the hint for a queue name that is probably misspelt."""
    return f"There are no jobs in queue {queue!r}. Did you mean {suggestion!r}?"


def misspelt_words(search: Search) -> Iterator[str]:
    """Yield a hint for each misspelt qualifier, such as ``nname:``, and for ``state:``."""
    for word in search.words:
        kind, colon, value = word.partition(":")
        if not colon or kind in QUALIFIERS:
            continue
        match _closest_match(kind, (*QUALIFIERS, "state")):
            case "state":
                state = _closest_match(value, _STATES) or "one"
                yield f"Unknown search filter {kind!r}: choose the state above the list, such as {state!r}."
            case str(suggestion):
                yield f"Unknown search filter {kind!r}. Did you mean '{suggestion}:{value}'?"


def _closest_match(text: str, known: Collection[str]) -> str | None:
    return next(iter(get_close_matches(text, known, n=1, cutoff=_MIN_SIMILARITY)), None)
