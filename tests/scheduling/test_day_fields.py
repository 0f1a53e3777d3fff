"""Cron matches either day field, and `check` warns where the author probably meant both."""

import json
import re
from datetime import UTC, datetime, timedelta

import pytest

from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop

NEW_YEAR = datetime(2027, 1, 1, tzinfo=UTC)
MORNINGS = [NEW_YEAR + timedelta(days=days, hours=9) for days in range(365)]
TUESDAY = 1


def list_warnings(shop: InProcessShop, cron: str) -> list[str]:
    shop.jobs.schedule(cron)(shop.jobs.task("rotate")(lambda: None))
    result = shop.app.test_cli_runner().invoke(jobs_cli, ["check", "--json"])
    assert result.exit_code == 0, result.output
    warnings = json.loads(result.stdout).get("warnings", [])
    return [json.dumps(warning) for warning in warnings if warning["subject"] == "rotate"]


def list_runs(shop: InProcessShop, cron: str, count: int) -> list[datetime]:
    with shop.context():
        return shop.jobs.next_runs(cron, after=NEW_YEAR, count=count)


def test_a_schedule_runs_when_either_day_field_matches(jobs_shop: InProcessShop) -> None:
    expected = [time for time in MORNINGS if time.day <= 7 or time.weekday() == TUESDAY][:30]

    assert list_runs(jobs_shop, "0 9 1-7 * tue", len(expected)) == expected


@pytest.mark.parametrize("weekday", ["tue", "2"])
@pytest.mark.parametrize(("first", "last"), [(1, 7), (8, 14), (15, 21), (22, 28), (29, 31)])
def test_the_suggested_expression_requires_both_fields(
    jobs_shop: InProcessShop, first: int, last: int, weekday: str
) -> None:
    expected = [time for time in MORNINGS if first <= time.day <= last and time.weekday() == TUESDAY]

    [warning] = list_warnings(jobs_shop, f"0 9 {first}-{last} * {weekday}")

    [suggested] = re.findall("To require both, write '(.*?)'", warning)
    assert list_runs(jobs_shop, suggested, len(expected)) == expected


@pytest.mark.parametrize("cron", ["0 9 1-10 * tue", "0 9 1-7 * mon-fri", "0 9 1-7 * mon,tue", "0 9 1-7,15-21 * 2"])
def test_other_ranges_get_general_advice(jobs_shop: InProcessShop, cron: str) -> None:
    [warning] = list_warnings(jobs_shop, cron)

    assert "check current_job.scheduled_for" in warning


@pytest.mark.parametrize(
    "cron", ["0 9 * * tue#1", "0 9 1-7 * *", "0 9 * * mon-fri", "0 9 1,15 * fri", "0 9 1-7 * */2", "@weekly"]
)
def test_an_unambiguous_expression_gets_no_warning(jobs_shop: InProcessShop, cron: str) -> None:
    assert list_warnings(jobs_shop, cron) == []


def test_the_warning_can_be_silenced(open_shop) -> None:
    assert list_warnings(open_shop(JOBS_SILENCED_CHECKS=["cron-days"]), "0 9 1-7 * tue") == []
