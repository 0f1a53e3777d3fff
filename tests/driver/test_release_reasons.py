"""The built-in middleware's release reasons are stored in job histories, and parsed by every release."""

from __future__ import annotations

import pytest

from flask_jobs import Limit
from flask_jobs._internal.redaction import Redactor
from flask_jobs.driver import history
from flask_jobs.driver.envelope import Entry, Event
from flask_jobs.driver.holds import (
    HoldCause,
    circuit_closes_at,
    circuit_reason,
    hold_of,
    lock_holder,
    lock_reason,
    rate_limit_reason,
    without_key,
)
from flask_jobs.driver.locks import Taken, Tally, Turn

HOLDER = "01a2b150-0bc7-7000-bc74-0d065391a23b"
UNTIL = 1_800_000_000.0
TAKEN, TURN, ERRORS = Taken(HOLDER, UNTIL), Turn(UNTIL, 30.0, 0), Tally(10, UNTIL, 30.0)

OTHER_LOCK = lock_reason("other", 1, Taken("secret", 0.0))
OTHER_CIRCUIT = circuit_reason("other", Tally(1, 0.0, 0.0))
OTHER_RATE_LIMIT = rate_limit_reason("other", "1 per day", TURN, is_booked=True)

KEYS = {
    "plain": "order:7",
    "single quote": "it's",
    "both quotes": "'a' \"b\"",
    "backslashes": "C:\\new\\'\\",
    "newlines": "a\nb\r\n",
    "unicode": "Zoë 注文 🔑\u2028",
    "unstorable": "\x00\ud800",
    "traceback separator": "a\x1eb",
    "run time": "a\x1fafter 1.000 s",
    "lock reason": OTHER_LOCK,
    "circuit reason": OTHER_CIRCUIT,
    "rate limit reason": OTHER_RATE_LIMIT,
    "truncation marker": "a … [5 more characters]",
    "long": "k" * (history.CHARACTERS - 200),
}
TRUNCATED_KEYS = {
    "too long": "k" * history.CHARACTERS,
    "too long, with other reasons": f"{OTHER_LOCK} {OTHER_CIRCUIT} {OTHER_RATE_LIMIT} {'k' * history.CHARACTERS}",
}
ALL_KEYS = KEYS | TRUNCATED_KEYS


def for_each(keys: dict[str, str]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("key", keys.values(), ids=list(keys))


def stored(reason: str) -> Entry:
    """Return the history entry of a release with this reason, as it is read back from a store."""
    [entry] = history.load(history.dump([Entry(Event.RELEASED, 0.0, 1, history.storable(reason))]))
    return entry


def parsed(entry: Entry) -> tuple[HoldCause | None, str | None, float | None]:
    return hold_of(entry), lock_holder(entry), circuit_closes_at(entry)


def test_the_text_of_a_rate_limit_reason_is_unchanged() -> None:
    assert rate_limit_reason("emails", "2 per minute for ada", TURN, is_booked=True) == (
        "the limit 'emails' of 2 per minute for ada is exhausted; the job is rescheduled for 2027-01-15T08:00:00Z"
    )
    assert rate_limit_reason("emails", "2 per minute", TURN, is_booked=False) == (
        "the limit 'emails' of 2 per minute is exhausted until 2027-01-15T08:00:00Z"
    )


def test_the_text_of_a_lock_reason_is_unchanged() -> None:
    assert lock_reason("order:7", 1, TAKEN) == (
        "the key 'order:7' is held by job 01a2b150-0bc7-7000-bc74-0d065391a23b until it ends, or until "
        "2027-01-15T08:00:00Z if its worker dies"
    )
    assert lock_reason("order:7", 3, TAKEN) == (
        "all 3 slots of the key 'order:7' are in use; one is held by job 01a2b150-0bc7-7000-bc74-0d065391a23b until it "
        "ends, or until 2027-01-15T08:00:00Z if its worker dies"
    )


def test_the_text_of_a_circuit_reason_is_unchanged() -> None:
    assert circuit_reason("bank", ERRORS) == "the circuit 'bank' is open until 2027-01-15T08:00:00Z, after 10 errors"


@for_each(KEYS)
@pytest.mark.parametrize("limit", [1, 3])
def test_a_lock_reason_names_its_holder_whatever_the_key(key: str, limit: int) -> None:
    entry = stored(lock_reason(key, limit, TAKEN))

    assert parsed(entry) == (HoldCause.LOCK, HOLDER, None)
    assert without_key(entry.reason) == f"the key [hidden] is held by job {HOLDER} until it ends"


@for_each(KEYS)
def test_a_circuit_reason_tells_when_it_closes_whatever_the_key(key: str) -> None:
    entry = stored(circuit_reason(key, ERRORS))

    assert parsed(entry) == (HoldCause.CIRCUIT, None, UNTIL)
    assert without_key(entry.reason) == "the circuit [hidden] is open until it resets"


@for_each(ALL_KEYS)
@pytest.mark.parametrize("is_booked", [True, False])
def test_waiting_for_a_rate_limit_is_not_a_hold_whatever_the_name_or_key(key: str, is_booked: bool) -> None:
    limits = [(key, Limit.per_minute(2)), ("emails", Limit.per_minute(2).by(key)), ("emails", Limit(2, 0.5).by(key))]

    entries = [stored(rate_limit_reason(name, str(limit), TURN, is_booked=is_booked)) for name, limit in limits]

    assert {parsed(entry) for entry in entries} == {(None, None, None)}
    assert {without_key(entry.reason) for entry in entries} == {"the limit [hidden] is exhausted"}


@for_each(TRUNCATED_KEYS)
@pytest.mark.parametrize("limit", [1, 3])
def test_a_truncated_lock_reason_keeps_its_cause_and_takes_no_holder_from_the_key(key: str, limit: int) -> None:
    entry = stored(lock_reason(key, limit, TAKEN))

    assert parsed(entry) == (HoldCause.LOCK, None, None)
    assert without_key(entry.reason) == "the key [hidden] is held by job [hidden] until it ends"


@for_each(TRUNCATED_KEYS)
def test_a_truncated_circuit_reason_keeps_its_cause_and_takes_no_time_from_the_key(key: str) -> None:
    assert parsed(stored(circuit_reason(key, ERRORS))) == (HoldCause.CIRCUIT, None, None)


def test_a_circuit_reason_has_no_time_if_a_sensitive_key_also_occurs_in_the_time() -> None:
    reason = Redactor(["01"])(circuit_reason("01", ERRORS))

    assert parsed(stored(reason)) == (HoldCause.CIRCUIT, None, None)


@pytest.mark.parametrize("reason", ["the key is missing", "the limit was reached", f"later, because {OTHER_LOCK}"])
def test_a_reason_that_the_app_wrote_is_not_taken_for_a_built_in_one(reason: str) -> None:
    assert parsed(stored(reason)) == (HoldCause.MIDDLEWARE, None, None)
    assert without_key(reason) == "[hidden]"
