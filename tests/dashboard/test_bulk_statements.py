"""The statements per job of the bulk actions on a search."""

from __future__ import annotations

import pytest

from benchmarks.dashboard import count_queries
from flask_jobs import job_discarded, job_retried
from flask_jobs.cli import jobs_cli
from tests.support.apps import Note

COUNT = 150


@pytest.fixture
def fail(ops):
    """Returns a function that lets jobs with a name fail, one for each error message."""
    tasks = {}

    def raise_error(message: str) -> None:
        raise ValueError(message)

    for name in ("invoice.send", "invoice.print", "letter"):
        tasks[name] = ops.jobs.task(name, max_attempts=1, queue="post")(lambda message: raise_error(message))

    def fail(name, messages):
        ids = [each.id for each in ops.jobs.dispatch_many(map(tasks[name], messages))]
        while ops.jobs.work_one("post"):
            pass
        return ids

    return fail


def press(browser, page, start):
    """Press the button whose label starts with this text, and continue until the action is complete."""
    page = browser.press(page, next(label for label in page.buttons if label.startswith(start)))
    while "Continue" in page.buttons:
        page = browser.press(page, "Continue")
    return page


@pytest.mark.parametrize("query", ["name:invoice", "INVOICE", "error:refused"])
def test_retrying_a_search_retries_each_match_newest_first_within_its_budget(ops, browser, fail, query):
    ids = fail("invoice.send", ["refused"] * (COUNT - 20))
    fail("letter", ["timeout"])
    ids += fail("invoice.print", ["refused"] * 20)
    page = browser.open(f"failures?by=job&q={query}")
    fail("invoice.send", ["refused"])
    retried = []

    with job_retried.connected_to(lambda _, **job: retried.append(job["retried_from"])), count_queries() as queries:
        page = press(browser, page, "Retry all")

    assert f"{COUNT} jobs retried." in page.text
    assert retried == ids[::-1]
    assert ops.driver().count_failed(queue="post") == 2
    assert queries.statements / COUNT < 3.5


@pytest.mark.parametrize(("query", "count"), [("invoice", 3), ("invoice refused", 1), ("invoice until:1h", 2)])
def test_a_matching_name_neither_widens_nor_narrows_the_search(ops, browser, fail, travel, query, count):
    fail("invoice.send", ["timeout"])
    fail("letter", ["no invoice", "timeout"])
    travel(7_200)
    fail("invoice.send", ["refused"])

    page = press(browser, browser.open(f"failures?by=job&q={query}"), "Retry all")

    assert f"{count} job{'s' * (count > 1)} retried." in page.text
    assert ops.driver().count_failed(queue="post") == 4 - count


@pytest.mark.parametrize("query", ["name:invoice", "error:stopped"])
def test_retrying_a_search_mentions_its_stopped_jobs(ops, browser, fail, query):
    task = ops.jobs.task("invoice.retry", max_attempts=2, backoff=60, queue="post")(lambda: 1 / 0)
    job = ops.jobs.dispatch(task())
    ops.jobs.work_one("post")
    ops.jobs.stop(job)
    ops.jobs.run_now(job)
    ops.jobs.work_one("post")
    fail("invoice.send", ["refused"])

    page = press(browser, browser.open(f"failures?by=job&q={query}"), "Retry all")

    assert "This includes 1 stopped job." in page.text


def test_deleting_a_search_reports_each_match_within_its_budget(ops, browser, fail):
    ids = fail("invoice.send", ["refused"] * (COUNT - 1) + ["refused " * 20_000])
    fail("letter", ["timeout"])
    question = press(browser, browser.open("failures?by=job&q=error:refused"), "Delete all")
    deleted = []

    with job_discarded.connected_to(lambda _, **job: deleted.append(job["job_id"])), count_queries() as queries:
        press(browser, question, "Delete all")

    assert sorted(deleted) == ids
    assert ops.driver().count_failed(queue="post") == 1
    assert queries.statements / COUNT < 3.5


def test_running_all_delayed_jobs_stays_within_its_budget(ops):
    ops.jobs.dispatch_many([Note("later")] * COUNT, delay=60, queue="post")

    with count_queries() as queries:
        result = ops.app.test_cli_runner().invoke(jobs_cli, ["run-now", "--all", "--queue", "post"])

    assert result.stdout == f"{COUNT} jobs queued to run now.\n"
    assert queries.statements / COUNT < 2.5
