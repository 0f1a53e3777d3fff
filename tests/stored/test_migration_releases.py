"""The history of a job that has waited for a migration stays readable. Never regenerate its example."""

from flask_jobs.driver import history
from flask_jobs.driver.holds import HoldCause, hold_of, outage_began_at, outage_server

STORED = """[
["released", 1800000000.0, 0, "the app's database is locked or too slow (since 2027-01-15T07:59:00Z): E", 1800000002.0],
["released", 1800000000.0, 0, "the app's database lacks a column (since 2027-01-15T07:59:00Z): E", 1800000002.0]
]"""


def test_a_release_keeps_its_cause_and_start():
    entries = history.load(STORED)

    assert list(map(hold_of, entries)) == [HoldCause.DATABASE_BLOCKED, HoldCause.MISSING_COLUMN]
    assert set(map(outage_began_at, entries)) == {1_799_999_940}


def test_a_release_is_read_with_and_without_its_server():
    entries = history.load(
        """[
["released", 1.0, 0, "the app's database lacks a column (since 2027-01-15T07:59:00Z): E", 2.0],
["released", 1.0, 0, "the app's database lacks a column (since 2027-01-15T07:59:00Z): E (database at db:5432)", 2.0]
]"""
    )

    assert list(map(outage_server, entries)) == ["", "db:5432"]
    assert set(map(outage_began_at, entries)) == {1_799_999_940}
