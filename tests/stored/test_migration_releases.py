"""The history of a job that has waited for a migration stays readable. Never regenerate its example."""

from flask_jobs.driver import history
from flask_jobs.driver.holds import HoldCause, hold_of, outage_began_at

STORED = """[
["released", 1800000000.0, 0, "the app's database is locked or too slow (since 2027-01-15T07:59:00Z): E", 1800000002.0],
["released", 1800000000.0, 0, "the app's database lacks a column (since 2027-01-15T07:59:00Z): E", 1800000002.0]
]"""


def test_a_release_keeps_its_cause_and_start():
    entries = history.load(STORED)

    assert list(map(hold_of, entries)) == [HoldCause.DATABASE_BLOCKED, HoldCause.MISSING_COLUMN]
    assert set(map(outage_began_at, entries)) == {1_799_999_940}
