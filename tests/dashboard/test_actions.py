"""The actions behind each dashboard button."""

from __future__ import annotations

import datetime as dt
import json
import re
from dataclasses import asdict
from decimal import Decimal
from urllib.parse import urljoin

import pytest

from flask_jobs import job_retried
from flask_jobs._internal.ids import new_id
from flask_jobs.cli.dashboard import private_app
from flask_jobs.driver import notes
from flask_jobs.driver.envelope import At, Room
from flask_jobs.driver.locks import Holder
from flask_jobs.driver.stored import State
from flask_jobs.operations.jobs.bulk import once
from flask_jobs.operations.notes.control_commands import ControlCommand, read_commands
from flask_jobs.operations.notes.heartbeats import SupervisorReport, WorkerReport
from flask_jobs.operations.notes.kinds import HEARTBEATS, store_time
from tests.support.apps import Burst, InProcessShop, Note

from .conftest import Browser


def test_retrying_one_failed_job_redirects_to_its_page(
    ops: InProcessShop, browser: Browser, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    failures = browser.open("failures?by=job")

    job = browser.press(failures, "Retry selected", selected=failures.checkboxes[:1])

    assert "1 job retried." in job.text
    assert "It failed and was retried" in job.text
    assert "1 job retried." not in browser.open(job.address).text
    assert [record.getMessage() for record in caplog.records if record.name == "flask_jobs.dashboard"] == [
        f"ada@shop, on database: retried {failures.checkboxes[0][1]}"
    ]
    assert len(ops.driver().failed()) == 1


def test_retry_submitted_twice_happens_once(ops: InProcessShop, browser: Browser) -> None:
    failures = browser.open("failures?by=job")
    before = len(ops.driver().jobs("default"))

    first = browser.press(failures, "Retry selected", selected=failures.checkboxes)
    second = browser.press(failures, "Retry selected", selected=failures.checkboxes)

    assert "2 jobs retried." in first.text
    assert "2 jobs not found" in second.text
    assert len(ops.driver().jobs("default")) == before + 2


def test_history_lists_a_retry_before_its_outcome(ops: InProcessShop, browser: Browser, travel) -> None:
    def work(sender: object, **details: object) -> None:
        travel(1)
        ops.work()
        travel(1)

    with job_retried.connected_to(work):
        history = browser.press(browser.open("failures"), "Retry one").text

    assert history.index("retry by ada@shop") < history.rindex("attempt 1 raised an error")


def test_failed_jobs_are_deleted_after_confirmation(ops: InProcessShop, browser: Browser) -> None:
    failures = browser.open("failures?by=job")

    confirmation = browser.press(failures, "Delete selected", selected=failures.checkboxes)
    kept = len(ops.driver().failed())
    after = browser.press(confirmation, "Delete 2 jobs")

    assert "Delete 2 failed jobs?" in confirmation.text
    assert kept == 2
    assert "2 jobs deleted." in after.text
    assert ops.driver().failed() == []


def test_cancelling_selected_jobs_skips_running_jobs(ops: InProcessShop, browser: Browser) -> None:
    jobs = browser.open("jobs")
    (reserved,) = ops.driver().pop(["default"], "a worker", Room()).reservations

    confirmation = browser.press(jobs, "Cancel selected", selected=jobs.checkboxes[:2])
    after = browser.press(confirmation, "Cancel 2 jobs")

    assert "1 job cancelled. 1 job not cancelled: already running." in after.text
    assert ops.driver().find(reserved.envelope.id) is not None


def test_empty_selection_is_reported(browser: Browser) -> None:
    assert "No jobs selected." in browser.press(browser.open("failures?by=job"), "Retry selected").text


def test_a_queue_is_paused_for_a_while_and_resumed(ops: InProcessShop, browser: Browser) -> None:
    paused = browser.press(browser.open("queues"), "for an hour")
    until = ops.driver().paused()["default"]
    resumed = browser.press(paused, "Resume")

    assert "Queue default is paused for 60 min." in paused.text
    assert until is not None
    assert "Queue default resumed." in resumed.text
    assert ops.driver().paused() == {}


def test_schedule_can_be_triggered_paused_and_resumed(ops: InProcessShop, browser: Browser) -> None:
    before = len(ops.driver().jobs("default"))

    ran = browser.press(browser.open("schedules"), "Run now")
    paused = browser.press(ran, "Pause")
    resumed = browser.press(paused, "Resume")

    assert "Job dispatched for schedule reports/weekly." in ran.text
    assert len(ops.driver().jobs("default")) == before + 1
    assert "Schedule reports/weekly paused." in paused.text
    assert "Schedule reports/weekly resumed." in resumed.text


@pytest.mark.parametrize("form", [{"queue": "a b"}, {}, {"queue": "mail", "seconds": "soon"}])
def test_invalid_pause_form_returns_400(ops: InProcessShop, browser: Browser, form: dict[str, str]) -> None:
    headers = {"Authorization": "Bearer x", "Accept": "application/json"}

    page = browser.open("queues/pause", method="POST", data=form, headers=headers)

    assert page.status == 400
    assert json.loads(page.html)["error"]
    assert ops.driver().paused() == {}


def test_standalone_dashboard_requires_the_key_from_its_url(ops: InProcessShop) -> None:
    app = private_app(ops.state, "the key")

    without, wrong = Browser(app, "/").open(), Browser(app, "/?key=a%20key").open()
    browser = Browser(app, "/")
    opened = browser.open("?key=the%20key")
    failures = browser.open("failures?by=job")
    retried = browser.press(failures, "Retry selected", selected=failures.checkboxes)

    assert (without.status, wrong.status, opened.status) == (403, 403, 200)
    assert "Open the full URL" in without.html
    assert opened.text.startswith("Healthy · shop")
    assert "key" not in opened.address
    assert "2 jobs retried." in retried.text
    assert Browser(app, "/").open(headers={"Host": "shop.example"}).status == 403


def test_retry_all_runs_in_chunks(ops: InProcessShop, browser: Browser, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_jobs.operations.jobs.bulk.one_second_budget", lambda: once)
    failures = browser.open("failures?by=job")
    ops.jobs.dispatch(Burst("three"))  # fails after the page was rendered
    ops.work()

    first = browser.press(failures, "Retry all 2")
    after = first
    while "Continue" in after.buttons:
        after = browser.press(after, "Continue")

    assert "2 jobs retried Keep this page open" in first.text
    assert "2 jobs retried." in after.text
    assert len(ops.driver().failed()) == 1


def test_all_waiting_jobs_of_a_queue_are_cancelled_after_confirmation(ops: InProcessShop, browser: Browser) -> None:
    ops.jobs.dispatch_many([Note(str(n)) for n in range(60)], queue="mail")

    confirmation = browser.press(browser.open("jobs?q=queue:mail"), "Cancel all 60")
    after = browser.press(confirmation, "Cancel 60 jobs")

    assert "Cancel 60 queued jobs matching “queue:mail”?" in confirmation.text
    assert "60 jobs cancelled." in after.text
    assert ops.driver().jobs("mail") == []


def test_running_job_can_be_stopped(ops: InProcessShop, browser: Browser) -> None:
    (reserved,) = ops.driver().pop(["default"], "a worker", Room()).reservations
    job = browser.open(f"jobs/{reserved.envelope.id}")

    after = browser.press(browser.press(job, "Stop"), "Stop the job")

    assert "1 job asked to stop." in after.text
    assert "It is stopping, as requested by ada@shop" in after.text
    assert "Stop" not in after.buttons


def test_delayed_job_can_be_run_immediately(ops: InProcessShop, browser: Browser) -> None:
    (delayed,) = ops.driver().jobs("default", state=State.DELAYED)

    after = browser.press(browser.open(f"jobs/{delayed.envelope.id}"), "Run now")

    assert "1 job queued to run now." in after.text
    assert ops.driver().jobs("default", state=State.DELAYED) == []


def test_workers_are_shut_down_after_a_confirmation(ops: InProcessShop, browser: Browser) -> None:
    report = SupervisorReport("web-1", 4711, ("default",), 60, workers=(WorkerReport(1, 4712),))
    ops.driver().write_notes([notes.Note("roster", "web-1:4711", json.dumps(asdict(report)), 60)])

    confirmation = browser.press(browser.open("workers"), "Shut down")
    assert not read_commands(ops.driver()).workers
    after = browser.press(confirmation, "Shut down")

    assert "The workers of supervisor 4711 on web-1 will shut down after the current job." in after.text
    (request,) = read_commands(ops.driver()).workers
    assert (request.command, request.by) == (ControlCommand.LEAVE, "ada@shop")


def test_a_pool_is_paused_alone_but_shut_down_with_its_supervisor(ops: InProcessShop, browser: Browser) -> None:
    report = SupervisorReport("web-1", 4711, ("mail",), 60, name="mail", is_pool=True, position=1, is_restarting=True)
    ops.driver().write_notes([HEARTBEATS.note(report.key, json.dumps(asdict(report)))])

    page = browser.press(browser.open("workers"), "Pause")
    browser.press(browser.press(page, "Shut down all pools"), "Shut down")

    assert "Restarting once long jobs finish. Until then, jobs may run the old code. Pool mail" in page.text
    commands = {(one.command, one.supervisor, one.pool) for one in read_commands(ops.driver()).workers}
    assert commands == {(ControlCommand.PAUSE, "web-1:4711", "mail"), (ControlCommand.LEAVE, "web-1:4711", None)}


def test_only_a_dead_host_can_be_dismissed(ops: InProcessShop, browser: Browser) -> None:
    for host, age in (("dead", 600), ("live", 0)):
        report = SupervisorReport(host, 4711, ("default",), 60)
        at = At(store_time(ops.driver()) - age)
        ops.driver().write_notes([HEARTBEATS.note(report.key, json.dumps(asdict(report)), at)])
    address, fields = browser.open("workers").buttons["Dismiss"]

    browser.open(address, method="POST", data={**dict(fields), "worker": "live"})
    after = browser.open(address, method="POST", data=dict(fields))

    assert "Dismissed dead:4711." in after.text
    assert [one["host"] for one in json.loads(browser.open("workers?json").html)["supervisors"]] == ["live"]


def test_audit_log_records_who_did_what(ops: InProcessShop, browser: Browser) -> None:
    failures = browser.open("failures?by=job")
    browser.press(failures, "Retry selected", selected=failures.checkboxes[:1])
    browser.press(browser.open("queues"), "for an hour")

    log = browser.open("log")

    assert "pause queue default for 60 min ada@shop" in log.text
    assert f"retry job {failures.checkboxes[0][1]} ada@shop" in log.text


def test_failed_job_can_be_retried_with_an_edited_argument(ops: InProcessShop, browser: Browser) -> None:
    failed = ops.driver().failed()[0]
    address, fields = browser.open(f"jobs/{failed.envelope.id}").forms["jobs/change"]

    after = browser.open(address, method="POST", data={**dict(fields), "field.word": "three"})

    assert "1 job retried." in after.text
    assert "Arguments word three" in after.text


@pytest.mark.parametrize(
    ("old", "written", "new"),
    [
        ("one", "two", "two"),
        ("41", "42", "42"),
        ("", '"quoted" @x', '"quoted" @x'),
        ("a\nb", "a\r\nc", "a\nc"),
        ("word", "", ""),
        (41, "42", 42),
        (1.5, "2", 2.0),
        (Decimal("1.50"), "2.10", Decimal("2.10")),
        (dt.date(2026, 3, 1), "2026-03-02", dt.date(2026, 3, 2)),
        ((1, 2), "[3]", (3,)),
        (None, "7", 7),
    ],
)
def test_a_changed_value_keeps_its_type(
    ops: InProcessShop, browser: Browser, old: object, written: str, new: object
) -> None:
    @ops.jobs.task("shop.any", max_attempts=1)
    def fail(value, also="\n1 < 2\n\x1b"):  # type: ignore[no-untyped-def]
        values.append((value, also))
        raise ValueError

    values: list[object] = []
    ops.jobs.dispatch(fail(old))
    ops.work()
    page = browser.open(f"jobs/{ops.driver().failed()[0].envelope.id}")
    address, fields = page.forms["jobs/change"]

    browser.open(address, method="POST", data={**dict(fields), "edited.value": written})
    ops.work()

    assert values == [(old, "\n1 < 2\n\x1b"), (new, "\n1 < 2\n\x1b")]
    assert [type(value) for value, _ in values] == [type(old), type(new)]


def test_changed_value_of_the_wrong_type_is_rejected(ops: InProcessShop, browser: Browser) -> None:
    failed = ops.driver().failed()[0]
    address, fields = browser.open(f"jobs/{failed.envelope.id}").forms["jobs/change"]

    response = browser.open(address, method="POST", data={**dict(fields), "edited.times": "many"})

    assert "The field 'times' of burst takes a whole number." in response.text
    assert len(ops.driver().failed()) == 2


def test_job_page_shows_the_equivalent_dispatch_command(ops: InProcessShop, browser: Browser) -> None:
    (delayed,) = ops.driver().jobs("default", state=State.DELAYED)

    page = browser.open(f"jobs/{delayed.envelope.id}")

    assert "flask jobs dispatch note --queue default --field word=later" in page.text


def test_lock_is_released_after_confirmation(ops: InProcessShop, browser: Browser) -> None:
    ops.driver().store.acquire("printer", Holder(new_id(), "a run"), seconds=60)

    confirmation = browser.press(browser.open("locks"), "Release")
    after = browser.press(confirmation, "Release lock")

    assert "Release lock printer?" in confirmation.text
    assert "Lock printer released." in after.text
    assert "No locks are held." in after.text


def test_batch_is_cancelled_after_confirmation(ops: InProcessShop, browser: Browser) -> None:
    batch = ops.driver().batches()[0]

    confirmation = browser.press(browser.open(f"batches/{batch.id}"), "Cancel")
    after = browser.press(confirmation, "Cancel the batch")

    assert "This batch has 2 jobs pending." in confirmation.text
    assert "Batch cancelled." in after.text
    assert ops.driver().batch(batch.id).cancelled_at is not None


def test_failed_batch_members_are_retried(ops: InProcessShop, browser: Browser) -> None:
    batch = ops.jobs.batch([Burst("member"), Note("other")], name="mixed", allow_failures=True)
    ops.work()

    after = browser.press(browser.open(f"batches/{batch.id}"), "Retry failed jobs")

    assert "1 job retried." in after.text
    assert len(ops.driver().failed()) == 2


def test_colour_scheme_can_be_changed_on_a_confirmation_page(ops: InProcessShop, browser: Browser) -> None:
    failures = browser.open("failures?by=job")
    confirmation = browser.press(failures, "Delete selected", selected=failures.checkboxes)

    dark = browser.open(urljoin(confirmation.address, re.findall(r'href="([^"]*colours=dark)"', confirmation.html)[0]))

    assert dark.status == 200
    assert 'data-colours="dark"' in dark.html


def test_running_selected_delayed_jobs_now_records_the_user(ops: InProcessShop, browser: Browser) -> None:
    page = browser.open("jobs?state=delayed")

    after = browser.press(page, "Run selected now", selected=page.checkboxes)

    assert "1 job queued to run now." in after.text
    assert "run-now by ada@shop" in after.text


def test_queue_page_cancels_all_waiting_jobs(ops: InProcessShop, browser: Browser) -> None:
    for delay in (0, 60):
        ops.jobs.dispatch(Note("elsewhere"), queue="mail", delay=delay)
    confirmation = browser.press(browser.open("queues/mail"), "Cancel all 2 queued")

    after = browser.press(confirmation, "Cancel 2 jobs")

    assert "2 jobs cancelled." in after.text
    assert ops.driver().queues() == ["default"]


def test_paused_queue_shows_who_paused_it_and_why(browser: Browser) -> None:
    address, fields = browser.open("queues/default").forms["queues/pause"]
    browser.open(address, method="POST", data={**dict(fields), "why": "provider is down"})

    page = browser.open("queues/default")

    assert "Paused by ada@shop" in page.text
    assert "provider is down" in page.text


def test_failed_job_url_redirects_to_its_retry_or_shows_who_deleted_it(ops: InProcessShop, browser: Browser) -> None:
    retried, deleted = (job.envelope.id for job in ops.driver().failed())
    after = browser.press(browser.open(f"jobs/{retried}"), "Retry")
    browser.press(browser.press(browser.open(f"jobs/{deleted}"), "Delete"), "Delete the job")

    assert browser.open(f"jobs/{retried}").address == after.address
    assert f"Retry of {retried}" in browser.open(f"jobs/{retried}").text
    assert json.loads(browser.open(f"jobs/{retried}?json").html)["retried_from"] == retried
    assert "The job failed and was deleted." in browser.open(f"jobs/{deleted}").text
    assert "ada@shop deleted it now" in browser.open(f"jobs/{deleted}").text


def test_failed_job_url_redirects_to_its_retry_after_retry_all(ops: InProcessShop, browser: Browser) -> None:
    failed = [job.envelope.id for job in ops.driver().failed()]
    browser.press(browser.open("failures?by=job"), "Retry all 2")
    retries = {job.envelope.retried_from: job.envelope.id for job in ops.driver().jobs("default", limit=50)}
    for old in failed:
        assert ops.driver().cancel(retries[old])  # the retry is no longer stored

    assert [browser.open(f"jobs/{old}").address.rpartition("/")[2] for old in failed] == [
        retries[old] for old in failed
    ]


def test_retry_all_can_be_spread_over_ten_minutes(ops: InProcessShop, browser: Browser) -> None:
    cause = next(link for link in browser.open("failures").links if "cause=" in link)

    after = browser.press(browser.open(cause), "Retry all 2, spread over 10 min")

    assert "2 jobs retried. Start times are spread over 10 min." in after.text
    assert ops.driver().size("default").delayed == 2  # the fixture's delayed job and the second retry
