"""What the pages show, and that links work wherever the dashboard is mounted."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from typing import Any
from urllib.parse import quote, urlsplit

import pytest
from werkzeug.exceptions import NotFound
from werkzeug.middleware.dispatcher import DispatcherMiddleware
from werkzeug.test import TestResponse

from flask_jobs import Access, Job, clock
from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import notes
from flask_jobs.errors import ConnectionLost
from flask_jobs.execution.attempt_log import DONE, FAILED, RETRIED, EndedAttempt
from flask_jobs.operations.jobs.browsing import read_causes
from flask_jobs.operations.notes.deploys import DeployLog
from flask_jobs.operations.notes.heartbeats import RunningJob, SupervisorReport, WorkerReport
from flask_jobs.operations.notes.queue_sizes import QueueSizeRecorder
from flask_jobs.operations.notes.stats import MINUTE, Stats, raw_note
from tests.support.apps import Burst, InProcessShop, Note

from .conftest import Browser


def all_pages(browser: Browser) -> dict[str, Any]:
    """Crawl every page that is reachable from the start page."""
    found, pending = {}, [browser.start]
    while pending:
        address = pending.pop()
        if address not in found:
            found[address] = browser.open(address)
            pending += found[address].links
    return found


def under_script_name(app: Any) -> Any:
    return DispatcherMiddleware(NotFound(), {"/app": app})


def behind_a_proxy(app: Any) -> Any:
    """Strip a path prefix without telling the app."""
    return lambda environ, start: app({**environ, "PATH_INFO": environ["PATH_INFO"].removeprefix("/tools")}, start)


@pytest.mark.parametrize(
    ("prefix", "wrap", "start"),
    [
        (None, lambda app: app, "/"),
        ("/ops", lambda app: app, "/ops/"),
        ("/ops", under_script_name, "/app/ops/"),
        ("/ops", behind_a_proxy, "/tools/ops/"),
        ("/second", lambda app: app, "/second/"),
    ],
    ids=["root", "prefix", "script name", "proxy", "twice"],
)
def test_all_links_work_wherever_the_dashboard_is_mounted(
    ops: InProcessShop, prefix: str | None, wrap: Callable[[Any], Any], start: str
) -> None:
    def authorize() -> Access:
        return Access("ada", "act")

    ops.app.register_blueprint(ops.jobs.dashboard(authorize=authorize), url_prefix=prefix)
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=authorize), url_prefix="/other", name="other")
    browser = Browser(wrap(ops.app), start)

    pages = all_pages(browser)
    paused = browser.press(browser.open("queues"), "until resumed")

    assert {page.status for page in pages.values()} == {200}
    assert len(pages) > 15
    assert all(urlsplit(address).path.startswith(start) for address in pages)
    assert "Queue default is paused" in paused.text


def test_job_content_is_escaped(ops: InProcessShop, browser: Browser) -> None:
    markup, coloured = "<img src=x onerror=alert(1)>", "\x1b[31mred \u202etxet"

    @ops.jobs.register("shop.evil")
    class Evil(Job):
        max_attempts = 1

        def __init__(self, word: str) -> None:
            self.word = word

        def display_name(self) -> str:
            return markup

        def tags(self) -> list[str]:
            return [markup]

        def handle(self) -> None:
            raise ValueError(f"{markup} {coloured}")

    ops.jobs.dispatch(Evil(f"{markup} {coloured}"))
    ops.work()
    ops.jobs.dispatch(Evil("waits"))
    ops.jobs.batch([Note("x")], name=markup)

    pages = all_pages(browser)
    pages["search"] = browser.open(f"jobs?q={quote(markup)}")
    html = "".join(page.html for page in pages.values())

    assert "<img" not in html
    assert html.count("&lt;img src=x onerror=alert(1)&gt;") > 10
    assert "\x1b" not in html
    assert "\u202e" not in html
    assert "\\x1b[31mred \\u202etxet" in html


def test_json_pages_include_everything_in_the_cli_output(ops: InProcessShop, browser: Browser) -> None:
    driver = ops.driver()
    failed, waiting = driver.failed()[0].envelope.id, driver.jobs("default")[0].envelope.id
    batch = driver.batches()[0].id
    commands = {
        "": ["status"],
        "jobs": ["list"],
        "failures": ["failed"],
        "batches": ["batches"],
        "schedules": ["schedules"],
        f"jobs/{failed}": ["show", failed],
        f"jobs/{waiting}": ["show", waiting],
        f"batches/{batch}": ["show", batch],
    }

    for page, command in commands.items():
        printed = json.loads(ops.app.test_cli_runner().invoke(jobs_cli, [*command, "--json"]).stdout)
        shown = json.loads(browser.open(page, headers={"Accept": "application/json"}).html)
        for queue in [*printed.get("queues", ()), *shown.get("queues", ())]:
            queue["oldest_seconds"] = queue["latency_seconds"] = 0  # changes between the two reads

        printed.pop("findings" if page == "schedules" else "", None)

        assert {key: shown[key] for key in printed} == printed


def test_job_page_explains_a_failure(ops: InProcessShop, browser: Browser) -> None:
    failed = ops.driver().failed()[0].envelope.id

    page = browser.open(f"jobs/{failed}")

    assert "after 3 attempts with ValueError: burst" in page.text
    assert re.search(r"attempt 1 raised an error \(ValueError: burst[^)]*\) after [0-9.]+ m?s; delayed by", page.text)
    assert "Traceback (most recent call last)" in page.text
    assert "Arguments word" in page.text


def test_just_finished_job_is_not_reported_as_unknown(ops: InProcessShop, browser: Browser) -> None:
    job_id = ops.jobs.dispatch(Note("quick")).id
    ops.work()

    page = browser.open(f"jobs/{job_id}")

    assert page.status == 200
    assert "The job succeeded." in page.text
    assert browser.open(f"jobs/{job_id}?json").html.startswith("{")


def test_job_cancelled_by_the_app_is_shown_as_cancelled(ops: InProcessShop, browser: Browser) -> None:
    job_id = ops.jobs.dispatch(Note("unwanted")).id
    ops.jobs.cancel(job_id)

    assert "The job was cancelled" in browser.open(f"jobs/{job_id}").text


def test_overview_shows_findings_with_advice(
    ops: InProcessShop, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "All queues are healthy 2 failed jobs can be retried" in browser.open().text
    monkeypatch.setattr("flask_jobs.operations.queues.UNSERVED_AFTER", 0.0)

    page = browser.open()

    assert "1 problem needs attention Critical: No worker serves queue default Its oldest job" in page.text
    assert "flask jobs work --queue default" in page.text


def test_overview_lists_recent_failures_even_without_findings(ops: InProcessShop, browser: Browser) -> None:
    record_attempts(ops, FAILED, 2, "billing.charge-order")

    page = browser.open()

    assert "2 jobs failed in the last hour" in page.text
    assert "billing.charge-order 2 times." in page.text
    assert "healthy" not in page.text
    for job in ops.driver().failed():
        ops.driver().forget(job.envelope.id)
    assert "All queues are healthy" in browser.open().text


def test_failures_page_says_when_all_recent_failures_were_retried_or_deleted(
    ops: InProcessShop, browser: Browser
) -> None:
    record_attempts(ops, FAILED, 2)
    for job in ops.driver().failed():
        ops.driver().forget(job.envelope.id)

    page = browser.open("failures")

    assert "Failures All failed jobs have been retried or deleted." in page.text


def test_overview_counts_retried_attempts(ops: InProcessShop, browser: Browser) -> None:
    for job in ops.driver().failed():
        ops.driver().forget(job.envelope.id)
    record_attempts(ops, RETRIED, 3)

    page = browser.open()

    assert "Retried 3 Failed 0" in page.text


def test_workers_page_shows_jobs_timeouts_and_memory(ops: InProcessShop, browser: Browser) -> None:
    job = RunningJob("0199e7a1-4d2c-7b1e-9a53-0c6f1f1c2b7d", "shop.note", "default", 1, 12.0, limit=30.0)
    busy = WorkerReport(1, 4712, jobs=(job,), memory=130_000_000, done=38_204)
    report_workers(ops, busy, WorkerReport(2, 4713))

    page = browser.open("workers")

    assert re.search(r"shop.note default 1 [12]\d s of 30 s 124 MB 38,204 4712", page.text)
    assert "Idle – – – – 4713" in page.text


def test_a_search_finds_jobs_by_name_and_queue(browser: Browser) -> None:
    def names(search: str) -> set[str]:
        return {job["name"] for job in json.loads(browser.open(f"jobs?q={quote(search)}&json").html)["jobs"]}

    searches = ("note", "NOT", "queue:default", "queue:default note", "queue:mail", "burst")

    assert [names(search) for search in searches] == [{"note"}] * 4 + [set()] * 2


def test_a_search_finds_jobs_by_a_tag(ops: InProcessShop, browser: Browser) -> None:
    class Tagged(Note):
        def tags(self) -> list[str]:
            return [f"customer:{self.word}"]

    ops.jobs.register("shop.tagged")(Tagged)
    ops.jobs.dispatch(Tagged("7"))
    ops.jobs.dispatch(Tagged("70"))

    found = json.loads(browser.open("jobs?q=tag:customer:7&json").html)["jobs"]

    assert [job["name"] for job in found] == ["shop.tagged"]


def test_searching_by_id_opens_the_matching_job_chain_or_batch(ops: InProcessShop, browser: Browser) -> None:
    driver = ops.driver()
    (link,) = [job for job in driver.jobs("default") if job.envelope.ties and job.envelope.ties.chain]
    batch = driver.batches()[0].id

    assert f"jobs/{link.envelope.id}" in browser.open(f"jobs?q={link.envelope.id}").address
    assert f"jobs/{link.envelope.id}" in browser.open(f"jobs?q={link.envelope.ties.chain}").address
    assert f"batches/{batch}" in browser.open(f"jobs?q={batch}").address
    missing = browser.open(f"jobs?q={new_id()}")
    assert (missing.status, "was not found" in missing.text) == (404, True)


def test_malformed_query_parameters_cause_no_errors(browser: Browser) -> None:
    addresses = [
        "jobs?q=%00%1b%ff",
        "jobs?q=" + "x" * 10_000,
        "jobs?q=queue:",
        "jobs?q=queue:%3Cb%3E",
        "jobs?state=asleep&after=nothing",
        "failures?before=99999999999999999999",
        "failures?before=-1&q=queue:%20",
        "batches?before=x",
    ]

    assert {address[:40]: browser.open(address).status for address in addresses} == dict.fromkeys(
        [address[:40] for address in addresses], 200
    )


def test_pagination_lists_each_job_once(ops: InProcessShop, browser: Browser) -> None:
    ops.jobs.dispatch_many([Note(str(n)) for n in range(110)], queue="mail")
    seen, address = [], "jobs?q=queue:mail"

    while address:
        page = browser.open(address)
        seen += page.checkboxes
        address = next((link for link in page.links if "after=" in link), "")

    assert len(seen) == len(set(seen)) == 110


def test_unknown_connection_returns_404_with_its_name(browser: Browser) -> None:
    page = browser.open("jobs?connection=elsewhere")

    assert page.status == 404
    assert "elsewhere" in page.text
    assert browser.open("?connection=sync").status == 404


def test_job_page_names_the_blocking_job_in_its_partition(ops: InProcessShop, browser: Browser) -> None:
    class Change(Note):
        def partition_key(self) -> str:
            return "customer:7"

    ops.jobs.register("change")(Change)
    first, second = (ops.jobs.dispatch(Change(word)) for word in ("one", "two"))

    listed = browser.open("jobs?state=waiting").html
    page = browser.open(f"jobs/{second.id}").text

    assert second.id in listed
    assert first.id not in listed
    assert f"it is second in line behind job {first.id} of customer:7" in page
    assert "Partition customer:7" in page


def test_unavailable_store_returns_503_with_a_retry_link(
    ops: InProcessShop, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*args: object, **options: object) -> None:
        raise ConnectionLost("The database does not answer.")

    monkeypatch.setattr(type(ops.driver()), "queues", fail)

    page = browser.open("queues")

    assert page.status == 503
    assert "The database does not answer. Try again" in page.text
    assert page.address in page.links


def test_unchanged_page_returns_304_without_reading_the_queues(
    ops: InProcessShop, browser: Browser, monkeypatch: pytest.MonkeyPatch, travel
) -> None:
    def get(etag: str) -> TestResponse:
        return ops.app.test_client().get("/ops/queues", headers={"If-None-Match": etag})

    for queue in ops.driver().queues():
        ops.driver().clear(queue)  # the page shows the age of the oldest job, which changes every second
    QueueSizeRecorder(ops.driver())()
    first = get("")
    with monkeypatch.context() as patch:
        patch.setattr(type(ops.driver()), "queues", lambda driver: pytest.fail("The queues were read."))
        second = get(first.headers["ETag"])
    travel(1)
    ops.driver().pause("default")
    QueueSizeRecorder(ops.driver())()
    third = get(first.headers["ETag"])
    fourth = get(third.headers["ETag"].replace("/", "/before "))

    assert [response.status_code for response in (first, second, third, fourth)] == [200, 304, 200, 304]


def record_attempts(ops: InProcessShop, outcome: str, count: int, name: str = "burst") -> None:
    """Record `count` attempts that have just finished with `outcome`."""
    now, stats = clock.now(), Stats()
    stats.add([EndedAttempt("id", name, "default", outcome, 1, now, now, 0.1)] * count)
    ops.driver().write_notes([raw_note("web-1:1", now // MINUTE * MINUTE, stats)])


def report_workers(ops: InProcessShop, *workers: WorkerReport, up: float = 3_600.0) -> None:
    """Write the heartbeat of a supervisor that has been running for `up` seconds."""
    report = SupervisorReport("web-1", 4711, ("default",), up, workers=workers)
    ops.driver().write_notes([notes.Note("roster", "web-1:4711", json.dumps(asdict(report)), 60)])


def test_pages_show_throughput_while_the_enqueue_rate_is_unknown(ops: InProcessShop, browser: Browser) -> None:
    report_workers(ops)
    record_attempts(ops, DONE, 600)

    rates = [
        re.search(r' data-label="jobs/min">(\d+)<', browser.open().html),
        re.search(r"<dt>Jobs/min</dt><dd>(\d+)<", browser.open("queues/default").html),
    ]

    assert all(rate is not None and 90 < int(rate[1]) < 130 for rate in rates)


def test_failures_show_their_trend_and_the_version_that_introduced_them(ops: InProcessShop, browser: Browser) -> None:
    driver = ops.driver()
    for job in driver.failed():
        driver.forget(job.envelope.id)
    DeployLog(driver).record([SupervisorReport("web-1", 7, ("default",), 0, version="<4f2c1e>")])
    ops.jobs.dispatch(Burst("three"))
    ops.work()
    (cause,), now, stats = read_causes(driver), clock.now(), Stats()
    stats.add([EndedAttempt("id", "burst", "default", FAILED, 3, now, now, 0.1, cause.key, "")] * 3)
    driver.write_notes([raw_note("web-1:1", now // MINUTE * MINUTE, stats)])

    failures, overview = browser.open("failures"), browser.open()

    assert "Failures 1 job " in failures.text
    assert "since version <4f2c1e>" in failures.text
    assert '<svg class="spark failed"' in failures.html
    assert "&lt;4f2c1e&gt;</text>" in overview.html


def test_the_job_page_and_explain_report_the_same_facts(
    ops: InProcessShop, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = partial(ops.app.test_cli_runner().invoke, jobs_cli)
    job_id = ops.jobs.dispatch(Note("reminder"), delay=500).id
    run(["run-now", job_id])
    run(["pause", "default", "--why", "smtp down"])
    now = clock.now()
    monkeypatch.setattr(clock, "now", lambda: now)

    command = json.loads(run(["explain", job_id, "--json"]).stdout)
    page = ops.app.test_client().get(f"/ops/jobs/{job_id}?json").json

    assert {key: page[key] for key in command} == command
    assert "(smtp down)" in page["explanation"]
    assert [action["action"] for action in page["actions"]] == ["run-now"]


def test_the_overview_charts_retries_with_an_axis_and_a_legend(ops: InProcessShop, browser: Browser) -> None:
    record_attempts(ops, RETRIED, 70)

    page = browser.open()

    assert '<rect class="retried"' in page.html
    assert re.search(r"80 40 0 \d\d:\d\d .* Attempts per minute Succeeded Retried Failed", page.text)
