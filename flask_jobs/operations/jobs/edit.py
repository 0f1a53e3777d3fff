"""Retries a failed job with edited arguments."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextvars import Context
from dataclasses import dataclass, replace

from ...app_state import BoundConnection
from ...dispatch.results import Options
from ...driver import Driver, Inspectable, KeepsHistory, KeepsRecords, StoresFailedJobs
from ...driver.envelope import Envelope
from ...driver.operator_capabilities import RetriesInPlace
from ...driver.pushes import Push
from ...driver.stored import FailedJob
from ...drivers.transitions import key_held
from ...errors import InvalidArgument
from ...job import Job, TaskJob
from ...job.fields import advice_on_missing_field, fields_of, rebuild
from ..notes.audit_log import Action, record_action
from .fields import FieldText, converted, converted_like, is_annotated_as


@dataclass(frozen=True, slots=True)
class EditedText:
    """User input that replaces a field's value but keeps its type. `load` resolves ``@model:key`` references."""

    text: str
    load: Callable[[str], object]


def retry_edited(
    bound: BoundConnection, job: FailedJob, fields: Mapping[str, object], *, by: str | None = None, why: str = ""
) -> str:
    """Dispatch a copy of a failed job with these fields changed, delete the original, and return the new id.

    As with `flask jobs dispatch --field`, values may be model instances, JSON values or `FieldText`. A new value is
    converted to the old value's type, unless the field is annotated with a single scalar type. An `EditedText` always
    keeps the old type. All remaining fields keep their values, including hidden fields.

    A crash between the two steps leaves both jobs stored. Repeating the call then deletes the failed job, and creates
    no duplicate as long as the store remembers the new id. A job that blocks its partition is replaced atomically.

    Raises `InvalidArgument` if a field is unknown, if the job would lose its position in a chain, batch or blocked
    partition, or if it was retried or deleted concurrently. Raises `KeyHeld` if another job holds the unique key.
    """
    driver = bound.require(StoresFailedJobs)
    old = job.envelope
    if (whole := position_lost_by_editing(driver, old)) is not None:
        raise InvalidArgument(
            f"The job {old.id} belongs to a {whole}, and would lose its place there. Retry it without changes."
        )
    # Use a separate context, so that the context values carried by the job do not leak to the caller.
    push = Context().run(_changed, bound, job, fields)
    if old.stops_partition and isinstance(driver, RetriesInPlace):
        _retry_in_place(driver, old, push.envelope)
    elif not _push_and_forget(driver, job, push):
        return push.envelope.id
    new_id = push.envelope.id
    bound.events.of_connection.retried(new_id, retried_from=old.id)
    if by is not None:
        what = f"job {old.id}, with changed {', '.join(fields)}"
        record_action(driver, Action(by, "retry", what, 1, (old.id,), why=why, new_ids=(new_id,)))
    return new_id


def _push_and_forget(driver: StoresFailedJobs, job: FailedJob, push: Push) -> bool:
    """Replace the failed job with a new job. Return False if an earlier call already stored the new job."""
    old = job.envelope
    (pushed,) = driver.push([push])
    if pushed.holder not in (None, pushed.id):
        raise key_held(replace(push.envelope, id=old.id), pushed.holder)
    if isinstance(driver, KeepsRecords):
        driver.move_record(old.id, pushed.id)
    is_first = driver.forget_replaced(job, push.envelope) if isinstance(driver, KeepsHistory) else driver.forget(old.id)
    if not pushed.stored:
        return False
    if not is_first and isinstance(driver, Inspectable) and driver.cancel(pushed.id):
        if isinstance(driver, KeepsRecords):  # the concurrent retry expects the record under the old id
            driver.move_record(pushed.id, old.id)
        raise _already_handled(old)
    return True


def _retry_in_place(driver: RetriesInPlace, old: Envelope, new: Envelope) -> None:
    if _keys(new) != _keys(old):
        raise InvalidArgument(
            f"These changes would give job {old.id} a different partition key or unique key, so it cannot keep its "
            "place. Dispatch a new job and delete this one instead."
        )
    if not driver.retry(old.id, new.id, body=new.body):
        raise _already_handled(old)


def _keys(envelope: Envelope) -> tuple[object, object]:
    key = None if envelope.ties is None else envelope.ties.key
    return envelope.partition and envelope.partition.number, key and key.digest


def _already_handled(old: Envelope) -> InvalidArgument:
    return InvalidArgument(f"The job {old.id} was retried or deleted in the meantime, so it was not retried again.")


def position_lost_by_editing(driver: Driver, envelope: Envelope) -> str | None:
    """Return "chain", "batch" or "partition" if editing would cost the job its position there, otherwise None."""
    ties = envelope.ties
    if ties is None:
        return None
    loses_partition = envelope.stops_partition and not isinstance(driver, RetriesInPlace)
    return "chain" if ties.chain else "batch" if ties.batch else "partition" if loses_partition else None


def _changed(bound: BoundConnection, job: FailedJob, fields: Mapping[str, object]) -> Push:
    builder = bound.state.dispatcher.builder
    with bound.state.isolated_context():
        # Restore the context values carried by the job, so that the new job inherits them.
        found = bound.state.resources.serializer_for(bound.driver).decode(job.envelope, restores=True)
        named = builder.connection_for(None, Options(connection=bound.name))
        return builder.build_changed(_with_fields(found, job.name, fields), named, job.envelope)


def _with_fields(job: Job, name: str, fields: Mapping[str, object]) -> Job:
    known = fields_of(job)
    # A task's argument can be set even if it was omitted at dispatch.
    allowed = job.signature.parameters if isinstance(job, TaskJob) else known
    if unknown := [field for field in fields if field not in allowed]:
        message = f"The stored job {name} has no field {unknown[0]!r}. It has {', '.join(allowed) or 'none'}."
        raise InvalidArgument(f"{message} {advice_on_missing_field(type(job), name, unknown[0])}".rstrip())
    changed = {field: _new_value(type(job), name, field, known.get(field), raw) for field, raw in fields.items()}
    return rebuild(type(job), {**known, **changed})


def _new_value(cls: type[Job], name: str, field: str, old: object, raw: object) -> object:
    if isinstance(raw, EditedText):
        text = raw.text
        raw = text if type(old) is str else raw.load(text) if text.startswith("@") else FieldText(text)
    elif is_annotated_as(cls, field, value := converted(cls, name, {field: raw})[field]):
        return value  # this also repairs a job that was dispatched with the wrong type
    return converted_like(cls, name, field, old, raw)
