"""The audit log: operator actions on jobs, queues and workers."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from itertools import islice
from typing import Any

from ..._internal import log
from ..._internal.ids import new_id
from ...driver import PORTION, Driver
from ...driver.stored import StoredNote
from ...errors import ConnectionLost, InvalidArgument, StoreRefused
from .kinds import AUDIT_LOG, REMOVED_IDS, NoteAccess, NoteKind

logger = logging.getLogger(__name__)


# Maximum number of job ids per entry, and per note that lists the other jobs of a deletion.
_MAX_LISTED_IDS = 20
_IDS_PER_NOTE = 500

# Maximum lengths, in characters.
_MAX_NAME_LENGTH = 200
_MAX_REASON_LENGTH = 500


@dataclass(frozen=True, slots=True)
class Action:
    """An audit log entry.

    `who` is a dashboard user, or ``user@host`` for a CLI command. `what` is a verb such as ``retry``, and `subject` is
    its object, such as ``queue mail``. `why` is the operator's reason. `count` is the number of affected jobs, if any.
    `ids` lists the first few of those jobs, and `new_ids` holds their ids after a retry. `refused` explains why the
    action had no effect.
    """

    who: str
    what: str
    subject: str = ""
    count: int | None = None
    ids: tuple[str, ...] = ()
    why: str = ""
    refused: str = ""
    at: float = 0.0
    key: str = field(default_factory=new_id)
    new_ids: tuple[str, ...] = ()


def record_action(driver: Driver, action: Action, *, removed: Sequence[str] = ()) -> None:
    """Write or replace the entry for this `key`. Store errors are only logged, because the action already happened.

    `removed` holds the jobs that a bulk action has deleted. `actions_on` finds them among the `REMOVED_IDS`.
    """
    if action.what in ("forget", "cancel") and not action.refused:
        removed = removed or action.ids[_MAX_LISTED_IDS:]
    short = replace(
        action,
        who=action.who[:_MAX_NAME_LENGTH],
        subject=action.subject[:_MAX_NAME_LENGTH],
        ids=tuple(action.ids[:_MAX_LISTED_IDS]),
        new_ids=tuple(action.new_ids[:_MAX_LISTED_IDS]),
        why=action.why[:_MAX_REASON_LENGTH],
        refused=action.refused[:_MAX_REASON_LENGTH],
    )
    text = json.dumps({name: value for name, value in asdict(short).items() if name not in ("at", "key")})
    chunks = [removed[start : start + _IDS_PER_NOTE] for start in range(0, len(removed), _IDS_PER_NOTE)]
    removals = {new_id(): json.dumps({"who": short.who, "what": short.what, "ids": ids}) for ids in chunks}
    try:
        NoteAccess(driver).write_if_possible(AUDIT_LOG, {action.key: text})
        if removals:
            NoteAccess(driver).write_if_possible(REMOVED_IDS, removals)
    except (ConnectionLost, StoreRefused) as error:
        message = "Could not write to the audit log: %s, %s %s. %s"
        log.write(logger, logging.WARNING, message, ascii(short.who), short.what, short.subject, error)


def read_actions(driver: Driver, *, before: str | None = None, limit: int = 50) -> list[Action]:
    """Return a page of the log, newest first. `before` is the `key` of the last entry on the previous page."""
    store = NoteAccess(driver)
    last = store.find(AUDIT_LOG, before) if before is not None and before.isascii() and before.isprintable() else None
    if before is not None and last is None:
        raise InvalidArgument(f"The audit log has no entry {before!r} any more. Start from the newest entry.")
    notes = islice(store.scan(AUDIT_LOG, page_size=limit, before=None if last is None else (last.at, last.key)), limit)
    return [action for note in notes if (action := _parse(note)) is not None]


def actions_on(driver: Driver, *job_ids: str, since: float | None = None, kind: NoteKind = AUDIT_LOG) -> list[Action]:
    """Return the entries that list any of these ids, newest first. Searches the last 1,000 entries, back to `since`."""
    notes = NoteAccess(driver).newest(kind, since=since, limit=PORTION)
    # A substring test is much cheaper than parsing every entry.
    named = [_parse(note) for note in notes if any(job_id in note.text for job_id in job_ids)]
    return [action for action in named if action is not None and not set(job_ids).isdisjoint(action.ids)]


def latest_pauses(driver: Driver) -> Mapping[str, Action]:
    """Return each queue's most recent pause among the last 1,000 entries."""
    oldest_first = reversed(read_actions(driver, limit=PORTION))
    pauses = [action for action in oldest_first if action.what == "pause" and action.subject.startswith("queue ")]
    return {action.subject.split()[1]: action for action in pauses}


def _parse(note: StoredNote) -> Action | None:
    """Return the entry, or None if its format is unknown."""
    try:
        values: dict[str, Any] = json.loads(note.text)
        count = values.get("count")
        return Action(
            who=str(values["who"]),
            what=str(values["what"]),
            subject=str(values.get("subject", "")),
            count=None if count is None else int(count),
            ids=tuple(map(str, values.get("ids", ()))),
            why=str(values.get("why", "")),
            refused=str(values.get("refused", "")),
            at=note.at,
            key=note.key,
            new_ids=tuple(map(str, values.get("new_ids", ()))),
        )
    except (ValueError, KeyError, TypeError, AttributeError):
        return None
