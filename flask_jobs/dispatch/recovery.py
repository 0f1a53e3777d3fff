"""Builds the error and the recovery log for jobs that could not be stored or cancelled after a commit.

The `flask_jobs.recovery` logger gets one record per job, with everything `flask jobs push-again` needs to push or
cancel the job later.
"""

from __future__ import annotations

import datetime as dt
import json
import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from .. import clock
from .._internal import log
from ..driver import PORTION
from ..driver.envelope import After, At, Envelope, Key, Partition, Ties, When
from ..driver.pushes import BatchPush, ChainPush, Package, Push, Role, pushes_in
from ..driver.validation import job_id, known_fields, queue_name
from ..errors import InvalidArgument, PushFailed, Stored, StoreError
from .cancellation import Pending, PendingCancel, separate
from .pusher import PendingPush
from .results import CancelStatus, Status

recovery = logging.getLogger("flask_jobs.recovery")

NOT_STORED, NOT_CANCELLED = "not stored after the commit: ", "not cancelled after the commit: "
"""The prefixes of the log messages. The JSON record follows."""

# The maximum number of jobs listed in an error message.
_MAX_LISTED = 20

Failure = tuple[Sequence[Pending], Exception]
"""A connection's failed pushes and cancellations, paired with the error that it raised."""


def add_lost(error: StoreError, lost: Sequence[PendingPush]) -> None:
    """Attach the lost jobs to a dispatch error, so that `Jobs.push_again` can retry them."""
    error.packages = tuple(push.package for push in lost)
    error.ids = tuple(push.result.id for push in lost)
    error.connections = _connections(lost)
    if lost:
        error.add_note(f"jobs.push_again(error) stores each missing job once: {_listed(error.ids)}.")


def combine_failures(failures: Sequence[Failure], raised: Sequence[Exception]) -> PushFailed:
    """Combine all failures into one error, and attach their jobs so that they can be pushed again."""
    pending = [item for items, _ in failures for item in items]
    lost = _lost_of(pending)
    uncancelled = [item.result.id for item in pending if item.result.status is CancelStatus.FAILED]
    causes = [error for _, error in failures]
    sentences = [_describe_lost(lost, causes)] if lost else []
    if uncancelled:
        counted = f"{len(uncancelled)} of its jobs {'is' if len(uncancelled) == 1 else 'are'}"
        sentences.append(f"The transaction is committed, but {counted} not cancelled: {_listed(uncancelled)}.")
    return PushFailed(
        f"{' '.join([*sentences, *map(str, causes)])} Push them again (this is idempotent): "
        "jobs.push_again(error), or `flask jobs push-again` with the log flask_jobs.recovery.",
        packages=[item.package for item in lost],
        ids=[item.result.id for item in lost],
        causes=[*causes, *raised],
        not_cancelled=uncancelled,
        cancel_running=[
            item.result.id
            for item in separate(pending)[1]
            if item.running and item.result.status is CancelStatus.FAILED
        ],
        connections=_connections(pending),
    )


def _lost_of(items: Sequence[Pending]) -> list[PendingPush]:
    return [item for item in separate(items)[0] if item.result.status is Status.FAILED]


def log_for_recovery(failure: Failure) -> None:
    """Log the failed jobs in order, with everything needed to push or cancel them later."""
    items, error = failure
    at = clock.now()
    # Large pushes are split into chunks, and the connection may have been lost after the first one.
    may_be_stored = getattr(error, "stored", Stored.NO) is not Stored.NO or len(items) > PORTION
    for item in items:
        if isinstance(item, PendingCancel):
            if item.result.status is CancelStatus.FAILED:
                named = {"connection": item.connection.settings.name, "id": item.result.id, "at": _iso(at)}
                flags = {"running": True} if item.running else {}
                log.write(recovery, logging.ERROR, f"{NOT_CANCELLED}%s", json.dumps({**named, **flags}))
        elif item.result.status is Status.FAILED:
            for place, push in enumerate(pushes_in(item.package)):
                record = _row_of(item, push, place, at=at, may_be_stored=may_be_stored)
                log.write(recovery, logging.ERROR, f"{NOT_STORED}%s", json.dumps(record))


def is_only_logged(failure: Failure) -> bool:
    """Whether to log the failure instead of raising it. Requires `push_failed="log"` and a complete recovery log."""
    items, _ = failure
    if items[0].connection.settings.push_failed != "log":
        return False
    return log.is_enabled(recovery, logging.ERROR) and not any(item.is_sensitive for item in _lost_of(items))


def _row_of(item: PendingPush, push: Push, place: int, *, at: float, may_be_stored: bool) -> dict[str, object]:
    """Convert the push to a log record, omitting the body if the job has sensitive fields."""
    envelope = push.envelope
    record: dict[str, object] = {
        "connection": item.connection.settings.name,
        "id": envelope.id,
        "name": envelope.name,
        "queue": envelope.queue,
        "at": _iso(at),
    }
    if may_be_stored:
        record["may_be_stored"] = True
    if delay := _seconds(push.due, at):
        record["delay"] = delay
    if push.front:
        record["front"] = True
    if push.retry_until is not None:
        record["retry_for"] = _seconds(push.retry_until, at)
    if envelope.ties is not None:
        ties = asdict(envelope.ties)
        del ties["line"]  # the job joins its line again if it is blocked
        if envelope.partition is None:
            del ties["partition"]  # earlier releases do not know this field
        record["ties"] = ties
    if not isinstance(item.package, Push):
        record["part"] = _row_of_part(item.package, place)
    return {**record, "body": None if item.is_sensitive else envelope.body}


def _row_of_part(package: ChainPush | BatchPush, place: int) -> dict[str, object]:
    """Return the job's position in its chain or batch, and the data needed to reassemble the workflow."""
    part: dict[str, object] = {"place": place, "of": len(pushes_in(package))}
    if isinstance(package, BatchPush):
        part |= {"name": package.name, "allow_failures": package.allow_failures}
        if place >= len(package.members):
            part["role"] = list(package.callbacks)[place - len(package.members)].value
    return part


def _seconds(when: When, now: float) -> float:
    match when:
        case After(seconds):
            return seconds
        case At(instant):
            return max(0.0, instant - now)


def _iso(instant: float) -> str:
    return clock.as_datetime(instant).isoformat(timespec="milliseconds")


def _describe_lost(lost: Sequence[PendingPush], causes: Sequence[Exception]) -> str:
    is_certain = all(getattr(error, "stored", Stored.NO) is Stored.NO for error in causes)
    pushes = [push.envelope for item in lost for push in pushes_in(item.package)]
    names = _listed([f"{envelope.name} {envelope.id}" for envelope in pushes])
    verb = "are not" if is_certain else "may not be"
    return f"The transaction is committed, but {len(pushes)} of its jobs {verb} stored: {names}."


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else ""
    return f"{', '.join(names[:_MAX_LISTED])}{more}"


def _connections(items: Iterable[Pending]) -> dict[str, str]:
    return {item.result.id: item.connection.settings.name for item in items}


_decode = json.JSONDecoder().raw_decode


@dataclass(frozen=True, slots=True)
class Part:
    """A logged job's position in its chain or batch, along with the workflow's name and options."""

    place: int
    of: int
    name: str = ""
    allow_failures: bool = False
    role: Role | None = None


@dataclass(frozen=True, slots=True)
class Record:
    """A recovery log entry for a job that could not be stored or, if `push` is None, could not be cancelled.

    `at` is the time of logging, or None in records from early releases. `may_be_stored` indicates that the store did
    not reply, so the push may have succeeded. `running` is the argument of `cancel`.
    """

    connection: str
    id: str
    push: Push | None
    at: float | None
    may_be_stored: bool
    part: Part | None = None
    running: bool = False

    @property
    def whole(self) -> str | None:
        """The id of the chain or batch to which the job belongs."""
        ties = None if self.push is None else self.push.envelope.ties
        return None if ties is None else ties.chain or ties.batch


def read_record(text: str) -> Record:
    """Parse the record at the start of the text. Raises `InvalidArgument` if it is corrupt."""
    try:
        row, _ = _decode(text)
    except (ValueError, RecursionError):
        raise InvalidArgument(
            "the record is truncated or modified: use a log that contains the complete line."
        ) from None
    try:
        return _record(row)
    except InvalidArgument:
        raise
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError) as error:
        raise InvalidArgument(f"the record was changed ({type(error).__name__}: {error}).") from None


def package_of(records: Sequence[Record]) -> Package:
    """Reassemble a job, chain or batch from its records. Raises `InvalidArgument` if a record is missing."""
    first = records[0]
    assert first.push is not None
    if first.whole is None:
        return first.push
    if first.part is None:
        raise InvalidArgument(
            "an earlier release wrote this record without the structure of its chain or batch: dispatch the workflow "
            "again."
        )
    parts = {record.part.place: record for record in records if record.part is not None}
    if set(parts) != set(range(first.part.of)):
        raise InvalidArgument(
            f"the log has {len(parts)} of the {first.part.of} jobs of this chain or batch, and all are needed: "
            "give the rest of the log as well."
        )
    ties = first.push.envelope.ties
    assert ties is not None
    in_order = [(one.part.role, one.push) for _, one in sorted(parts.items()) if one.part and one.push]
    if ties.chain is not None:
        return _chain(ties.chain, [push for _, push in in_order])
    members = tuple(push for role, push in in_order if role is None)
    callbacks = {role: push for role, push in in_order if role is not None}
    return BatchPush(str(ties.batch), members, first.part.name, callbacks, first.part.allow_failures)


def _chain(id_: str, pushes: Sequence[Push]) -> ChainPush:
    links = [push for push in pushes if push.envelope.ties is not None and not push.envelope.ties.is_callback]
    catch = next((push for push in pushes if push not in links), None)
    return ChainPush(id_, tuple(links), catch)


def _record(row: Mapping[str, Any]) -> Record:
    at = None if row.get("at") is None else dt.datetime.fromisoformat(row["at"]).timestamp()
    connection = _text(row["connection"])
    id_ = job_id(row["id"])
    if "name" not in row:
        return Record(connection, id_, None, at, may_be_stored=False, running=row.get("running") is True)
    if row["body"] is None:
        raise InvalidArgument(
            f"the log has no fields of {row['name']} {id_}, because some are sensitive: dispatch the job again."
        )
    ties = None if row.get("ties") is None else _ties(row["ties"])
    envelope = Envelope(id_, _text(row["name"]), queue_name(row["queue"]), _text(row["body"]), ties=ties)
    push = Push(envelope, front=bool(row.get("front")))
    # Count the delay from the original commit, so that a long outage does not postpone the job even further.
    if at is not None and row.get("delay"):
        push = replace(push, due=At(at + float(row["delay"])))
    if at is not None and row.get("retry_for") is not None:
        push = replace(push, retry_until=At(at + float(row["retry_for"])))
    part = None if row.get("part") is None else _part(row["part"])
    # Records from early releases have no `may_be_stored` field.
    return Record(
        connection=connection,
        id=id_,
        push=push,
        at=at,
        may_be_stored=bool(row.get("may_be_stored", at is None)),
        part=part,
    )


def _part(row: Mapping[str, Any]) -> Part:
    role = None if row.get("role") is None else Role(row["role"])
    return Part(int(row["place"]), int(row["of"]), str(row.get("name", "")), bool(row.get("allow_failures")), role)


def _ties(row: Mapping[str, Any]) -> Ties:
    key = row["key"]
    partition = row.get("partition")
    held = {
        "key": None if key is None else Key(**known_fields(Key, key)),
        "partition": None if partition is None else Partition(**known_fields(Partition, partition)),
    }
    return Ties(**known_fields(Ties, row) | held)


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("expected a string")
    return value
