from __future__ import annotations

from collections import Counter

import pytest

from flask_jobs.driver.envelope import ErrorRecord
from flask_jobs.driver.stored import FailureCause
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.operations.notes.deploys import Deploy, DeployLog, read_deploys, version_since
from flask_jobs.operations.notes.heartbeats import SupervisorReport
from flask_jobs.operations.notes.stats import HOUR, Stats


def supervisor(version: str | None, up: float = 5.0, ago: float = 0.0) -> SupervisorReport:
    return SupervisorReport("web-1", 7, ("default",), up, version=version, seconds_ago=ago)


def test_each_new_version_is_recorded_once_across_supervisors() -> None:
    driver = MemoryDriver()
    first, second = DeployLog(driver), DeployLog(driver)

    for log, supervisors in (
        (first, [supervisor(None)]),
        (first, [supervisor("äöü", up=900)]),
        (first, [supervisor("äöü", up=910), supervisor("4f2c1e", up=8), supervisor("fallen silent", up=0, ago=60)]),
        (second, [supervisor("4f2c1e", up=20)]),
    ):
        log.record(supervisors)

    latest, before = read_deploys(driver)
    assert (latest.version, before.version) == ("4f2c1e", "äöü")
    assert 880 < latest.at - before.at < 900


def hours(**causes: int) -> dict[float, Stats]:
    """Two hours of stats. Each keyword maps a cause to the hour in which it was counted."""
    found = {9 * HOUR: Stats(), 10 * HOUR: Stats()}
    for key, hour in causes.items():
        found[hour * HOUR].causes = Counter([key])
    return found


@pytest.mark.parametrize(
    ("first_at", "counted", "expected"),
    [
        (10.6, hours(key=10), "new"),
        (10.4, hours(key=10), "old"),
        (10.6, hours(key=9), None),  # it occurred earlier, and its first jobs were retried
        (9.1, hours(), None),
        (10.6, {}, None),
    ],
)
def test_a_new_failure_cause_is_attributed_to_the_preceding_deploy(
    first_at: float, counted: dict[float, Stats], expected: str | None
) -> None:
    cause = FailureCause("key", "shop.note", 3, first_at * HOUR, 11 * HOUR, "id", ErrorRecord("KeyError", "'vat'"))
    deploys = [Deploy("new", 10.5 * HOUR), Deploy("old", 10.2 * HOUR), Deploy("forgotten", 8 * HOUR)]

    assert version_since(cause, deploys, counted) == expected
