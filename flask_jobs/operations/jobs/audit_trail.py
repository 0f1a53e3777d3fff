"""Finds an operator's retry or removal of a job outside the history.

The history does not name operators, and has no entry for what version 0.3 did or what happened while it was off.
"""

from __future__ import annotations

import json

from ...driver import PORTION, Driver, Inspectable
from ...driver.envelope import Event
from ..notes.audit_log import Action, actions_on
from ..notes.kinds import AUDIT_LOG, REMOVED_IDS, RETRIED_IDS, NoteStore
from .browsing import AnyJob
from .lookup import first_newer


def id_of_retry(driver: Inspectable, old_id: str) -> str | None:
    """Return the id of a later run of this job, or None. That run may have been retried in turn."""
    return _logged_retry(driver, old_id) or first_newer(driver, old_id, lambda job: _is_retry_of(job, old_id))


def find_removal(driver: Driver, job_id: str) -> Action | None:
    """Return the action by which an operator deleted or cancelled this job, or None."""
    actions = (action for kind in (AUDIT_LOG, REMOVED_IDS) for action in actions_on(driver, job_id, kind=kind))
    return next((action for action in actions if action.what in ("forget", "cancel") and not action.refused), None)


def _logged_retry(driver: Driver, old_id: str) -> str | None:
    for action in actions_on(driver, old_id):
        if (new_id := dict(zip(action.ids, action.new_ids, strict=False)).get(old_id)) is not None:
            return new_id
    for note in NoteStore(driver).newest(RETRIED_IDS, limit=PORTION):
        if old_id in note.text and (new_id := json.loads(note.text).get(old_id)) is not None:
            return str(new_id)
    return None


def _is_retry_of(job: AnyJob, old_id: str) -> bool:
    """Whether the job is a direct or indirect retry of `old_id`."""
    return job.envelope.retried_from == old_id or any(
        entry.event is Event.RETRIED and entry.reason.endswith(old_id) for entry in job.history
    )
