"""The dashboard's POST views. Each takes its targets from the form, and is logged with the user's name."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

from flask import Response, request

from .._internal import log
from ..driver import Inspectable, KeepsNotes, RunsBatches, StoresFailedJobs, validation
from ..errors import InvalidArgument
from ..operations import schedules
from ..operations.formatting import duration, plain
from ..operations.jobs import actions
from ..operations.jobs.actions import (
    ActionResult,
    cancel_jobs,
    forget_jobs,
    pause_queue,
    promote_jobs,
    resume_queue,
    retry_jobs,
    stop_jobs,
)
from ..operations.jobs.bulk import cancel_selected, forget_selected, promote_selected, retry_selected
from ..operations.jobs.edit import EditedText, retry_edited
from ..operations.jobs.fields import FieldText, load_model
from ..operations.jobs.selection import Selection
from ..operations.locks import find_locks, free_locks
from ..operations.notes.audit_log import Action, record_action
from ..operations.notes.control_commands import ControlCommand, choose_workers, send_command
from ..operations.notes.heartbeats import read_heartbeats
from ..operations.notes.kinds import HEARTBEATS, store_time
from .access import has_bearer_token
from .fields import editable, edited
from .rendering import browser_zone
from .responses import Visit, page, wants_json

logger = logging.getLogger("flask_jobs.dashboard")

# The maximum number of ids per log line.
_LISTED = 20

# The prefix of form inputs that set a job's field.
_FIELD = "field."

# The prefix used by the job page's form, which is prefilled with the old values. New values keep the old types.
_EDITED = "edited."

_ORDERED = {
    ControlCommand.PAUSE: "will stop fetching jobs until resumed",
    ControlCommand.RESUME: "will resume fetching jobs",
    ControlCommand.LEAVE: "will shut down after the current job",
}


def retry(visit: Visit) -> Response:
    """Requeue failed jobs. Retrying a single job redirects to its page."""
    visit.bound.require(StoresFailedJobs)
    if (selection := _selection()) is not None:
        rest, _ = retry_selected(visit.bound, selection, by=visit.access.who)
        return _portion(visit, rest, "retried", "retry", "failures")
    if not (ids := _ids()):
        return _nothing_named(visit, "failures")
    result = retry_jobs(visit.bound, ids, by=visit.access.who)
    pairs = [{"id": old, "new_id": new} for old, new in zip(result.done, result.new_ids, strict=True)]
    document = {"retried": pairs, "unknown": result.unknown, "held": result.kept}
    message = _report(visit, "retried", result, kept="not retried: another job holds the unique key")
    if len(ids) == len(result.new_ids) == 1:
        return visit.done(document, message, "job", job_id=result.new_ids[0])
    return visit.done(document, message, "failures", q=_search())


def retry_with_changes(visit: Visit) -> Response:
    """Retry a failed job with the submitted fields changed. Other fields keep their values."""
    store, job_id = visit.bound.require(StoresFailedJobs), request.form.get("id", "")
    job = store.find_failed(validation.job_id(job_id))
    if job is None:
        return visit.done({"error": "No such failed job."}, "This job has already been retried or deleted.", "failures")
    load = partial(load_model, visit.state.registry, visit.state.sessions.current)
    shown = editable(visit.state.serializer.open_fields(job.envelope))
    fields: dict[str, object] = {
        name: load(text) if text.startswith("@") else FieldText(text) for name, text in _fields(_FIELD).items() if text
    }
    fields |= {name: EditedText(text, load) for name, text in edited(_fields(_EDITED), shown).items()}
    new_id = retry_edited(visit.bound, job, fields, by=visit.access.who)
    _log(visit, f"retried {job_id} with changed {', '.join(fields) or 'nothing'}")
    return visit.done({"id": job_id, "new_id": new_id}, "1 job retried.", "job", job_id=new_id)


def forget(visit: Visit) -> Response:
    """Delete failed jobs. Asks for confirmation."""
    visit.bound.require(StoresFailedJobs)
    selection = _selection()
    if selection is None and not _ids():
        return _nothing_named(visit, "failures")
    if _has_to_ask():
        return _question(visit, selection, what="failed", action="forget", verb="Delete", back="failures")
    if selection is not None:
        rest = forget_selected(visit.bound, selection, by=visit.access.who)
        return _portion(visit, rest, "deleted", "forget", "failures")
    result = forget_jobs(visit.bound, _ids(), by=visit.access.who)
    document = {"forgotten": result.done, "unknown": result.unknown}
    return visit.done(document, _report(visit, "deleted", result), "failures", q=_search())


def cancel(visit: Visit) -> Response:
    """Delete waiting jobs. Asks for confirmation."""
    visit.bound.require(Inspectable)
    selection = _selection()
    if selection is None and not _ids():
        return _nothing_named(visit, "jobs")
    if _has_to_ask():
        return _question(visit, selection, what="waiting", action="cancel", verb="Cancel", back="jobs")
    if selection is not None:
        rest = cancel_selected(visit.bound, selection, by=visit.access.who)
        return _portion(visit, rest, "cancelled", "cancel", "jobs")
    result = cancel_jobs(visit.bound, _ids(), by=visit.access.who)
    document = {"cancelled": result.done, "unknown": result.unknown, "running": result.kept}
    message = _report(visit, "cancelled", result, kept="not cancelled: already running")
    return visit.done(document, message, "jobs", q=_search())


def cancel_batch(visit: Visit) -> Response:
    """Cancel a batch, skipping the members that have not started. Asks for confirmation."""
    driver, batch_id = visit.bound.require(RunsBatches), validation.job_id(request.form.get("batch", ""))
    batch = driver.batch(batch_id)
    if batch is not None and _has_to_ask():
        return page("cancel_batch.html", {"batch": batch}, visit=visit)
    is_cancelled = actions.cancel_batch(visit.bound, batch_id, by=visit.access.who)
    if is_cancelled:
        _log(visit, f"cancelled batch {batch_id}")
    message = "Batch cancelled." if is_cancelled else "The batch has already finished or been cancelled."
    return visit.done({"batch": batch_id, "cancelled": is_cancelled}, message, "batches")


def stop(visit: Visit) -> Response:
    """Request that running jobs be stopped, which fails them. Asks for confirmation."""
    if not (ids := _ids()):
        return _nothing_named(visit, "jobs")
    if _has_to_ask():
        return _question(visit, None, what="running", action="stop", verb="Stop", back="jobs")
    result = stop_jobs(visit.bound, ids, by=visit.access.who)
    document = {"stopping": result.done, "unknown": result.unknown, "not_running": result.kept}
    message = _report(visit, "asked to stop", result, kept="not stopped: no longer running")
    return _back_to(visit, document, message, ids)


def promote(visit: Visit) -> Response:
    """Run delayed jobs now."""
    if not (ids := _ids()):
        return _nothing_named(visit, "jobs")
    result = promote_jobs(visit.bound, ids, by=visit.access.who)
    document = {"due": result.done, "unknown": result.unknown, "running": result.kept}
    return _back_to(visit, document, _report(visit, "queued to run now", result, kept="already running"), ids)


def run_retries(visit: Visit) -> Response:
    """Run the retries that match the submitted search and cause now."""
    if (selection := _selection()) is None:
        text, given = _search() or "", request.form.get("cause")
        queue, cause = visit.search(text).queue, validation.cause(given) if given else None
        selection = Selection(store_time(visit.driver), text, queue, cause=cause, zone=str(browser_zone()))
    rest = promote_selected(visit.bound, selection, by=visit.access.who)
    return _portion(visit, rest, "queued to run now", "run_retries", "retries")


def pause(visit: Visit) -> Response:
    """Pause a queue for a duration, or until it is resumed."""
    queue = validation.queue_name(request.form.get("queue"))
    seconds = _duration("seconds") if request.form.get("seconds") else None
    why = request.form.get("why", "").strip()
    pause_queue(visit.bound, queue, seconds=seconds, by=visit.access.who, why=why)
    span = "until it is resumed" if seconds is None else f"for {duration(seconds)}"
    _log(visit, f"paused queue {queue} {span}")
    document = {"queue": queue, "paused": True, "seconds": seconds}
    return visit.done(document, f"Queue {queue} is paused {span}.", "queues")


def resume(visit: Visit) -> Response:
    """Resume a paused queue."""
    queue = validation.queue_name(request.form.get("queue"))
    was_paused = resume_queue(visit.bound, queue, by=visit.access.who)
    if was_paused:
        _log(visit, f"resumed queue {queue}")
    message = f"Queue {queue} resumed." if was_paused else f"Queue {queue} was not paused."
    return visit.done({"queue": queue, "resumed": was_paused}, message, "queues")


def free_lock(visit: Visit) -> Response:
    """Release a lock on behalf of its holder. Asks for confirmation."""
    key = request.form.get("key", "")
    found = find_locks(visit.bound, key)
    if found and _has_to_ask():
        return page("free.html", {"key": key, "locks": found}, visit=visit)
    if holders := _ids():  # another job may have taken the lock since the confirmation page was shown
        named = [lock for lock in found if lock.hold.job_id in holders]
        if found and not named:
            return visit.done({"key": key, "freed": []}, f"Lock not released: another job now holds {key}.", "locks")
        found = named
    freed = free_locks(visit.bound, found, by=visit.access.who)
    if freed:
        _log(visit, f"freed lock {key}")
    document = {"key": key, "freed": [lock.hold.job_id for lock in freed]}
    return visit.done(document, f"Lock {key} {'released' if freed else 'is no longer held'}.", "locks")


def pause_workers(visit: Visit) -> Response:
    """Stop workers from fetching jobs."""
    return _order(visit, ControlCommand.PAUSE)


def resume_workers(visit: Visit) -> Response:
    """Resume paused workers."""
    return _order(visit, ControlCommand.RESUME)


def leave_workers(visit: Visit) -> Response:
    """Shut workers down after their current jobs. Asks for confirmation."""
    return _order(visit, ControlCommand.LEAVE)


def dismiss_workers(visit: Visit) -> Response:
    """Remove a supervisor that has stopped reporting. It reappears if it sends another heartbeat."""
    driver, name = visit.bound.require(KeepsNotes), request.form.get("worker", "")
    keys = [one.key for one in read_heartbeats(driver) if one.is_silent and name in (one.host, f"{one.host}:{one.pid}")]
    if keys:
        driver.delete_notes(HEARTBEATS.name, keys)
        record_action(driver, Action(visit.access.who, "dismiss", f"workers on {name}"))
        _log(visit, f"dismissed {name}")
    message = f"Dismissed {name}." if keys else f"Nothing to dismiss: {name} is reporting again or already gone."
    return visit.done({"worker": name, "dismissed": len(keys)}, message, "workers")


def _order(visit: Visit, order: ControlCommand) -> Response:
    driver = visit.bound.require(KeepsNotes, "control workers remotely")
    chosen = choose_workers(driver, request.form.get("worker", ""))
    # Scripts with a bearer token skip the confirmation, whatever response format they accept.
    if order is ControlCommand.LEAVE and _has_to_ask() and not has_bearer_token():
        return page("shut_down.html", {"targets": chosen, "worker": request.form["worker"]}, visit=visit)
    send_command(driver, chosen, order, by=visit.access.who)
    named = ", ".join(map(str, chosen))
    _log(visit, f"told {named}: {order.value}")
    document = {"order": order.value, "workers": [str(each) for each in chosen]}
    return visit.done(document, f"{named[:1].upper()}{named[1:]} {_ORDERED[order]}.", "workers")


def run_schedule(visit: Visit) -> Response:
    """Dispatch the job of a schedule now."""
    name = request.form.get("name", "")
    pushed = schedules.run_schedule(visit.bound, name, by=visit.access.who)
    document = {"schedule": name, "id": pushed.id, "holder": pushed.holder}
    if pushed.holder is not None:
        message = f"Not dispatched: job {pushed.holder} holds the unique key."
        return visit.done(document, message, "schedules")
    _log(visit, f"ran schedule {name} as {pushed.id}")
    return visit.done(document, f"Job dispatched for schedule {name}.", "schedules")


def pause_schedule(visit: Visit) -> Response:
    """Pause a schedule, so that its runs are skipped."""
    return _set_pause(visit, paused=True)


def resume_schedule(visit: Visit) -> Response:
    """Resume a paused schedule."""
    return _set_pause(visit, paused=False)


def _set_pause(visit: Visit, *, paused: bool) -> Response:
    name = request.form.get("name", "")
    has_changed = schedules.pause_schedule(visit.bound, name, paused=paused, by=visit.access.who)
    state = "paused" if paused else "resumed"
    if has_changed:
        _log(visit, f"{state} schedule {name}")
    document = {"schedule": name, "paused": paused, "changed": has_changed}
    return visit.done(document, f"Schedule {name} {state}.", "schedules")


def _duration(field: str) -> float:
    seconds = validation.parse_duration(request.form[field])
    if seconds is None:
        raise InvalidArgument(f"{field} must be a number of seconds or a duration such as 10m or 1h30m.")
    return validation.seconds(seconds, what=field)


def _ids() -> list[str]:
    return list(dict.fromkeys(request.form.getlist("id")))


def _selection() -> Selection | None:
    """Return the submitted selection of a bulk action, or None for an action on individual jobs."""
    if not {"all", "spread"} & {*request.form}:
        return None
    selection = Selection.parse(request.form.get("selection", ""))
    if not request.form.get("spread"):
        return selection
    return replace(selection, spread=_duration("spread"))


def _fields(prefix: str) -> dict[str, str]:
    """Return the form values with this prefix, keyed by field name."""
    return {name.removeprefix(prefix): text for name, text in request.form.items() if name.startswith(prefix)}


def _search() -> str | None:
    """Return the search query of the submitting page, so that the redirect shows the same list."""
    return request.form.get("q") or None


def _has_to_ask() -> bool:
    return not wants_json() and "sure" not in request.form


def _question(visit: Visit, selection: Selection | None, **words: str) -> Response:
    ids = [] if selection is not None else _ids()
    count = len(ids) if selection is None else selection.total
    return page(
        "question.html", {**words, "ids": ids, "selection": selection, "count": count, "search": _search()}, visit=visit
    )


def _portion(visit: Visit, rest: Selection, past: str, action: str, back: str) -> Response:
    """Respond after one chunk of a bulk action: with the result, or with a page that submits the next chunk."""
    document = {"done": rest.done, "total": rest.total, "selection": None if rest.is_over else str(rest)}
    when = f" Start times are spread over {duration(rest.spread)}." if rest.spread else ""
    message = f"{_jobs(rest.done)} {past}.{when}"
    if rest.is_over:
        _log(visit, f"{past} {_jobs(rest.done)}")
        return visit.done(document, message, back, q=rest.text or None)
    return visit.show("portion.html", document, rest=rest, past=past, action=action, back=back)


def _back_to(visit: Visit, document: Mapping[str, object], message: str, ids: Sequence[str]) -> Response:
    """Redirect to the job's page if the action was on a single known job, otherwise to the list."""
    if len(ids) == 1 and document["unknown"] == []:
        return visit.done(document, message, "job", job_id=ids[0])
    return visit.done(document, message, "jobs", q=_search())


def _nothing_named(visit: Visit, back: str) -> Response:
    return visit.done({"error": "At least one id is required."}, "No jobs selected.", back, q=_search())


def _report(visit: Visit, verb: str, result: ActionResult, *, kept: str = "") -> str:
    """Log the result, and return a message for the user."""
    if result.done:
        listed = ", ".join(result.done[:_LISTED])
        more = f" and {len(result.done) - _LISTED} more" if len(result.done) > _LISTED else ""
        _log(visit, f"{verb} {listed}{more}")
    parts = [f"{_jobs(len(result.done))} {verb}."] if result.done else []
    if result.kept:
        parts.append(f"{_jobs(len(result.kept))} {kept}.")
    if result.unknown:
        parts.append(f"{_jobs(len(result.unknown))} not found: already retried, deleted or finished.")
    return " ".join(parts)


def _jobs(count: int) -> str:
    return f"{count:,} {'job' if count == 1 else 'jobs'}"


def _log(visit: Visit, what: str) -> None:
    log.write(logger, logging.INFO, "%s, on %s: %s", plain(visit.access.who), visit.connection, what)
