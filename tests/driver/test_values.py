from __future__ import annotations

import datetime as dt
import json
import uuid
import zoneinfo

import pytest
from freezegun import freeze_time
from hypothesis import given
from hypothesis import strategies as st

from flask_jobs._internal.ids import new_id
from flask_jobs.driver import history, validation
from flask_jobs.driver.envelope import After, At, Entry, Event
from flask_jobs.errors import InvalidArgument

INVALID_NAMES = ["a:b", "a,b", "a b", "名前", "u\u0308ni", "\u00fcni", "x" * 81, "", "*", "{x}", "a ", "a\n", None, 7]


@pytest.mark.parametrize("name", ["default", "a-b", "A.b", "a_b", "x" * 80, "0"])
def test_valid_queue_name_is_accepted_unchanged(name: str) -> None:
    assert validation.queue_name(name) == name


@pytest.mark.parametrize("name", INVALID_NAMES)
def test_invalid_queue_name_is_rejected(name: object) -> None:
    with pytest.raises(InvalidArgument, match="not a valid queue name"):
        validation.queue_name(name)


def test_queue_list_is_deduplicated_in_order() -> None:
    assert validation.queue_names("high, default,high") == ["high", "default"]


@pytest.mark.parametrize("value", [-1, float("nan"), float("inf"), True, "5", None, 10**400, dt.timedelta(days=-1)])
def test_invalid_durations_are_rejected(value: object) -> None:
    with pytest.raises(InvalidArgument, match="delay must be"):
        validation.seconds(value, what="delay")


def test_naive_datetime_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="without a time zone"):
        validation.when(dt.datetime(2030, 1, 1), what="delay")


@pytest.mark.parametrize("fold", [0, 1])
def test_aware_datetime_converts_to_a_timestamp_in_both_folds(fold: int) -> None:
    local = dt.datetime(2026, 10, 25, 2, 30, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"), fold=fold)

    assert validation.when(local, what="delay") == At(1792888200.0 + 3600 * fold)


def test_duration_stays_relative_to_the_store_clock() -> None:
    assert validation.when(dt.timedelta(minutes=2), what="delay") == After(120.0)


def test_ids_are_uuid7_and_monotonic_within_a_millisecond() -> None:
    with freeze_time("2030-01-01"):
        ids = [new_id() for _ in range(10_000)]

    assert ids == sorted(set(ids))
    assert {(uuid.UUID(i).version, uuid.UUID(i).variant) for i in ids} == {(7, uuid.RFC_4122)}


def test_ids_follow_the_real_clock_after_time_was_frozen_in_the_future() -> None:
    with freeze_time("2099-01-01"):
        frozen = new_id()

    assert new_id() < frozen


def test_ids_keep_their_order_when_the_clock_is_set_back_by_exactly_the_limit() -> None:
    with freeze_time("2001-02-03 04:05:10"):
        created = [new_id()]
    with freeze_time("2001-02-03 04:05:00"):
        created += [new_id() for _ in range(3)]

    assert created == sorted(created)


def test_the_history_keeps_the_latest_entries() -> None:
    entries = [Entry(Event.ERROR, float(n), n, "x") for n in range(50)]

    kept = history.extended(entries[:30], *entries[30:])

    assert kept == tuple(entries[30:])
    assert history.load(history.dump(kept)) == kept


def test_history_keeps_only_the_latest_traceback() -> None:
    first = Entry(Event.ERROR, 1.0, 1, "no", traceback="of the first")
    released = Entry(Event.RELEASED, 2.0, 2, "a limit")
    second = Entry(Event.TIMED_OUT, 3.0, 2, "too long", traceback="of the second")
    died = Entry(Event.WORKER_DIED, 4.0, 3, "killed")

    histories = [history.extended((first,), *entries) for entries in ([released], [released, second], [second, died])]

    assert [[entry.traceback for entry in each] for each in histories] == [
        ["of the first", ""],
        ["", "", "of the second"],
        ["", "", ""],
    ]
    assert [history.load(history.dump(each)) for each in histories] == histories


def test_older_releases_read_the_traceback_as_part_of_the_reason() -> None:
    text = history.dump([Entry(Event.ERROR, 1.0, 1, "ValueError: no", traceback="Traceback …")])

    ((event, at, attempt, reason, until),) = json.loads(text or "")

    assert (event, at, attempt, until) == ("error", 1.0, 1, None)
    assert reason.split() == ["ValueError:", "no", "Traceback", "…"]


def test_history_records_the_duration_of_each_attempt() -> None:
    entries = (
        Entry(Event.ERROR, 1.0, 1, "ValueError: no", traceback="Traceback …", seconds=0.25),
        Entry(Event.TIMED_OUT, 2.0, 2, "too long", seconds=30.0),
        Entry(Event.RELEASED, 3.0, 3, "a limit"),
    )
    text = history.dump(entries) or ""

    assert history.load(text) == entries
    assert [reason.split() for *_, reason, _ in json.loads(text)][1:] == [
        ["too", "long", "after", "30.000", "s"],  # what an earlier release shows
        ["a", "limit"],
    ]


def test_a_long_traceback_keeps_its_beginning_and_its_end() -> None:
    with pytest.raises(ValueError, match="too much") as caught:
        raise ValueError("x" * 20_000 + " is too much")

    kept = history.latest_traceback(caught.value)

    assert len(kept) < 8_100
    assert kept.startswith("Traceback (most recent call last):")
    assert "more characters" in kept
    assert kept.endswith("x is too much")


@given(st.text(st.characters()))
def test_recorded_error_message_is_always_storable(text: str) -> None:
    message = history.describe(ValueError(text)).message

    assert "\x00" not in message
    message.encode("utf-8")


def test_huge_message_is_truncated_with_a_marker() -> None:
    message = history.describe(ValueError("x" * 5_000_000)).message

    assert message.endswith("more characters]")
    assert len(message) < 65_000


class Unspeakable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no")


def test_error_whose_str_raises_is_recorded_with_its_type_name() -> None:
    error = Unspeakable()
    error.__cause__ = Unspeakable()

    record = history.describe(error)

    assert record.message == "<str() of Unspeakable raises>"
    assert len(record.causes) == 1


class Exiting(Exception):
    def __str__(self) -> str:
        raise SystemExit(3)


class Nameless(type):
    def __getattribute__(cls, name: str) -> object:
        raise RuntimeError("no")


def test_error_whose_str_raises_system_exit_is_recorded() -> None:
    error = Exiting()
    error.__cause__ = Exiting()

    record = history.describe(error)

    assert record.message == "<str() of Exiting raises>"
    assert record.causes[0].endswith("Exiting: <str() of Exiting raises>")


def test_error_whose_type_has_no_name_is_recorded() -> None:
    error = Nameless("Strange", (Exception,), {})("what it says")

    assert history.summary(error) == "<an error whose type has no name>: what it says"


@pytest.mark.parametrize(
    "text", ["{bad", "7", "[7]", '[["nope", 1, 1, "", null]]', '[["error", "a", 1, "", null]]', "[" * 100_000]
)
def test_a_history_that_cannot_be_read_is_empty(text: str) -> None:
    assert history.load(text) == ()


def test_circular_cause_chain_is_capped_at_twenty() -> None:
    first = error = ValueError("0")
    for n in range(1, 40):
        error.__cause__ = ValueError(str(n))
        error = error.__cause__
    error.__cause__ = first

    assert len(history.describe(first).causes) == 20
