"""Common incidents, as `status`, the dashboard and Prometheus report them."""

from __future__ import annotations

import html
import json
import re
from typing import Any
from urllib.parse import urljoin

import pytest

from benchmarks.dashboard import count_queries
from flask_jobs import Access, clock, current_job
from flask_jobs._internal.ids import new_id
from flask_jobs.app_state import BoundConnection
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import At
from flask_jobs.driver.notes import Note as StoredNote
from flask_jobs.execution.attempt_log import EndedAttempt
from flask_jobs.operations.health import partitions
from flask_jobs.operations.health.status import read_findings
from flask_jobs.operations.notes.kinds import DEPLOYS, HOUR_STATS
from flask_jobs.operations.notes.stats import HOUR, MINUTE, Stats, raw_note, roll_up
from flask_jobs.scheduling.state import StoredSchedule, Tick, TickResult
from tests.support.apps import InProcessShop, Note
from tests.support.stores import add, command

from .conftest import Browser


@pytest.fixture
def ops(jobs_shop: InProcessShop) -> InProcessShop:
    return jobs_shop


def run(shop: InProcessShop, *arguments: str) -> Any:
    return shop.app.test_cli_runner().invoke(jobs_cli, arguments)


def findings(shop: InProcessShop) -> list[dict[str, str]]:
    return json.loads(run(shop, "status", "--json").stdout)["findings"]


def leader_findings(shop: InProcessShop) -> list[str]:
    bound = BoundConnection(shop.state, shop.state.connections.settings("database"), shop.driver())
    return [finding.kind for finding in read_findings(bound, [], is_leader=True).findings]


def record(
    shop: InProcessShop, name: str, *, ago: float = 0, seconds: float = 0.26, queue: str = "default", **counts: int
) -> None:
    """Store statistics as a supervisor does."""
    stats, at = Stats(), clock.now() - ago
    for outcome, count in counts.items():
        stats.add([EndedAttempt("id", name, queue, outcome, 1, at - 2, at, seconds)] * count)
    hourly = HOUR_STATS.note(new_id(), stats.text(), At(at // HOUR * HOUR))
    shop.driver().write_notes([hourly if ago > HOUR else raw_note(new_id(), at // MINUTE * MINUTE, stats)])


def dispatch_retrying(shop: InProcessShop) -> str:
    @shop.jobs.task("crm.sync", max_attempts=9, backoff=3_000)
    def sync() -> None:
        raise ConnectionError("token=secret")

    job_id = shop.jobs.dispatch(sync()).id
    shop.work()
    return job_id


def stop_partition(shop: InProcessShop) -> str:
    @shop.jobs.task("book", max_attempts=1, partition_stops=True, partition_key=lambda: "account")
    def book() -> None:
        raise ValueError

    ids = [shop.jobs.dispatch(book()).id for _ in range(4)]
    shop.work()
    return ids[0]


@pytest.mark.parametrize("ago", [0, 30 * MINUTE])
def test_an_outage_is_reported_while_retries_are_pending(ops: InProcessShop, ago: float) -> None:
    job_id = dispatch_retrying(ops)
    record(ops, "crm.sync", ago=ago + 2 * MINUTE, done=5_000)
    record(ops, "crm.sync", ago=ago, retried=30, done=2)

    (finding,) = findings(ops)

    assert finding["title"] == "crm.sync keeps failing"
    assert (
        finding["problem"]
        == "crm.sync keeps failing: 30 of its last 32 attempts failed, most often with ConnectionError."
    )
    assert leader_findings(ops) == ["failing-attempts"]
    ops.driver().cancel(job_id)
    assert findings(ops) == []


@pytest.mark.parametrize(
    "minutes", [[(30, 300)], [(9, 0)], [(4, 0), (8, 200)], [(0, 10), (500, 0)], [(1, 0), (0, 4), (500, 0)]]
)
def test_occasional_retries_and_a_past_outage_are_not_reported(
    ops: InProcessShop, minutes: list[tuple[int, int]]
) -> None:
    dispatch_retrying(ops)
    for index, (retried, done) in enumerate(minutes):
        record(ops, "crm.sync", ago=2 * index * MINUTE, retried=retried, done=done)

    assert findings(ops) == []


def test_blocked_partition_is_reported_until_its_job_is_retried(ops: InProcessShop) -> None:
    first = stop_partition(ops)

    (finding,) = findings(ops)
    run(ops, "retry", first)

    assert (finding["kind"], finding["subject"]) == ("stopped-partition", first)
    assert finding["problem"].startswith("3 jobs are blocked by book")
    assert findings(ops) == []


def test_a_queue_page_reports_only_its_own_incidents(ops: InProcessShop, browser: Browser) -> None:
    stop_partition(ops)
    dispatch_retrying(ops)
    record(ops, "crm.sync", retried=30)
    ordered = ops.jobs.task("ordered", queue="mail", partition_key=lambda: "key")(lambda: None)
    for _ in range(2):
        ops.jobs.dispatch(ordered())

    affected, other = browser.open("queues/default").text, browser.open("queues/mail").text

    for title in ("Stopped partition", "crm.sync keeps failing"):
        assert title in affected
        assert title not in other


def test_only_the_leader_scans_large_partitions(ops: InProcessShop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partitions, "SCANNED", 2)
    first = stop_partition(ops)
    leader_findings(ops)
    run(ops, "retry", first)

    assert [finding["subject"] for finding in findings(ops)] == [first]
    assert leader_findings(ops) == findings(ops) == []


@pytest.mark.parametrize("command", ["flush", "prune"])
def test_cleanup_keeps_and_reports_a_failed_job_blocking_a_partition(ops: InProcessShop, command: str) -> None:
    stop_partition(ops)

    assert "Kept 1 failed job blocking 3 queued jobs." in run(ops, command, "--hours", "0", "--force").output


def test_a_read_only_sqlite_file_is_reported(ops: InProcessShop, open_shop: Any) -> None:
    ops.jobs.dispatch(Note("one"))
    reader = open_shop(JOBS_CONNECTIONS={"database": {"url": f"sqlite:///file:{ops.file}?mode=ro&uri=true"}})

    with reader.context():
        assert "is read-only, so jobs cannot be dispatched" in run(reader, "check").stdout


@pytest.mark.parametrize(("gap", "kinds"), [(7_200, ["missed-runs"]), (30, [])])
def test_missed_runs_are_reported_after_the_schedule_has_resumed(
    ops: InProcessShop, gap: int, kinds: list[str]
) -> None:
    ops.jobs.schedule("@hourly", job=Note("x"), name="report")
    now, timing = int(clock.now()), ops.state.schedules("database")[0].timing(ops.state.config.timezone)
    ticks = (Tick(now - gap, TickResult.MISSED), Tick(now, TickResult.PUSHED, new_id()))
    stored = StoredSchedule(str(timing), timing.after(now), 0.0, ticks=ticks)
    ops.driver().write_notes([StoredNote("schedule", "report", stored.dump(), HOUR)])

    assert [finding["kind"] for finding in findings(ops)] == kinds
    run(ops, "schedules", "run", "report")
    assert findings(ops) == []


def test_schedules_page_loads_runs_in_a_bounded_number_of_queries(ops: InProcessShop, browser: Browser) -> None:
    for number in range(20):
        ops.jobs.schedule("@yearly", job=Note("x"), name=f"report-{number}")
        run(ops, "schedules", "run", f"report-{number}")
    browser.open("schedules")

    with count_queries() as queries:
        page = browser.open("schedules")

    assert page.text.count("Queued") == 20
    assert queries.statements <= 15


def test_idle_queue_stays_listed_and_its_metrics_start_at_zero(ops: InProcessShop, browser: Browser) -> None:
    record(ops, "invoice", queue="billing", done=1)

    assert all(
        "billing" in text for text in (browser.open().text, browser.open("queues").text, run(ops, "status").stdout)
    )
    assert {
        'flask_jobs_queue_jobs{queue="billing",state="ready"} 0.0',
        'flask_jobs_ended_total{name="invoice",outcome="failed",queue="billing"} 0.0',
        'flask_jobs_ended_total{name="note",outcome="failed",queue="default"} 0.0',
        "flask_jobs_failed_jobs 0.0",
    } <= set(browser.open("metrics").html.splitlines())


@pytest.mark.parametrize(("period", "done"), [("1h", 30), ("1d", 70), ("2w", 150), ("unknown", 30)])
def test_job_metrics_aggregate_over_the_selected_period(
    ops: InProcessShop, browser: Browser, period: str, done: int
) -> None:
    record(ops, "mail", ago=5 * HOUR, done=40)
    record(ops, "mail", ago=200 * HOUR, done=80)
    record(ops, "mail", done=10)
    roll_up(ops.driver())
    record(ops, "mail", done=20, retried=8, failed=2)
    record(ops, "video", seconds=40, done=1)

    document = json.loads(browser.open(f"job-metrics?json&period={period}&name=mail&sort=run_p95").html)

    video, mail = document["jobs"]
    assert (video["run_p95"], mail["run_p95"]) == pytest.approx((40, 0.26), rel=0.01)
    assert (mail["done"], mail["failure_rate"]) == (done, 10 / (done + 10))
    assert sum(point["done"] for point in document["series"]) == done


def test_metrics_page_has_sorting_axis_labels_and_deploy_markers(ops: InProcessShop, browser: Browser) -> None:
    record(ops, "mail", done=70)
    record(ops, "video", released=1)
    ops.driver().write_notes([DEPLOYS.note("one", '"<v2>"', At(clock.now() - 600))])

    page = browser.open("job-metrics?sort=failure_rate&order=asc")

    assert page.text.index("video") < page.text.rindex("mail")
    assert "Throughput (jobs/min) 80 40 0" in page.text
    assert page.text.count("Deploy of <v2>") == 4


def test_the_overview_is_not_healthy_while_another_connection_has_a_finding(open_shop, tmp_path, travel) -> None:
    reports = {"driver": "database", "url": f"sqlite:///{tmp_path}/reports.db", "clock": "local"}
    shop = open_shop(JOBS_CONNECTIONS={"database": {"clock": "local"}, "reports": reports})
    build = shop.jobs.task("build", connection="reports")(lambda: None)
    shop.app.register_blueprint(shop.jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    with shop.context():
        shop.jobs.dispatch(build())
        shop.jobs.dispatch(Note("later"), delay=9_000)
    travel(600)
    page = Browser(shop.app, "/ops/").open("")

    assert "reports has 1 alert" in page.text
    assert "healthy" not in page.text.lower()


def test_the_counts_on_the_overview_lead_to_their_jobs(shop, jobs, travel) -> None:
    shop.app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    ids = {
        "Succeeded": jobs.dispatch(Note("fine")).id,
        "Expired": jobs.dispatch(Note("late"), expires=1).id,
        "Skipped": jobs.dispatch(jobs.task("skip")(lambda: current_job.delete())()).id,
        "delayed": jobs.dispatch(Note("later"), delay=600).id,
    }
    travel(5)
    command(shop, "work", "--in-process", "--stop-when-empty")
    ids["ready"] = jobs.dispatch(Note("ready")).id
    add(shop, "new")
    shop.session.flush()
    ids["Discarded"] = jobs.dispatch(Note("lost")).id
    shop.session.close()
    travel(20)
    client = shop.app.test_client()
    overview = client.get("/ops/").text

    for label, job_id in ids.items():
        address = re.search(f'{label}(?:</dt><dd>|">)<a href="(.+?)"', overview)[1]
        page = client.get(urljoin("/ops/", html.unescape(address))).text
        assert [each for each in ids.values() if each in page] == [job_id], label
