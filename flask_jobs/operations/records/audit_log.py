"""The audit log: what operators did to jobs, queues and workers, kept in the store."""

from __future__ import annotations

import json
import logging
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field, replace
from itertools import islice
from typing import Any

from ... import log
from ...driver import PORTION, Driver
from ...errors import ConnectionLost, InvalidArgument, StoreRefused
from ...ids import new_id
from ...stored import StoredNote
from .notes import AUDIT_LOG, NoteStore

logger = logging.getLogger(__name__)


# How many ids of jobs one entry names.
_LISTED = 20

# The longest texts of an entry, in characters.
_LONGEST_NAME, _LONGEST_REASON = 200, 500


@dataclass(frozen=True, slots=True)
class Action:
    """What an operator did.

    `who` is a user of the dashboard, or the login name and host of a command. `what` is a verb, such as ``retry``, and
    `subject` what it was done to, such as ``queue mail``. `count` is the number of jobs, None if it was not done to
    jobs; `ids` names the first of them, and `new_ids` has the ids under which these were retried. `why` is the reason
    that the operator gave. `refused` says why nothing was done, and is empty if something was.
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


def record_action(driver: Driver, action: Action) -> None:
    """Write the action to the log, with the store's time. An action with the same `key` is replaced.

    Never raises if the store is away: what was done is done. Nothing is written if the driver keeps no notes.
    """
    short = replace(
        action,
        who=action.who[:_LONGEST_NAME],
        subject=action.subject[:_LONGEST_NAME],
        ids=tuple(action.ids[:_LISTED]),
        new_ids=tuple(action.new_ids[:_LISTED]),
        why=action.why[:_LONGEST_REASON],
        refused=action.refused[:_LONGEST_REASON],
    )
    text = json.dumps({name: value for name, value in asdict(short).items() if name not in ("at", "key")})
    try:
        NoteStore(driver).write_if_possible(AUDIT_LOG, {action.key: text})
    except (ConnectionLost, StoreRefused) as error:
        message = "Could not write to the audit log: %s, %s %s. %s"
        log.write(logger, logging.WARNING, message, ascii(short.who), short.what, short.subject, error)


def read_actions(driver: Driver, *, before: str | None = None, limit: int = 50) -> list[Action]:
    """Return a page of the log, the newest action first. `before` is the `key` of the last one on the previous page."""
    store = NoteStore(driver)
    last = None if before is None or not _is_key(before) else store.find(AUDIT_LOG, before)
    if before is not None and last is None:
        raise InvalidArgument(f"The audit log has no entry {before!r} any more. Start from the newest entry.")
    notes = islice(store.scan(AUDIT_LOG, page_size=limit, before=None if last is None else (last.at, last.key)), limit)
    return [action for note in notes if (action := _parse(note)) is not None]


def actions_on(driver: Driver, *job_ids: str, since: float | None = None) -> list[Action]:
    """Return what operators did to a job, the latest first, as far as the last 1,000 actions tell.

    A retried job has several ids. An action on many jobs names only the first of them. `since` leaves out earlier ones.
    """
    notes = NoteStore(driver).newest(AUDIT_LOG, since=since, limit=PORTION)
    # Few notes name the job, and reading JSON takes longer than this look at its text.
    named = [_parse(note) for note in notes if any(job_id in note.text for job_id in job_ids)]
    return [action for action in named if action is not None and not set(job_ids).isdisjoint(action.ids)]


def latest_pauses(driver: Driver) -> Mapping[str, Action]:
    """Return by queue who has paused it last, as far as the last 1,000 actions tell."""
    oldest_first = reversed(read_actions(driver, limit=PORTION))
    pauses = [action for action in oldest_first if action.what == "pause" and action.subject.startswith("queue ")]
    return {action.subject.split()[1]: action for action in pauses}


def subject_of(ids: Collection[str]) -> str:
    """Return the subject of an action on these jobs: the id of a single job."""
    return f"job {next(iter(ids))}" if len(ids) == 1 else "jobs"


def _is_key(text: str) -> bool:
    return text.isascii() and text.isprintable()


def _parse(note: StoredNote) -> Action | None:
    """Return the action, or None for one that another release has written in a way that this one cannot read."""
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
