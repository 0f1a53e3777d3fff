"""Jobs that are waiting to retry, on the dashboard and the command line."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from flask_jobs.app_state import BoundConnection
from flask_jobs.cli import jobs_cli
from flask_jobs.operations.jobs.bulk import promote_selected
from flask_jobs.operations.jobs.selection import Selection
from flask_jobs.operations.notes.kinds import store_time
from tests.support.apps import InProcessShop

from .conftest import Browser


@pytest.fixture(autouse=True)
def outage(ops: InProcessShop, travel) -> None:
    """Three retries with two causes, next to a delayed job that has never run."""

    @ops.jobs.task("crm.push", max_attempts=5, backoff=600)
    def push(n: int) -> None:
        raise ConnectionError(f"refused {n}") if n < 2 else KeyError("name")

    for n in range(3):
        ops.jobs.dispatch(push(n))
    ops.work()
    travel(1)  # a bulk action covers the jobs from before it was requested


def test_retries_page_groups_jobs_by_cause_and_can_run_one_group(ops: InProcessShop, browser: Browser) -> None:
    page, counts = browser.open("retries"), json.loads(browser.open("counts").html)

    after = browser.press(page, "Run this group now")

    assert counts == {"jobs": "4", "retries": "3", "failures": "2"}
    assert "ConnectionError in crm.push test_retries.py, push · 2 jobs" in page.text
    assert "crm.push n=0 refused 0 default Retrying after attempt 1 of 5 in " in page.text
    assert "2 jobs queued to run now." in after.text
    assert "KeyError" in after.text
    assert ops.driver().size("default").ready == 2
    assert "run-now retrying jobs with the cause" in browser.open("log").text


def test_run_all_covers_every_retry_even_if_the_page_shows_a_partial_count(
    browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_jobs.operations.jobs.browsing.SEARCHED_JOBS", 2)
    page = browser.open("retries")

    assert "Retries at least" in page.text
    assert "3 jobs queued to run now." in browser.press(page, "Run all now").text


def test_retries_command_can_list_group_and_run_pending_retries(ops: InProcessShop) -> None:
    def run(*options: str) -> str:
        return ops.app.test_cli_runner().invoke(jobs_cli, ["retries", *options]).stdout

    causes = json.loads(run("--by-cause", "--json"))["causes"]

    assert [cause["count"] for cause in causes] == [2, 1]
    assert "ConnectionError: refused 1" in run()
    assert run("--run-now", "--name=other") == run("--run-now", "--queue=other") == "0 jobs queued to run now.\n"
    assert run("--run-now", "--cause", causes[1]["cause"]) == "1 job queued to run now.\n"
    assert run("--run-now") == "2 jobs queued to run now.\n"
    assert ops.driver().size("default").delayed == 1


def test_a_job_that_fails_again_during_the_action_keeps_its_backoff(ops: InProcessShop) -> None:
    bound = BoundConnection(ops.state, ops.state.connections.settings(None), ops.driver())
    selection = Selection(store_time(ops.driver()))

    assert promote_selected(bound, replace(selection, asked_at=selection.asked_at - 300), by="ada").done == 0
    assert promote_selected(bound, selection, by="ada").done == 3


@pytest.mark.parametrize(("query", "left"), [("", 0), ("crm.push", 1)])
def test_a_list_of_delayed_jobs_can_be_run_now(ops: InProcessShop, browser: Browser, query: str, left: int) -> None:
    question = browser.press(browser.open(f"jobs?state=delayed&q={query}"), "Run all now")

    assert "Rate limits and locks still apply." in question.text
    assert f"{4 - left} jobs queued to run now." in browser.press(question, "Run all").text
    assert ops.driver().size("default").delayed == left
