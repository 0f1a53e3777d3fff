"""Query budgets of the pages with 50 queues on each store, and bulk actions on many jobs."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Any

import pytest

from benchmarks.app import create_app, jobs, nothing
from benchmarks.dashboard import Amounts, count_queries, fill, page_urls
from flask_jobs import Access, clock
from flask_jobs._internal.ids import new_id
from flask_jobs.app_state import BoundConnection
from flask_jobs.driver.causes import cause_of
from flask_jobs.driver.envelope import After, Entry, Event, Release, Room
from flask_jobs.execution.attempt_log import FAILED, EndedAttempt
from flask_jobs.operations.health.status import read_findings
from flask_jobs.operations.jobs.actions import pause_queue
from flask_jobs.operations.jobs.bulk import once
from flask_jobs.operations.notes.queue_sizes import QueueSizeRecorder
from flask_jobs.operations.notes.stats import MINUTE, Stats, raw_note
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.servers import own_prefix, required_redis
from tests.support.tiers import first_then

from .conftest import Browser

VOLUME = [pytest.mark.volume, pytest.mark.timeout(1_800)]

MAX_STATEMENTS, MAX_BODIES = 15, 5_000
"""The maximum number of statements that a page may run, and of job bodies that it may read."""


class Harness:
    """An app with a dashboard and a populated store."""

    def __init__(self, app: Any, amounts: Amounts) -> None:
        self.app, self.amounts = app, amounts
        self.driver: Any = jobs.driver()
        self.driver.prepare()
        jobs.dispatch(nothing(0, 0.0), queue="first")
        envelope = self.driver.jobs("first")[0].envelope
        self.job = envelope
        fill(self.driver, amounts, envelope.body, envelope.name)

    def fail(self, count: int) -> None:
        """Add failed jobs, then group and count them as a supervisor does."""
        fill(self.driver, Amounts(0, 0, count), self.job.body, self.job.name)
        while self.driver.group_failed():
            pass
        (latest,) = self.driver.failed(limit=1)
        cause, now, stats = cause_of(latest.name, latest.error), clock.now(), Stats()
        ended = EndedAttempt(latest.envelope.id, latest.name, "first", FAILED, 1, now, now, 0.1, cause)
        stats.add([ended] * count)
        self.driver.write_notes([raw_note(new_id(), now // MINUTE * MINUTE, stats)])

    def browser(self) -> Browser:
        return Browser(self.app, "/ops/")


@pytest.fixture(params=first_then(pytest.mark.ci, ["sqlite", "postgresql", "mariadb", "redis"]))
def harness(
    request: pytest.FixtureRequest, amounts: Amounts, tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Harness]:
    monkeypatch.setenv("BENCH_FOLDER", str(tmp_path))
    # The benchmark app raises the log level to WARNING, which would affect other tests in this process.
    monkeypatch.setattr(logging.getLogger("flask_jobs"), "setLevel", lambda level: None)
    prefix = None
    match request.param:
        case "sqlite":
            connection = {"url": f"sqlite:///{tmp_path / 'jobs.sqlite'}"}
        case "redis":
            prefix = own_prefix(url := required_redis())
            connection = {"driver": "redis", "url": url, "prefix": prefix.__enter__()}
        case name:
            databases = request.getfixturevalue("databases")
            url = databases.url(POSTGRESQL if name == "postgresql" else MARIADB)
            connection = {"url": url.render_as_string(hide_password=False)}
    app = create_app(JOBS_DEFAULT="many", JOBS_CONNECTIONS={"many": {"driver": "database", **connection}})
    app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    with app.app_context():
        yield Harness(app, amounts)
    app.extensions["flask_jobs"].connections.close()
    if prefix is not None:
        prefix.__exit__(None, None, None)


@pytest.mark.parametrize("amounts", [Amounts(900, 300, 600), pytest.param(Amounts(), marks=VOLUME)], ids=str)
@pytest.mark.ci
def test_pages_stay_within_the_query_budget_with_many_queues_and_jobs(harness: Harness) -> None:
    while harness.driver.group_failed():
        pass
    QueueSizeRecorder(harness.driver)()
    browser, queries_by_page = harness.browser(), {}
    for name, address in page_urls(harness.driver, harness.amounts.names[-1]).items():
        browser.open(address)  # the first request also checks that the tables exist
        with count_queries() as queries:
            assert browser.open(address).status == 200
        queries_by_page[name] = queries

    assert {
        name: queries for name, queries in queries_by_page.items() if not 0 < queries.statements <= MAX_STATEMENTS
    } == {}
    assert {name: queries for name, queries in queries_by_page.items() if queries.bodies > MAX_BODIES} == {}
    # A search that reaches its scan limit needs three more statements.
    search = queries_by_page["search that finds nothing"]
    assert search.statements <= MAX_STATEMENTS - (3 if search.bodies < 2_000 else 0)


@pytest.mark.parametrize("amounts", [Amounts(900, 300, 600)], ids=str)
@pytest.mark.parametrize("address", ["", "metrics"], ids=["overview", "metrics"])
def test_pages_stay_within_the_query_budget_with_new_failures_and_a_pause(harness: Harness, address: str) -> None:
    pause_queue(
        bound := BoundConnection(
            harness.app.extensions["flask_jobs"],
            harness.app.extensions["flask_jobs"].connections.settings("many"),
            harness.driver,
        ),
        "first",
        by="ada",
    )
    QueueSizeRecorder(harness.driver)()
    browser = harness.browser()
    for first in (address, "failures"):  # the first requests also check that the tables exist
        browser.open(first)
    harness.fail(10)
    read_findings(bound, [], is_leader=True)

    with count_queries() as queries:
        page = browser.open(address)

    assert "has failed 10 times" in page.text or 'findings{kind="rising-failure"} 1.0' in page.html
    assert 0 < queries.statements <= MAX_STATEMENTS


@pytest.mark.parametrize("amounts", [Amounts(0, 0, 2_100), pytest.param(Amounts(0, 0, 200_000), marks=VOLUME)], ids=str)
def test_retry_all_retries_each_job_once_when_continued_in_a_second_browser(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, total = harness.browser(), harness.amounts.failed
    if total < 10_000:
        monkeypatch.setattr("flask_jobs.operations.jobs.bulk.one_second_budget", lambda: once)
    page = first.press(first.open("failures?by=job"), f"Retry all {total:,}")
    remaining = harness.driver.count_failed()

    second = harness.browser()
    page = second.press(second.open("failures?by=job"), f"Retry all {remaining:,}")
    while "Continue" in page.buttons:
        page = second.press(page, "Continue")

    assert 0 < remaining < total
    assert f"{remaining:,} jobs retried." in page.text
    assert harness.driver.count_failed() == 0
    retried = [origin for origin in _origins(harness.driver) if origin is not None]
    assert len(retried) == len(set(retried)) == total


@pytest.mark.parametrize("amounts", [Amounts(130, 130, 0, queues=2)], ids=str)
def test_run_all_now_finds_every_retry_among_other_delayed_jobs(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_jobs.operations.jobs.bulk.one_second_budget", lambda: once)
    queues, browser = harness.amounts.names, harness.browser()
    error = Entry(Event.ERROR, clock.now() - 60, 1, "ConnectionError: refused")
    while popped := harness.driver.pop(queues, new_id(), Room(1_000, 1e9, {harness.job.name: 1e-6})).reservations:
        harness.driver.settle([Release(job, After(600), job.counters, error) for job in popped])

    page = browser.press(browser.open("retries"), "Run all now")
    while "Continue" in page.buttons:
        page = browser.press(page, "Continue")

    assert "130 jobs queued to run now." in page.text
    assert [(size.ready, size.delayed) for size in map(harness.driver.size, queues)] == [(65, 65), (65, 65)]


def _origins(driver: Any) -> Iterator[str | None]:
    """Yield the `retried_from` id of each stored job."""
    after = ""
    while page := driver.jobs_in_order(after=after, limit=1_000):
        after = page[-1][0]
        yield from (job.envelope.retried_from for _, job in page)
