"""After an in-place upgrade, running processes read what a later release writes."""

from __future__ import annotations

import json
import marshal
from dataclasses import asdict

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.dispatch.recovery import read_record
from flask_jobs.driver import history
from flask_jobs.driver.envelope import Entry, Event, Key, Partition, Ties
from flask_jobs.execution.attempt_log import EndedAttempt, count_done, read_attempts
from flask_jobs.operations.notes.stats import Stats
from flask_jobs.registry.options import JobOptions


def test_an_unknown_job_option_is_ignored() -> None:
    options = JobOptions(max_attempts=7, backoff=(1.0, 2.0))

    assert JobOptions.from_json(json.dumps({**json.loads(options.json_text), "new": 1})) == options


def test_attempt_with_an_unknown_trailing_field_is_recorded() -> None:
    attempt = EndedAttempt(new_id(), "mail", "default", "done", 1, 10.0, 11.0, 0.5)
    message, statistics = marshal.dumps((3, [tuple(attempt), (*attempt, "new")], "new")), Stats()

    lost, attempts = read_attempts(message)
    statistics.add(attempts)

    assert (lost, attempts) == (3, [attempt, attempt])
    assert statistics.total().ended == count_done(message) == 2


def test_only_the_history_entry_with_an_unknown_event_is_dropped() -> None:
    rows = [["error", 1.0, 1, "first", None, {"new": 1}], ["new-event", {}], ["error", 3.0, 2, "second", 9.0]]

    assert history.load(json.dumps(rows)) == (
        Entry(Event.ERROR, 1.0, 1, "first"),
        Entry(Event.ERROR, 3.0, 2, "second", 9.0),
    )


@pytest.mark.parametrize("extended", ["ties", "key", "partition"])
def test_a_recovery_record_with_an_unknown_key_is_read(extended: str) -> None:
    ties = Ties(key=Key("digest", "order 1"), partition=Partition("default", 7, "account 1"))
    row = asdict(ties)
    row.get(extended, row)["new"] = 1
    record = {"connection": "database", "id": new_id(), "name": "mail", "queue": "default", "body": "{}", "ties": row}

    assert read_record(json.dumps(record)).push.envelope.ties == ties
