"""Retries a failed job with edited arguments."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextvars import Context
from dataclasses import dataclass, replace

from ...app_state import BoundConnection
from ...dispatch.results import Options
from ...driver import Inspectable, KeepsRecords, StoresFailedJobs
from ...drivers.transitions import key_held
from ...envelope import Envelope
from ...errors import InvalidArgument
from ...job import Job, TaskJob, advice_on_missing_field, fields_of, rebuild
from ...pushes import Push
from ...stored import FailedJob
from ..records.audit_log import Action, record_action
from .fields import FieldText, converted, converted_like, is_annotated_as


@dataclass(frozen=True, slots=True)
class EditedText:
    """User input that replaces a field's value but keeps its type. `load` resolves ``@model:key`` references."""

    text: str
    load: Callable[[str], object]


def retry_edited(
    bound: BoundConnection, job: FailedJob, fields: Mapping[str, object], *, by: str | None = None, why: str = ""
) -> str:
    """Dispatch a failed job with these fields changed, delete the failed one, and return the new id.

    The values are those of `flask jobs dispatch --field`: rows, values from JSON, and `FieldText`. Each takes the type
    of the old value, unless its annotation names one scalar type; an `EditedText` always does. The other fields,
    including hidden ones, keep their values.

    A crash between the two steps leaves both jobs. Repeating the call then deletes the failed one, and stores no second
    job as long as the store remembers its id.

    Raises `InvalidArgument` for an unknown field, for a job whose place in a chain, a batch or a stopped partition a
    new job cannot take, and for one that was retried or deleted meanwhile, and `KeyHeld` if another job holds the
    unique key.
    """
    driver = bound.require(StoresFailedJobs)
    old = job.envelope
    if (whole := _holds_place_in(old)) is not None:
        raise InvalidArgument(
            f"The job {old.id} belongs to a {whole}, and would lose its place there. Retry it without changes."
        )
    # Use a separate context, so that the job's carried values do not leak to the caller.
    push = Context().run(_changed, bound, job, fields)
    (pushed,) = driver.push([push])
    if pushed.holder not in (None, pushed.id):
        raise key_held(replace(push.envelope, id=old.id), pushed.holder)
    if isinstance(driver, KeepsRecords):
        driver.move_record(old.id, pushed.id)
    is_first = driver.forget(old.id)
    if not pushed.stored:
        return pushed.id
    if not is_first and isinstance(driver, Inspectable) and driver.cancel(pushed.id):
        if isinstance(driver, KeepsRecords):  # the other retry looks for it under the old id
            driver.move_record(pushed.id, old.id)
        raise InvalidArgument(f"The job {old.id} was retried or deleted in the meantime, so it was not retried again.")
    bound.events.of_connection.retried(pushed.id, retried_from=old.id)
    if by is not None:
        what = f"job {old.id}, with changed {', '.join(fields)}"
        record_action(driver, Action(by, "retry", what, 1, (old.id,), why=why))
    return pushed.id


def _holds_place_in(envelope: Envelope) -> str | None:
    ties = envelope.ties
    if ties is None:
        return None
    stops_partition = ties.partition is not None and ties.partition.stops
    return "chain" if ties.chain else "batch" if ties.batch else "partition" if stops_partition else None


def _changed(bound: BoundConnection, job: FailedJob, fields: Mapping[str, object]) -> Push:
    builder = bound.state.dispatcher.builder
    with bound.state.isolated_context():
        # Restore the carried values, so that the new job inherits them.
        found = bound.state.serializer_for(bound.driver).decode(job.envelope, restores=True)
        named = builder.connection_for(None, Options(connection=bound.name))
        return builder.build_changed(_with(found, job.name, fields), named, job.envelope)


def _with(job: Job, name: str, fields: Mapping[str, object]) -> Job:
    known = fields_of(job)
    # An argument of a task that was left out at dispatch can be given now.
    allowed = job.signature.parameters if isinstance(job, TaskJob) else known
    if unknown := [field for field in fields if field not in allowed]:
        message = f"The stored job {name} has no field {unknown[0]!r}. It has {', '.join(allowed) or 'none'}."
        raise InvalidArgument(f"{message} {advice_on_missing_field(type(job), name, unknown[0])}".rstrip())
    changed = {field: _new_value(type(job), name, field, known.get(field), given) for field, given in fields.items()}
    return rebuild(type(job), {**known, **changed})


def _new_value(cls: type[Job], name: str, field: str, old: object, given: object) -> object:
    if isinstance(given, EditedText):
        text = given.text
        given = text if type(old) is str else given.load(text) if text.startswith("@") else FieldText(text)
    elif is_annotated_as(cls, field, value := converted(cls, name, {field: given})[field]):
        return value  # this also repairs a job that was dispatched with the wrong type
    return converted_like(cls, name, field, old, given)
