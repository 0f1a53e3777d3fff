from __future__ import annotations

from typing import Any

import pytest

from flask_jobs.driver.envelope import Counters, Entry, Envelope, ErrorRecord, Event, Hook
from flask_jobs.driver.stored import FailedJob, State, StoredJob
from flask_jobs.operations.formatting import duration, relative
from flask_jobs.operations.jobs.explain import explain
from flask_jobs.operations.queues import Pause

NOW = 1_900_000_000.0
ENVELOPE = Envelope("01890000-0000-7000-8000-000000000000", "shop.note", "mail", "{}.x")


def stored(state: State, **facts: Any) -> StoredJob:
    facts = {"envelope": ENVELOPE, "counters": Counters(), "pushed_at": NOW - 300, **facts}
    return StoredJob(state=state, **facts)


def failed(**facts: Any) -> FailedJob:
    facts = {"counters": Counters(attempts=3, errors=3), "hook": Hook.NONE, **facts}
    error = ErrorRecord("shop.errors.CardRefused", "the card\nwas refused.")
    return FailedJob(ENVELOPE, error, pushed_at=NOW - 900, failed_at=NOW - 7200, position=1, **facts)


def entry(event: Event, reason: str = "because") -> Entry:
    return Entry(event, NOW - 20, 2, reason, NOW + 40)


@pytest.mark.parametrize(
    ("job", "pause", "sentence"),
    [
        (
            stored(State.READY),
            None,
            "Dispatched 5 min ago; it is ready for a free worker on queue 'mail'.",
        ),
        (
            stored(State.READY),
            Pause(),
            "Dispatched 5 min ago; it is ready, but queue 'mail' is paused until it is resumed.",
        ),
        (
            stored(State.READY),
            Pause(NOW + 60),
            "Dispatched 5 min ago; it is ready, but queue 'mail' is paused for another 60 s.",
        ),
        (
            stored(State.READY, envelope=Envelope("2", "shop.note", "mail", "{}.x", retried_from="1")),
            None,
            "Retried 5 min ago from failed job 1; it is ready for a free worker on queue 'mail'.",
        ),
        (
            stored(State.READY, history=(entry(Event.INTERRUPTED, "the worker had to go"),)),
            None,
            ("Attempt 2 was interrupted (the worker had to go); it is ready for a free worker on queue 'mail'."),
        ),
        (
            stored(State.DELAYED, due=NOW + 300),
            None,
            "Dispatched 5 min ago; it is delayed and is due in 5 min.",
        ),
        (
            stored(State.DELAYED, due=NOW + 300),
            Pause(),
            (
                "Dispatched 5 min ago; it is delayed and is due in 5 min, and queue 'mail' is paused until it is "
                "resumed."
            ),
        ),
        (
            stored(State.DELAYED, due=NOW + 40, history=(entry(Event.ERROR, "ValueError: no\n such card."),)),
            None,
            ("Attempt 2 raised an error (ValueError: no such card); it is retrying and is due in 40 s."),
        ),
        (
            stored(State.DELAYED, due=NOW - 1),
            None,
            "Dispatched 5 min ago; its delay has passed and it is ready for a free worker on queue 'mail'.",
        ),
        (
            stored(State.READY, retry_until=NOW - 60, counters=Counters(attempts=1), history=(entry(Event.ERROR),)),
            None,
            (
                "Attempt 2 raised an error (because); it is ready for a free worker on queue 'mail'; "
                "its deadline passed 60 s ago, so it fails instead of running again."
            ),
        ),
        (
            stored(State.RESERVED, counters=Counters(attempts=2), leased_until=NOW + 60),
            None,
            "Attempt 2 is running; its worker holds the lease for another 60 s.",
        ),
        (
            stored(State.READY, counters=Counters(attempts=2), leased_until=NOW - 60),
            None,
            (
                "Attempt 2 was running in a worker that no longer responds; its lease expired 60 s ago, and the next "
                "worker that fetches jobs will reclaim it."
            ),
        ),
        (
            stored(State.READY, counters=Counters(attempts=2), leased_until=NOW - 60),
            Pause(),
            (
                "Attempt 2 was running in a worker that no longer responds; its lease expired 60 s ago, and queue "
                "'mail' is paused until it is resumed."
            ),
        ),
        (
            failed(),
            None,
            "Failed permanently 2 h ago after 3 attempts with CardRefused: the card was refused.",
        ),
        (
            failed(counters=Counters(attempts=1), hook=Hook.RAISED),
            None,
            (
                "Failed permanently 2 h ago after 1 attempt with CardRefused: the card was refused; "
                "its failed() method raised an error."
            ),
        ),
        (
            failed(counters=Counters(), hook=Hook.PENDING),
            None,
            (
                "Failed permanently 2 h ago without having run with CardRefused: the card was refused; its failed() "
                "method has not run yet."
            ),
        ),
    ],
)
def test_a_job_is_explained_in_one_sentence(job: StoredJob | FailedJob, pause: Pause | None, sentence: str) -> None:
    assert explain(job, now=NOW, pause=pause).sentence == sentence


def test_explanation_omits_the_deadline_for_a_first_attempt() -> None:
    late = stored(State.READY, retry_until=NOW - 60)

    assert "deadline" not in explain(late, now=NOW).sentence


@pytest.mark.parametrize("event", list(Event))
def test_every_history_event_is_described_with_its_reason(event: Event) -> None:
    (text,) = explain(failed(history=(entry(event),)), now=NOW).transitions

    assert text.startswith("20 s ago: ")
    assert text.endswith(" (because); delayed by 60 s")


def test_history_events_have_distinct_descriptions() -> None:
    text = {explain(failed(history=(entry(event),)), now=NOW).transitions for event in Event}

    assert len(text) == len(Event)


def test_transitions_are_listed_in_order() -> None:
    job = stored(State.READY, history=(entry(Event.ERROR, "first"), entry(Event.TIMED_OUT, "second")))

    first, second = explain(job, now=NOW).transitions

    assert "first" in first
    assert "second" in second


@pytest.mark.parametrize(
    ("seconds", "words"),
    [(-5, "0 s"), (0.4, "0 s"), (99.4, "99 s"), (100, "2 min"), (300, "5 min"), (7200, "2 h"), (1e6, "12 d")],
)
def test_duration_is_formatted_in_the_nearest_unit(seconds: float, words: str) -> None:
    assert duration(seconds) == words


@pytest.mark.parametrize(("timestamp", "words"), [(NOW, "now"), (NOW + 300, "in 5 min"), (NOW - 300, "5 min ago")])
def test_timestamp_is_formatted_relative_to_now(timestamp: float, words: str) -> None:
    assert relative(timestamp, NOW) == words
