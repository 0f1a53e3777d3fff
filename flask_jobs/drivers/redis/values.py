"""Converts between stored text and values, and builds script arguments.

A stored job consists of its fields in a fixed order and then its body, joined by a separator. A script reads only the
fields it needs. The `ties` field holds the unique key, chain and batch, joined by a different separator, and is empty
if the job has none. A planned push (a job to be pushed later) is stored as a list of script arguments, joined in the
same way.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import groupby

from ...driver import PORTION, history
from ...driver.envelope import (
    Ack,
    After,
    Counters,
    Entry,
    Envelope,
    ErrorRecord,
    Fail,
    Followed,
    Hook,
    Key,
    Partition,
    Reclaimed,
    Release,
    Reservation,
    Room,
    Settlement,
    Ties,
    WaitingLine,
    When,
    is_line_number,
)
from ...driver.history import extended
from ...driver.pushes import Push
from ...driver.stored import FailedJob, PlaceInLine, State, StoredBatch, StoredChain, StoredJob
from ...driver.validation import checked_queues
from ...errors import InvalidArgument
from ..transitions import End, load_progress, storable
from .outcome_format import entry_text, summary_text
from .scripts import SEPARATOR, Argument

_LINE_SEPARATOR = "\x1e"

_TIE_SEPARATOR = "\x1d"

_FIRST_ATTEMPT = Counters(attempts=1)
"""The counters of a job on its first attempt. Most jobs never need a second attempt."""

_JobParts = tuple[Envelope, Counters, float, float | None, tuple[Entry, ...]]
"""The envelope, counters, push time, deadline and history of a stored job."""


def decoded(value: bytes) -> str:
    """Decode stored bytes. Invalid UTF-8 is escaped, so that corrupt data stays readable."""
    try:
        return value.decode("utf-8", "surrogatepass")
    except UnicodeDecodeError:
        return value.decode("utf-8", "backslashreplace")


def encoded(text: str) -> bytes:
    """Encode text, even if it contains lone surrogates."""
    return text.encode("utf-8", "surrogatepass")


def time_text(when: When | None) -> str:
    """Format a time for the scripts. ``+5`` means five seconds from now, and an empty string means None."""
    if when is None:
        return ""
    return f"+{when.seconds!r}" if isinstance(when, After) else repr(when.instant)


def _ties_text(ties: Ties | None) -> str:
    """Serialize a job's unique key, chain and batch. Returns an empty string if the job has none."""
    if ties is None:
        return ""
    key = ties.key
    parts = [
        "" if key is None else key.digest,
        _label_text(ties),
        "1" if key is not None and key.until_processing else "",
        "" if key is None or key.seconds is None else repr(key.seconds),
        ties.chain or "",
        str(ties.link),
        ties.batch or "",
        "1" if ties.is_callback else "",
    ]
    return _TIE_SEPARATOR.join(parts)


def _label_text(ties: Ties) -> str:
    """Serialize the unique key's label. A partition, if any, is stored as a prefix marked by a control character.

    No real label starts with that character. Earlier releases treat the whole field as the label, and so preserve it.
    """
    key = ties.key
    partition = ties.partition
    if (line := ties.line) is not None:  # stored as a partition, which earlier releases can advance
        partition = Partition(line.queue, line.number, f"{line.limit}:{line.key}")
    if partition is None:
        return "" if key is None else json.dumps(key.said)
    prefix = f"{partition.number}:{1 if partition.stops else ''}:{partition.said.replace(SEPARATOR, ' ')}"
    return json.dumps(SEPARATOR.join(["", prefix, "" if key is None else key.said]))


def _history_text(entries: Sequence[Entry]) -> str:
    """Serialize a history as one JSON array per line, so that a script can append an entry."""
    return _LINE_SEPARATOR.join((history.dump([entry]) or "")[1:-1] for entry in entries)


def reservation(job_id: bytes, value: bytes, receipt: str, now: float, due: bytes = b"") -> Reservation:
    """Build the reservation of a job that was popped. `due` is empty for a job that was not delayed."""
    envelope, counters, pushed_at, retry_until, entries = _job_parts(job_id, value, delivered=1)
    return Reservation(envelope, counters, receipt, now, pushed_at, retry_until, entries, float(due) if due else None)


def reclaimed(job_id: bytes, value: bytes, charged: bytes) -> Reclaimed:
    """Describe a job whose expired lease was reclaimed by a pop."""
    envelope, counters, *_ = _job_parts(job_id, value, delivered=1)
    return Reclaimed(envelope, counters.attempts, charged == b"1")


def followed(job_id: bytes, value: bytes, holder: bytes) -> Followed:
    """Describe a follow-up job that a settlement either pushed or dropped as a duplicate."""
    return Followed(_job_parts(job_id, value)[0], decoded(holder) or None)


def stored_chain(chain_id: str, found: Mapping[bytes, bytes]) -> StoredChain | None:
    """Build a chain from its stored fields. Returns None if the chain is missing or corrupt."""
    try:
        total = int(found[b"total"])
        link = int(found[b"link"])
        planned = [found[b"%d" % number] for number in range(link + 1, total + 1)]
        return StoredChain(
            id=chain_id,
            total=total,
            link=link,
            job_id=decoded(found[b"job"]),
            created_at=float(found[b"created"]),
            waiting=tuple(map(planned_envelope, planned)),
            catch=planned_envelope(found[b"catch"]) if b"catch" in found else None,
        )
    except (KeyError, ValueError):
        return None


def stored_batch(batch_id: str, state: Sequence[bytes | None]) -> StoredBatch | None:
    """Build a batch from the script's reply. Returns None if the batch is missing or corrupt."""
    try:
        name, *texts = [decoded(part or b"") for part in state]
        total, pending, done, failed, skipped, allow, created, cancelled, finished, callbacks, pushing, dropped = texts
        return StoredBatch(
            id=batch_id,
            name=name,
            total=int(total),
            pending=int(pending),
            done=int(done),
            failed=int(failed),
            skipped=int(skipped),
            allow_failures=bool(allow),
            created_at=float(created),
            cancelled_at=_number(cancelled),
            finished_at=_number(finished),
            callbacks=int(callbacks),
            is_whole=int(pushing) == 0,
            dropped_callbacks=int(dropped or 0),
        )
    except ValueError:
        return None


def stored_job(
    job_id: bytes,
    value: bytes,
    state: bytes,
    at: bytes,
    progress: bytes,
    first: bytes = b"",
    has_failed: int = 0,
    position: int | bytes = b"",
) -> StoredJob:
    """Build a stored job from the script's reply. `at` is the due time or the lease expiry.

    For a job that waits in a partition, `first` is the head job and `position` is the job's position.
    """
    has_lease = state in (b"reserved", b"expired")
    envelope, counters, pushed_at, retry_until, entries = _job_parts(job_id, value, delivered=int(has_lease))
    until = float(at) if at else None
    return StoredJob(
        envelope=envelope,
        state=State.READY if state == b"expired" else State(state.decode()),
        counters=counters,
        pushed_at=pushed_at,
        due=None if has_lease else until,
        leased_until=until if has_lease else None,
        retry_until=retry_until,
        history=entries,
        progress=load_progress(progress),
        line=PlaceInLine(decoded(first), position, bool(has_failed)) if isinstance(position, int) else None,
    )


def failed_job(job_id: bytes, record: bytes) -> FailedJob:
    """Build a failed job from its record."""
    hook, failed_at, position, error, value = record.split(encoded(SEPARATOR), 4)
    envelope, counters, pushed_at, _, entries = _job_parts(job_id, value)
    kind, message, traceback, causes, *_ = json.loads(error)
    return FailedJob(
        envelope=envelope,
        error=ErrorRecord(kind, message, traceback, tuple(causes)),
        counters=counters,
        pushed_at=pushed_at,
        failed_at=float(failed_at),
        position=int(position),
        history=entries,
        hook=Hook(hook.decode()),
    )


def _job_parts(job_id: bytes, value: bytes, *, delivered: int = 0) -> _JobParts:
    """Parse a stored job. Pass `delivered=1` for a reserved job, because its current attempt is not yet counted."""
    fields = decoded(value).split(SEPARATOR, 11)
    attempts, errors, releases, interruptions, name, queue, pushed_at, deadline, origin, ties, entries, body = fields
    if delivered and attempts == errors == releases == interruptions == "0":
        counters = _FIRST_ATTEMPT
    else:
        counters = Counters(int(attempts) + delivered, int(errors), int(releases), int(interruptions))
    return (
        Envelope(decoded(job_id), name, queue, body, origin or None, _ties(ties, queue) if ties else None),
        counters,
        float(pushed_at),
        float(deadline) if deadline else None,
        _history(entries) if entries else (),
    )


def planned_envelope(push: bytes) -> Envelope:
    """Parse a planned push into an envelope. Raises `ValueError` if the data is corrupt."""
    job_id, queue, _, _, _, name, origin, ties, _, body = decoded(push).split(SEPARATOR, 9)
    return Envelope(
        id=job_id,
        name=name,
        queue=queue,
        body=body,
        retried_from=origin or None,
        ties=_ties(ties, queue) if ties else None,
    )


def _ties(text: str, queue: str) -> Ties | None:
    # The scripts have validated the format. If parsing still fails, the job runs without its key, chain and batch.
    try:
        digest, label_text, until_processing, bound, chain, link, batch, callback = text.split(_TIE_SEPARATOR)
        said, partition, line = _parse_label(label_text, queue)
        return Ties(
            key=Key(digest, said, bool(until_processing), _number(bound)) if digest else None,
            chain=chain or None,
            link=int(link),
            batch=batch or None,
            is_callback=bool(callback),
            partition=partition,
            line=line,
        )
    except ValueError:
        return None


def _parse_label(text: str, queue: str) -> tuple[str, Partition | None, WaitingLine | None]:
    said = str(json.loads(text)) if text else ""
    if not said.startswith(SEPARATOR):
        return said, None, None
    _, prefix, said = said.split(SEPARATOR, 2)
    number, stops, name = prefix.split(":", 2)
    if is_line_number(int(number)):
        limit, name = name.split(":", 1)
        return said, None, WaitingLine(queue, int(number), name, int(limit))
    return said, Partition(queue, int(number), name, bool(stops)), None


def _history(text: str) -> tuple[Entry, ...]:
    return history.load(f"[{text.replace(_LINE_SEPARATOR, ',')}]")


def _number(text: str) -> float | None:
    return float(text) if text else None


MAX_CHUNK_BYTES = 8_000_000
"""The maximum total size of the job bodies in a chunk. It keeps a script from blocking other clients for long."""


def split_pushes(pushes: Sequence[Push]) -> Iterator[Sequence[Push]]:
    """Split the pushes into chunks of at most `PORTION` jobs. Chunks are smaller if the job bodies are large."""
    start = 0
    size = 0
    for end, push in enumerate(pushes):
        length = len(push.envelope.body)
        if end > start and (end - start == PORTION or size + length > MAX_CHUNK_BYTES):
            yield pushes[start:end]
            start = end
            size = 0
        size += length
    if start < len(pushes):
        yield pushes[start:]


def push_arguments(pushes: Sequence[Push]) -> list[Argument]:
    """Build the script arguments for pushing a chunk of jobs. Fields shared by consecutive jobs are sent once."""
    arguments: list[Argument] = [len(pushes)]
    for (*shared, name), group in groupby(pushes, key=_shared_fields):
        own = [part for push in group for part in (push.envelope.id, encoded(_own_fields(push.envelope)))]
        arguments += [*shared, encoded(name), len(own) // 2, *own]
    return arguments


def push_one_arguments(push: Push) -> list[Argument]:
    """Build the arguments of the script that stores one job."""
    *shared, name = _shared_fields(push)
    return [push.envelope.id, *shared, encoded(name), encoded(_own_fields(push.envelope))]


def planned_text(push: Push | None) -> Argument:
    """Serialize a planned push. None becomes an empty string."""
    if push is None:
        return b""
    return encoded(SEPARATOR.join([push.envelope.id, *_shared_fields(push), _own_fields(push.envelope)]))


def _shared_fields(push: Push) -> tuple[str, str, str, str, str]:
    """Return the fields that jobs may share: queue, front flag, due time, deadline and name."""
    envelope = push.envelope
    due = push.due
    if SEPARATOR in envelope.name:
        raise InvalidArgument(f"{envelope.name!r} is not a valid job name: it contains a control character.")
    is_delayed = not (isinstance(due, After) and due.seconds <= 0)
    return (
        envelope.queue,
        "1" if push.front else "",
        time_text(due) if is_delayed else "",
        time_text(push.retry_until),
        envelope.name,
    )


def _own_fields(envelope: Envelope) -> str:
    """Serialize the job-specific fields, which are stored after the deadline."""
    return SEPARATOR.join([envelope.retried_from or "", _ties_text(envelope.ties), "", envelope.body])


def pop_arguments(queues: Sequence[str], token: str, room: Room) -> list[Argument]:
    """Build the pop script's arguments."""
    limit = min(room.limit, PORTION)
    means = json.dumps(dict(room.means)) if limit > 1 else "{}"
    return [token, limit, repr(room.box), means, len(queues), *checked_queues(queues)]


def settle_arguments(settlements: Sequence[Settlement]) -> tuple[list[Argument], list[Settlement]]:
    """Build the settle script's arguments. Also returns the settlements, ordered to match the script's indexes."""
    acks: defaultdict[tuple[str, str, str, int, bytes], list[Settlement]] = defaultdict(list)
    others: list[Release | Fail] = []
    for settlement in settlements:
        match settlement:
            case Ack():
                held = settlement.reservation
                job = held.envelope
                summary = summary_text(settlement.outcome, held.counters.attempts, job.name, job.queue)
                # The end matters only to a job's unique key, chain and batch.
                end = "" if job.ties is None else End.of(settlement).value
                acks[job.queue, held.receipt, end, settlement.line_limit or 0, summary].append(settlement)
            case Release() | Fail():
                others.append(settlement)
    arguments: list[Argument] = [len(acks)]
    for key, group in acks.items():
        jobs = [ack.reservation.envelope for ack in group]
        arguments += [*key, "".join(map(entry_text, jobs)), len(jobs), *[job.id for job in jobs]]
    arguments.append(len(others))
    for other in others:
        arguments += _settlement_arguments(other)
    return arguments, [*[ack for group in acks.values() for ack in group], *others]


def _settlement_arguments(settlement: Release | Fail) -> list[Argument]:
    reservation = settlement.reservation
    target = [reservation.envelope.queue, reservation.receipt, reservation.envelope.id]
    entries = () if settlement.entry is None else (settlement.entry,)
    counters = settlement.counters
    state: list[Argument] = [counters.attempts, counters.errors, counters.releases, counters.interruptions]
    state.append(_history_text(extended(reservation.history, *entries)))
    match settlement:
        case Release():
            line = settlement.line
            ties = "" if line is None else _ties_text(replace(reservation.envelope.ties or Ties(), line=line))
            return ["release", *target, time_text(settlement.due), ties, *state]
        case Fail():
            error = storable(settlement.error)
            return ["fail", *target, json.dumps([error.type, error.message, error.traceback, error.causes]), *state]
