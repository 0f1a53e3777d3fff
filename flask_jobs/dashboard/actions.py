"""The dashboard's POST views. Each view reads its targets from the form and logs the action with the user's name."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

from flask import Response, request

from .._internal import log
from ..driver import Inspectable, KeepsNotes, RunsBatches, StoresFailedJobs, validation
from ..errors import InvalidArgument
from ..middleware.throttles_exceptions import CIRCUIT_PREFIX
from ..operations import schedules
from ..operations.circuits import close_circuits, find_circuits
from ..operations.formatting import duration, format_job_count, plain
from ..operations.jobs import actions
from ..operations.jobs.actions import (
    ALREADY_DUE,
    FRONT_ADVICE,
    IN_PARTITION,
    RUNS,
    ActionResult,
    cancel_jobs,
    forget_jobs,
    pause_queue,
    promote_jobs,
    resume_queue,
    retry_jobs,
    stop_jobs,
)
from ..operations.jobs.bulk import (
    cancel_indexed,
    cancel_selected,
    forget_selected,
    promote_delayed,
    promote_selected,
    retry_selected,
)
from ..operations.jobs.edit import EditedText, retry_edited
from ..operations.jobs.fields import FieldText, load_model
from ..operations.jobs.selection import Selection
from ..operations.jobs.stopped import mention_stopped
from ..operations.locks import find_locks, free_locks
from ..operations.notes.audit_log import Action, record_action
from ..operations.notes.control_commands import ControlCommand, choose_workers, send_command
from ..operations.notes.heartbeats import read_heartbeats
from ..operations.notes.kinds import HEARTBEATS, store_time
from .access import has_bearer_token
from .fields import editable, edited
from .rendering import browser_zone
from .responses import DashboardRequest, page, wants_json

logger = logging.getLogger("flask_jobs.dashboard")

# The maximum number of ids per log line.
_MAX_LISTED_IDS = 20

# The prefix of form inputs that set a job's field.
_FIELD = "field."

# The prefix of the prefilled inputs in the job page's edit form. Values edited there keep their original types.
_EDITED = "edited."

_COMMAND_EFFECTS = {
    ControlCommand.PAUSE: "will stop fetching jobs until resumed",
    ControlCommand.RESUME: "will resume fetching jobs",
    ControlCommand.LEAVE: "will shut down after the current job",
}


def retry(current: DashboardRequest) -> Response:
    """Requeue failed jobs. Retrying a single job redirects to its page."""
    current.bound.require(StoresFailedJobs)
    if (selection := _selection()) is not None:
        rest, _ = retry_selected(current.bound, selection, by=current.access.who)
        return _chunk_response(current, rest, "retried", "retry", "failures")
    if not (ids := _ids()):
        return _nothing_selected(current, "failures")
    result = retry_jobs(current.bound, ids, by=current.access.who)
    pairs = [{"id": old, "new_id": new} for old, new in zip(result.done, result.new_ids, strict=True)]
    document = {"retried": pairs, "unknown": result.unknown, "held": result.kept}
    message = _report(current, "retried", result, kept="not retried: another job holds the unique key")
    if len(ids) == len(result.new_ids) == 1:
        return current.finish(document, message, "job", job_id=result.new_ids[0])
    return current.finish(document, message, "failures", q=_submitted_query())


def retry_with_changes(current: DashboardRequest) -> Response:
    """Retry a failed job with new values for the submitted fields. Other fields keep their values."""
    store = current.bound.require(StoresFailedJobs)
    job_id = request.form.get("id", "")
    job = store.find_failed(validation.job_id(job_id))
    if job is None:
        return current.finish(
            {"error": "No such failed job."}, "This job has already been retried or deleted.", "failures"
        )
    load = partial(load_model, current.state)
    shown = editable(current.state.serializer.open_fields(job.envelope))
    fields: dict[str, object] = {
        name: load(text) if text.startswith("@") else FieldText(text) for name, text in _fields(_FIELD).items() if text
    }
    fields |= {name: EditedText(text, load) for name, text in edited(_fields(_EDITED), shown).items()}
    new_id = retry_edited(current.bound, job, fields, by=current.access.who)
    _log(current, f"retried {job_id} with changed {', '.join(fields) or 'nothing'}")
    return current.finish({"id": job_id, "new_id": new_id}, "1 job retried.", "job", job_id=new_id)


def forget(current: DashboardRequest) -> Response:
    """Delete failed jobs. Asks for confirmation."""
    current.bound.require(StoresFailedJobs)
    selection = _selection()
    if selection is None and not _ids():
        return _nothing_selected(current, "failures")
    if _needs_confirmation():
        return _confirmation_page(current, selection, what="failed", action="forget", verb="Delete", back="failures")
    if selection is not None:
        rest = forget_selected(current.bound, selection, by=current.access.who)
        return _chunk_response(current, rest, "deleted", "forget", "failures")
    result = forget_jobs(current.bound, _ids(), by=current.access.who)
    document = {"forgotten": result.done, "unknown": result.unknown}
    return current.finish(document, _report(current, "deleted", result), "failures", q=_submitted_query())


def cancel(current: DashboardRequest) -> Response:
    """Delete waiting jobs. Asks for confirmation."""
    current.bound.require(Inspectable)
    selection = _selection()
    if selection is None and not _ids():
        return _nothing_selected(current, _origin())
    if selection is not None and selection.digests:
        return _cancel_timeline(current, selection)
    if _needs_confirmation():
        return _confirmation_page(current, selection, what="queued", action="cancel", verb="Cancel", back=_origin())
    if selection is not None:
        rest = cancel_selected(current.bound, selection, by=current.access.who)
        return _chunk_response(current, rest, "cancelled", "cancel", "jobs")
    result = cancel_jobs(current.bound, _ids(), by=current.access.who)
    document = {"cancelled": result.done, "unknown": result.unknown, "running": result.kept}
    message = _report(current, "cancelled", result, kept="not cancelled: already running")
    return current.finish(document, message, _origin(), q=_submitted_query())


def _cancel_timeline(current: DashboardRequest, selection: Selection) -> Response:
    if _needs_confirmation():
        return _confirmation_page(current, selection, what="queued", action="cancel", verb="Cancel", back="search")
    rest, _ = cancel_indexed(current.bound, selection, by=current.access.who)
    return _chunk_response(current, rest, "cancelled", "cancel", "search")


def cancel_batch(current: DashboardRequest) -> Response:
    """Cancel a batch, skipping its jobs that have not started. Asks for confirmation."""
    driver = current.bound.require(RunsBatches)
    batch_id = validation.job_id(request.form.get("batch", ""))
    batch = driver.batch(batch_id)
    if batch is not None and _needs_confirmation():
        return page("cancel_batch.html", {"batch": batch}, current=current)
    is_cancelled = actions.cancel_batch(current.bound, batch_id, by=current.access.who)
    if is_cancelled:
        _log(current, f"cancelled batch {batch_id}")
    message = "Batch cancelled." if is_cancelled else "The batch has already finished or been cancelled."
    return current.finish({"batch": batch_id, "cancelled": is_cancelled}, message, "batches")


def stop(current: DashboardRequest) -> Response:
    """Ask running jobs to stop, which marks them as failed. Asks for confirmation."""
    if not (ids := _ids()):
        return _nothing_selected(current, _origin())
    if _needs_confirmation():
        return _confirmation_page(current, None, what="running", action="stop", verb="Stop", back="jobs")
    result = stop_jobs(current.bound, ids, by=current.access.who)
    document = {"stopping": result.done, "unknown": result.unknown, "not_running": result.kept}
    message = _report(current, "asked to stop", result, kept="not stopped: no longer running")
    return _redirect_after_action(current, document, message, ids)


def promote(current: DashboardRequest) -> Response:
    """Run delayed jobs now: those with the submitted ids, or all that match the submitted search query."""
    selection: Selection | None
    if "all" in request.form and "selection" not in request.form:
        text = _submitted_query() or ""
        selection = Selection(store_time(current.driver), text, current.search(text).queue, zone=str(browser_zone()))
    else:
        selection = _selection()
    if selection is not None:
        if _needs_confirmation():
            return _confirmation_page(current, selection, what="delayed", action="promote", verb="Run", back="jobs")
        rest = promote_delayed(current.bound, selection, by=current.access.who)
        return _chunk_response(current, rest, "queued to run now", "promote", "jobs")
    if not (ids := _ids()):
        return _nothing_selected(current, _origin())
    result = promote_jobs(current.bound, ids, by=current.access.who)
    already_due = result.list_kept(ALREADY_DUE)
    blocked = result.list_kept(RUNS, IN_PARTITION)
    document = {"due": result.due, "already_due": already_due, "unknown": result.unknown, "running": blocked}
    message = _report(current, "queued to run now", replace(result, kept=blocked), kept="already running or in line")
    if already_due:
        message = f"{message} {format_job_count(len(already_due))} not moved: already due. {FRONT_ADVICE}".strip()
    return _redirect_after_action(current, document, message, ids)


def run_retries(current: DashboardRequest) -> Response:
    """Immediately run the pending retries that match the submitted search query and failure cause."""
    if (selection := _selection()) is None:
        text = _submitted_query() or ""
        cause_key = request.form.get("cause")
        queue = current.search(text).queue
        cause = validation.cause(cause_key) if cause_key else None
        selection = Selection(store_time(current.driver), text, queue, cause=cause, zone=str(browser_zone()))
    rest = promote_selected(current.bound, selection, by=current.access.who)
    return _chunk_response(current, rest, "queued to run now", "run_retries", "retries")


def pause(current: DashboardRequest) -> Response:
    """Pause a queue for a duration, or until it is resumed."""
    queue = validation.queue_name(request.form.get("queue"))
    seconds = _duration("seconds") if request.form.get("seconds") else None
    why = request.form.get("why", "").strip()
    pause_queue(current.bound, queue, seconds=seconds, by=current.access.who, why=why)
    span = "until it is resumed" if seconds is None else f"for {duration(seconds)}"
    _log(current, f"paused queue {queue} {span}")
    document = {"queue": queue, "paused": True, "seconds": seconds}
    return current.finish(document, f"Queue {queue} is paused {span}.", "queues")


def resume(current: DashboardRequest) -> Response:
    """Resume a paused queue."""
    queue = validation.queue_name(request.form.get("queue"))
    was_paused = resume_queue(current.bound, queue, by=current.access.who)
    if was_paused:
        _log(current, f"resumed queue {queue}")
    message = f"Queue {queue} resumed." if was_paused else f"Queue {queue} was not paused."
    return current.finish({"queue": queue, "resumed": was_paused}, message, "queues")


def free_lock(current: DashboardRequest) -> Response:
    """Forcibly release a lock, or close a circuit. Asks for confirmation."""
    key = request.form.get("key", "")
    found = find_locks(current.bound, key)
    if not found and key.startswith(CIRCUIT_PREFIX):
        return _close_circuit(current, key)
    if found and _needs_confirmation():
        return page("free.html", {"key": key, "locks": found}, current=current)
    if holders := _ids():  # another job may have taken the lock since the confirmation page was shown
        named = [lock for lock in found if lock.slot.job_id in holders]
        if found and not named:
            return current.finish(
                {"key": key, "freed": []}, f"Lock not released: another job now holds {key}.", "locks"
            )
        found = named
    freed = free_locks(current.bound, found, by=current.access.who)
    if freed:
        _log(current, f"freed lock {key}")
    document = {"key": key, "freed": [lock.slot.job_id for lock in freed]}
    return current.finish(document, f"Lock {key} {'released' if freed else 'is no longer held'}.", "locks")


def _close_circuit(current: DashboardRequest, key: str) -> Response:
    circuits = find_circuits(current.bound, key)
    if circuits and _needs_confirmation():
        return page("free.html", {"key": key, "circuits": circuits}, current=current)
    promoted = close_circuits(current.bound, circuits, by=current.access.who)
    document = {"key": key, "freed": [], "closed": bool(circuits), "promoted": promoted}
    if not circuits:
        return current.finish(document, f"Circuit {key} is no longer open.", "locks")
    _log(current, f"closed circuit {circuits[0].key}")
    return current.finish(document, f"Circuit {key} closed: {format_job_count(promoted)} made due.", "locks")


def pause_workers(current: DashboardRequest) -> Response:
    """Stop workers from fetching jobs."""
    return _send_command(current, ControlCommand.PAUSE)


def resume_workers(current: DashboardRequest) -> Response:
    """Resume paused workers."""
    return _send_command(current, ControlCommand.RESUME)


def leave_workers(current: DashboardRequest) -> Response:
    """Shut down workers once their current jobs finish. Asks for confirmation."""
    return _send_command(current, ControlCommand.LEAVE)


def dismiss_workers(current: DashboardRequest) -> Response:
    """Remove a supervisor that has stopped reporting. It reappears if it sends another heartbeat."""
    driver = current.bound.require(KeepsNotes)
    name = request.form.get("worker", "")
    keys = [one.key for one in read_heartbeats(driver) if one.is_silent and name in (one.host, f"{one.host}:{one.pid}")]
    if keys:
        driver.delete_notes(HEARTBEATS.name, keys)
        record_action(driver, Action(current.access.who, "dismiss", f"workers on {name}"))
        _log(current, f"dismissed {name}")
    message = f"Dismissed {name}." if keys else f"Nothing to dismiss: {name} is reporting again or already gone."
    return current.finish({"worker": name, "dismissed": len(keys)}, message, "workers")


def _send_command(current: DashboardRequest, command: ControlCommand) -> Response:
    driver = current.bound.require(KeepsNotes, "control workers remotely")
    chosen = choose_workers(driver, request.form.get("worker", ""))
    # Scripts with a bearer token skip the confirmation, whatever response format they accept.
    if command is ControlCommand.LEAVE and _needs_confirmation() and not has_bearer_token():
        return page("shut_down.html", {"targets": chosen, "worker": request.form["worker"]}, current=current)
    send_command(driver, chosen, command, by=current.access.who)
    named = ", ".join(map(str, chosen))
    _log(current, f"told {named}: {command.value}")
    document = {"order": command.value, "workers": [str(each) for each in chosen]}
    return current.finish(document, f"{named[:1].upper()}{named[1:]} {_COMMAND_EFFECTS[command]}.", "workers")


def run_schedule(current: DashboardRequest) -> Response:
    """Dispatch a schedule's job immediately."""
    name = request.form.get("name", "")
    pushed = schedules.run_schedule(current.bound, name, by=current.access.who)
    document = {"schedule": name, "id": pushed.id, "holder": pushed.holder}
    if pushed.holder is not None:
        message = f"Not dispatched: job {pushed.holder} holds the unique key."
        return current.finish(document, message, "schedules")
    _log(current, f"ran schedule {name} as {pushed.id}")
    return current.finish(document, f"Job dispatched for schedule {name}.", "schedules")


def pause_schedule(current: DashboardRequest) -> Response:
    """Pause a schedule, so that its runs are skipped."""
    return _set_pause(current, paused=True)


def resume_schedule(current: DashboardRequest) -> Response:
    """Resume a paused schedule."""
    return _set_pause(current, paused=False)


def _set_pause(current: DashboardRequest, *, paused: bool) -> Response:
    name = request.form.get("name", "")
    has_changed = schedules.pause_schedule(current.bound, name, paused=paused, by=current.access.who)
    state = "paused" if paused else "resumed"
    if has_changed:
        _log(current, f"{state} schedule {name}")
    document = {"schedule": name, "paused": paused, "changed": has_changed}
    return current.finish(document, f"Schedule {name} {state}.", "schedules")


def _duration(field: str) -> float:
    seconds = validation.parse_duration(request.form[field])
    if seconds is None:
        raise InvalidArgument(f"{field} must be a number of seconds or a duration such as 10m or 1h30m.")
    return validation.seconds(seconds, what=field)


def _ids() -> list[str]:
    return list(dict.fromkeys(request.form.getlist("id")))


def _selection() -> Selection | None:
    """Return the jobs selected for a bulk action, or None if the action targets individual jobs."""
    if not {"all", "spread"} & {*request.form}:
        return None
    selection = Selection.parse(request.form.get("selection", ""))
    if not request.form.get("spread"):
        return selection
    return replace(selection, spread=_duration("spread"))


def _fields(prefix: str) -> dict[str, str]:
    """Return the form values with this prefix, keyed by field name."""
    return {name.removeprefix(prefix): text for name, text in request.form.items() if name.startswith(prefix)}


def _submitted_query() -> str | None:
    """Return the search query that was submitted with the form, so that the redirect can show the same list."""
    return request.form.get("q") or None


def _origin() -> str:
    """Return the list on which the user selected the jobs."""
    return "retries" if request.form.get("back") == "retries" else "jobs"


def _needs_confirmation() -> bool:
    return not wants_json() and "sure" not in request.form


def _confirmation_page(current: DashboardRequest, selection: Selection | None, **words: str) -> Response:
    ids = [] if selection is not None else _ids()
    count = len(ids) if selection is None else selection.total
    return page(
        "question.html",
        {**words, "ids": ids, "selection": selection, "count": count, "search": _submitted_query()},
        current=current,
    )


def _chunk_response(current: DashboardRequest, rest: Selection, past: str, action: str, back: str) -> Response:
    """Respond after one chunk of a bulk action. If jobs remain, return a page that submits the next chunk."""
    document = {"done": rest.done, "total": rest.total, "selection": None if rest.is_over else str(rest)}
    when = f" Start times are spread over {duration(rest.spread)}." if rest.spread else ""
    message = mention_stopped(f"{format_job_count(rest.done)} {past}.", rest.stopped) + when
    if rest.is_over:
        _log(current, f"{past} {format_job_count(rest.done)}")
        return current.finish(document, message, back, q=rest.text or None)
    return current.show("portion.html", document, rest=rest, past=past, action=action, back=back)


def _redirect_after_action(
    current: DashboardRequest, document: Mapping[str, object], message: str, ids: Sequence[str]
) -> Response:
    """Redirect to the job's page if the action targeted a single existing job, otherwise to the job list."""
    if len(ids) == 1 and document["unknown"] == [] and _origin() == "jobs":
        return current.finish(document, message, "job", job_id=ids[0])
    return current.finish(document, message, _origin(), q=_submitted_query())


def _nothing_selected(current: DashboardRequest, back: str) -> Response:
    return current.finish({"error": "At least one id is required."}, "No jobs selected.", back, q=_submitted_query())


def _report(current: DashboardRequest, verb: str, result: ActionResult, *, kept: str = "") -> str:
    """Log the result, and return a message for the user."""
    if result.done:
        listed = ", ".join(result.done[:_MAX_LISTED_IDS])
        more = f" and {len(result.done) - _MAX_LISTED_IDS} more" if len(result.done) > _MAX_LISTED_IDS else ""
        _log(current, f"{verb} {listed}{more}")
    parts = [mention_stopped(f"{format_job_count(len(result.done))} {verb}.", result.stopped)] if result.done else []
    if result.kept:
        parts.append(f"{format_job_count(len(result.kept))} {kept}.")
    if result.unknown:
        parts.append(f"{format_job_count(len(result.unknown))} not found: already retried, deleted or finished.")
    return " ".join(parts)


def _log(current: DashboardRequest, what: str) -> None:
    log.write(logger, logging.INFO, "%s, on %s: %s", plain(current.access.who), current.connection, what)
