"""Serializes a job's record, including its steps, cursors and result."""

from __future__ import annotations

import inspect
import json
from collections.abc import Mapping, Sequence
from dataclasses import astuple, dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple, cast

from ..driver.envelope import Progress, Reservation
from ..driver.stored import FailedJob, StoredJob, StoredRecord
from ..driver.validation import known_fields
from ..errors import MalformedEnvelope, NewerVersion, UnrebuildableJob, UnserializableJob
from ..registry.registry import Registry, ValueCodec
from .annotations import RETURN, ReturnAnnotation
from .codec import JSON, InvalidValue, LoadRows
from .decoding import Decoder, references_in
from .encoding import Encoder
from .late_references import LateReferences
from .signing import SAME_KEY_ADVICE, Signing, Unsigned

RECORD_FORMAT = 1
"""The version of the record format."""

RECORD_SALT = b"flask_jobs.record"

WAIT_PREFIX = "$wait:"
"""The name prefix of a wait's cursor. A wait is not a field, because earlier releases drop unknown fields."""

MAX_CHECKPOINTS = 65_536
"""The size limit of a job's steps and cursors together, in bytes. Caught errors and batch ids each have the same."""

NO_DEADLINE = 2.0**33
"""The deadline of a wait without a timeout. Version 0.3.0 needs a number, and reads this as the year 2242."""

_dumps = json.JSONEncoder(separators=(",", ":")).encode


class WaitKind(StrEnum):
    """What began a wait. A `GATE` is a `wait_until` that follows a cursor's commit, and could be bypassed."""

    SLEEP = "sleep"
    CHECK = "check"
    GATE = "gate"


class StoredWait(NamedTuple):
    """A wait, stored as a list. Its times are on the store's clock.

    - `unused` and `follows_cursor` are written by version 0.3.0, which finds no fault with their defaults.
    - `misses`: how many waits in a row the job left just before this one, without doing any work.
    - `kind`: a `WaitKind`, or None if version 0.3.0 began the wait.
    - `retries`: the steps that raised just before this sleep, and that run again when it is over.
    - `is_in_loop`: the job has itself tried those steps again after an earlier sleep, so this one leaves that to it.
    - `follows`: the step that raised just before a `wait`, which is stored as a sleep without `retries`.
    """

    start: float
    deadline: float
    unused: int = 0
    follows_cursor: bool = False
    misses: int = 0
    kind: str | None = None
    retries: Sequence[str] = ()
    is_in_loop: bool = False
    follows: str | None = None

    @property
    def failed_steps(self) -> Sequence[str]:
        """The steps that this wait backs off from, whether or not it retries them."""
        return [self.follows] if self.follows else self.retries

    @property
    def has_deadline(self) -> bool:
        """Whether the wait has a timeout."""
        return self.deadline != NO_DEADLINE


@dataclass(frozen=True)
class RecordData:
    """The content of a record, with its values still encoded. `revision` counts the writes.

    `is_sensitive` is true if the job has `sensitive` fields, so operators must not see the values. `blocking` lists the
    steps that wrap a coroutine function but returned a plain value. `has_committed` is true if an attempt called
    `commit()` itself and then ended without reaching a checkpoint.

    `meta` is the dispatch's metadata, and `meta_updates` holds the job's changes to it. `is_status_only` is true if the
    record was written before any step began. `end_reason` says why a job ended without running to completion.
    `run_seconds` adds up the attempts that reached checkpoints. `step_times` says when the last of the `steps` ended;
    earlier releases drop it.

    Version 0.3.0 drops the remaining fields, and the job then behaves as it did there:

    - `paused_at`: the wait, step or cursor at which the job paused, or "" if it has passed a checkpoint since.
    - `only`: a `control.Only`, if the job has done nothing but wait.
    - `errors`: the errors that the job has caught, by step. See `records.caught`.
    - `latest_work`: the step, check or cursor that a job with such errors has last worked on.
    - `paged_steps`: how many steps had completed when a cursor last moved.
    - `step_rows`: a checksum of the rows that each step was called with.
    - `sleeps`: the `steps` that were sleeps. Their value is None, or the step that raised just before a `wait`.
    - `batch_ids`: the job ids and callback ids of the batches in stored values, by batch.
    - `warnings`: the warnings about this job, by kind.
    """

    name: str | None = None
    pushed_at: float | None = None
    revision: int = 0
    attempt: int = 0
    steps: Mapping[str, JSON] = field(default_factory=dict)
    cursors: Mapping[str, JSON] = field(default_factory=dict)
    progress: Progress | None = None
    finished: bool = False
    is_sensitive: bool = False
    has_value: bool = False
    value: JSON = None
    blocking: Sequence[str] = ()
    has_committed: bool = False
    queue: str | None = None
    started_at: float | None = None
    ended_at: float | None = None
    meta: Mapping[str, JSON] = field(default_factory=dict)
    meta_updates: Mapping[str, JSON] = field(default_factory=dict)
    is_status_only: bool = False
    end_reason: str | None = None
    run_seconds: float = 0.0
    step_times: Sequence[float] = ()
    paused_at: str | None = None
    only: str | None = None
    errors: Mapping[str, Sequence[JSON]] = field(default_factory=dict)
    paged_steps: int | None = None
    step_rows: Mapping[str, int] = field(default_factory=dict)
    batch_ids: Mapping[str, JSON] = field(default_factory=dict)
    warnings: Mapping[str, str] = field(default_factory=dict)
    sleeps: Sequence[str] = ()
    latest_work: str | None = None

    @property
    def waits(self) -> dict[str, StoredWait]:
        """The latest waits that have made the job yield, by name, the newest last."""
        stored = {key: cast("list[Any]", each) for key, each in self.cursors.items() if key.startswith(WAIT_PREFIX)}
        known = len(StoredWait._fields)
        return {key.removeprefix(WAIT_PREFIX): StoredWait(*value[:known]) for key, value in stored.items()}

    @property
    def pending_wait(self) -> str | None:
        """The name of the latest wait, unless it has ended."""
        name = next(reversed(self.waits), None)
        return None if name in self.steps else name

    @property
    def resume_point(self) -> str | None:
        """The wait, step or cursor that the job must come back to, or None."""
        return self.pending_wait if self.paused_at is None else self.paused_at or None

    def belongs_to(self, job: Reservation | StoredJob | FailedJob) -> bool:
        """Whether the record belongs to this job rather than to an earlier job with the same id."""
        if self.pushed_at is None or job.envelope.retried_from is not None:
            return True
        return abs(self.pushed_at - job.pushed_at) < 1e-4  # a server may round the last digits


def dump_record(record: StoredRecord, data: RecordData, signer: Signing) -> str:
    """Serialize and sign `data` for storage in this record."""
    # `key` identifies the signing key, so that a reader can tell a key rotation from tampering.
    header = {"v": RECORD_FORMAT, "key": signer.sign("{}"), "first_id": record.first_id}
    return signer.sign(_dumps({**header, **vars(data), "progress": data.progress and astuple(data.progress)}))


def load_record(record: StoredRecord, signer: Signing) -> RecordData:
    """Verify and parse a record. Raises `MalformedEnvelope`, or `NewerVersion` if a later release wrote it."""
    if not record.text:
        return RecordData()
    subject = f"The record of job {record.job_id}"
    try:
        raw = json.loads(Unsigned().verify(record.text))
        is_key_known = _is_signed(raw["key"], signer)
        if _is_signed(record.text, signer) and raw["first_id"] == record.first_id:
            if raw["v"] > RECORD_FORMAT:
                raise NewerVersion(f"{subject} was written by a newer release of flask_jobs. Upgrade this process.")
            progress = raw["progress"] and Progress(*raw["progress"][:3])
            return RecordData(**known_fields(RecordData, {**raw, "progress": progress}))
    except (ValueError, TypeError, KeyError, RecursionError, MalformedEnvelope):
        is_key_known = True
    if not is_key_known:
        message = f"{subject} is signed with an unknown key. {SAME_KEY_ADVICE}"
        raise MalformedEnvelope(message, has_unknown_key=True)
    raise MalformedEnvelope(
        f"{subject} is damaged or was modified. `flask jobs retry --from-start` discards it and reruns every step."
    )


def _is_signed(text: str, signer: Signing) -> bool:
    try:
        signer.verify(text)
    except MalformedEnvelope:
        return False
    return True


def size_of(encoded: JSON) -> int:
    """Return the number of bytes that an encoded value takes in a record."""
    return len(_dumps(encoded))


class ValueSerializer:
    """Encodes individual values in the same way as job arguments. `Batch` objects use `batch_codec`.

    In both methods, `source` is passed to `ReturnAnnotation`, and `what` describes the value in error messages.
    """

    def __init__(
        self, registry: Registry, references: LateReferences, *, batch_codec: ValueCodec, max_payload: int
    ) -> None:
        self._registry = registry
        self._references = references
        self._batch_codec = batch_codec
        self._max_payload = max_payload

    def encode(self, value: object, source: object, what: str) -> JSON:
        """Encode a value, or raise `UnserializableJob`. The message never contains the value."""
        encoder = Encoder(self._registry, self._references, ReturnAnnotation(source), self._max_payload)
        encoder.extra_codec = self._batch_codec
        try:
            encoded = encoder.fields(ReturnAnnotation, {RETURN: value})[RETURN]
            if size_of(encoded) <= self._max_payload:
                return encoded
        except InvalidValue as invalid:
            if not encoder.is_over_limit:
                cause = _explain_generator(value, source) or _explain(invalid)
                raise UnserializableJob(f"Cannot store {what}: {cause}") from invalid.__cause__
        raise UnserializableJob(
            f"Cannot store {what}: it exceeds JOBS_MAX_PAYLOAD ({self._max_payload} bytes). Save the data in the "
            "database or a file, and return its key or path."
        )

    def decode(self, encoded: JSON, source: object, what: str, *, load: LoadRows) -> object:
        """Decode a value and `load` its rows. Raises `UnrebuildableJob` or `ModelNotFound`."""
        try:
            referenced = set(references_in(encoded))
            decoder = Decoder(self._registry, ReturnAnnotation(source), load(referenced) if referenced else {})
            decoder.extra_codec = self._batch_codec
            return decoder.fields(ReturnAnnotation, {RETURN: encoded})[RETURN]
        except InvalidValue as invalid:
            raise UnrebuildableJob(f"Cannot restore {what}: {_explain(invalid)}") from invalid.__cause__


def _explain_generator(value: object, source: object) -> str | None:
    if inspect.isfunction(source) and (inspect.isgenerator(value) or inspect.isasyncgen(value)):
        body = inspect.unwrap(source)
        if inspect.isgeneratorfunction(body) or inspect.isasyncgenfunction(body):
            return f"{source.__name__}() is a generator function, so none of its code ran. Remove the yield."
    return None


def _explain(invalid: InvalidValue) -> str:
    # Omit the path, because any dict keys in it are user data.
    return f"{'it' if invalid.path == RETURN else 'a part of it'} {invalid.reason}"
