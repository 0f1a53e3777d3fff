from __future__ import annotations

import datetime as dt
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings

from flask_jobs.driver.validation import is_queue_name
from flask_jobs.operations.jobs.browsing import first_matches
from flask_jobs.operations.jobs.search import Search
from tests.support.in_memory.values import envelope
from tests.support.searches import any_search

NOW = dt.datetime(2026, 12, 23, 14, 0, tzinfo=dt.UTC).timestamp()

FIELDS: dict[str, Any] = {
    "order": {"$model": ["order", [4711]]},
    "address": {"$data": ["Address", {"city": "Rome", "lines": ["Via Appia 1", "Via Appia 2"]}]},
    "options": {"paid": True, "due": {"$date": "2026-12-01"}, "note": None},
    "price": {"$decimal": "1.10"},
    "state": {"$enum": ["State", "sent"]},
    "prices": {"$dict": [[7, "seven"]]},
    "broken": {"$date": 5},
}


def finds(text: str, name: str = "billing.send-invoice", error: str = "", *, at: float = NOW) -> bool:
    search = Search.parse(text, now=NOW, zone=ZoneInfo("Europe/Rome"))
    return search.matches(envelope("0190abcd", name=name), error, at=at, read_fields=lambda job: FIELDS)


@settings(max_examples=200, deadline=None)
@given(any_search())
def test_any_text_is_a_valid_search(text: str) -> None:
    search = Search.parse(text, now=NOW)

    assert search.queue is None or is_queue_name(search.queue)
    assert finds(text) in (True, False)


def test_terms_match_a_name_substring_or_an_id_prefix() -> None:
    found = {text for text in ("SEND", "0190a", "billing send", "abcd", "billing x") if finds(text)}

    assert found == {"SEND", "0190a", "billing send"}


def test_term_can_be_restricted_to_the_name_or_the_error() -> None:
    searches = ("error:send", "error:invoice", "name:invoice", "name:error")

    assert [finds(text, error="shop.SendError") for text in searches] == [True, False, True, False]


@pytest.mark.parametrize(
    "text",
    [
        "order=4711",
        "Order=order#4711",
        "address.city=rome",
        'address.lines="Via Appia 2"',
        "options.paid=true options.due=2026-12-01 options.note=none",
        "price=1.10",
        "state=sent",
        "prices.7=seven",
    ],
)
def test_a_field_is_found_by_its_value(text: str) -> None:
    assert finds(text)


@pytest.mark.parametrize(
    "text", ["order=471", "address=Rome", "city=Rome", "order.city=4711", "broken=5", "other=4711"]
)
def test_field_filter_does_not_match_a_different_value(text: str) -> None:
    assert not finds(text)


@pytest.mark.parametrize(
    ("text", "begins"),
    [
        ("2h", "2026-12-23T12:00Z"),
        ("30m", "2026-12-23T13:30Z"),
        ("14:30", "2026-12-23T13:30Z"),
        ("9:05", "2026-12-23T08:05Z"),
        ("15:30", "2026-12-22T14:30Z"),  # still in the future today, so it means yesterday
        ("2026-12-01", "2026-11-30T23:00Z"),
        ("2026-12-01T08:00Z", "2026-12-01T08:00Z"),
    ],
)
def test_since_accepts_a_duration_or_a_local_time_or_date(text: str, begins: str) -> None:
    at = dt.datetime.fromisoformat(begins).timestamp()

    assert [finds(f"since:{text}", at=at - 1), finds(f"since:{text}", at=at)] == [False, True]


def test_until_filter_includes_the_whole_end_date() -> None:
    ends = dt.datetime(2026, 12, 1, 23, tzinfo=dt.UTC).timestamp()

    assert [finds("until:2026-12-01", at=at) for at in (ends - 1, ends + 1)] == [True, False]


@pytest.mark.parametrize(
    "text", ["since:", "until:soon", "since:25:00", "order=", "=4711", "a..b=1", "queue:", "x" * 201]
)
def test_invalid_term_is_ignored_with_a_hint(text: str) -> None:
    search = Search.parse(text, now=NOW)

    assert search.problem
    assert not search.has_term("field")


def test_displayed_search_hides_field_values() -> None:
    assert Search.parse("charge card=4111 since:2h queue:mail", now=NOW).shown == "charge card=… since:2h"


def test_search_resumes_after_the_last_job_read() -> None:
    rows = [{"id": n, "is_match": n % 2 == 0} for n in range(10)]

    first = first_matches(iter(rows), limit=2)
    rest = first_matches(iter(rows[3:]), limit=9)

    assert ([row["id"] for row in first.rows], first.last, first.read) == ([0, 2], rows[2], 3)
    assert ([row["id"] for row in rest.rows], rest.last) == ([4, 6, 8], None)
