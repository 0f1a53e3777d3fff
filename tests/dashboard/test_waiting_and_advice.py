"""The Waiting tab, the buttons of findings, and the values on the Workers and Schedules pages."""

from __future__ import annotations

import json
from dataclasses import asdict

import pytest

from flask_jobs import Access, current_job
from flask_jobs.dashboard.advice import present_advice
from flask_jobs.driver.notes import Note as StoredNote
from flask_jobs.operations.findings import Finding
from flask_jobs.operations.notes.heartbeats import SupervisorReport
from tests.support.apps import InProcessShop, Note

from .conftest import Browser

JOB = "0199e7a1-4d2c-7b1e-9a53-0c6f1f1c2b7d"


@pytest.fixture
def blocker(ops: InProcessShop) -> str:
    """A failed job with 52 jobs in line behind it. Two other jobs sleep."""

    @ops.jobs.task("sync", max_attempts=1, partition_stops=True, partition_key=lambda: "account:7")
    def sync() -> None:
        raise ValueError("unknown account")

    @ops.jobs.task("remind")
    def remind() -> None:
        current_job.sleep("<cool-off>", 3600)

    first, *_ = [ops.jobs.dispatch(job) for job in (*(sync() for _ in range(53)), remind(), remind())]
    ops.work()
    return first.id


def test_waiting_jobs_have_their_own_tab_and_say_what_they_wait_for(browser: Browser, blocker: str) -> None:
    page = browser.open("jobs?state=waiting")
    rest = browser.open(next(link for link in page.links if "after=" in link))

    assert "Delayed 3 Waiting 2 In line 52" in page.text
    assert "Waiting for '<cool-off>' until" in page.text
    assert "In line for its turn in partition account:7" in page.text
    assert len({*page.checkboxes, *rest.checkboxes}) == len(page.checkboxes + rest.checkboxes) == 54
    assert "remind" in browser.open("jobs?state=delayed").text
    assert "remind" in browser.open("jobs?state=delayed&json").html


def test_a_count_from_an_incomplete_scan_is_a_bound(ops: InProcessShop, browser: Browser) -> None:
    ops.jobs.dispatch_many([Note("later") for _ in range(1_000)], delay=500)

    assert "Delayed 1,001 Waiting at least 0" in browser.open("jobs").text


def test_a_finding_offers_buttons_instead_of_commands(browser: Browser, blocker: str) -> None:
    page = browser.open()

    assert "Retry it, or delete it." in page.text
    assert blocker not in page.text
    assert "Delete this failed job?" in browser.press(page, "Delete job").text
    assert "1 job retried." in browser.press(page, "Retry job").text


def test_a_viewer_gets_no_button_and_no_partition_key(ops: InProcessShop, blocker: str) -> None:
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: Access("bo", "view")), url_prefix="/ops")
    browser = Browser(ops.app, "/ops/")

    overview, waiting = browser.open(), browser.open("jobs?state=waiting")

    assert "Retry it, or delete it." in overview.text
    assert list(overview.buttons) == ["Search"]
    assert "In line for its turn" in waiting.text
    assert "account:7" not in waiting.html


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (f"stop {JOB} --connection redis", [("stop", {"id": JOB}, "redis")]),
        ("resume mail --connection 'a b'", [("resume", {"queue": "mail"}, "a b")]),
        ("schedules run backup", [("run_schedule", {"name": "backup"}, None)]),
        ("retries --run-now --queue mail", [("run_retries", {"q": "queue:mail"}, None)]),
        ("retries --run-now --name mail", []),
        (f"retry {JOB} --field a=1", []),
        ("schedules run it's", []),
        ("restart", []),
    ],
)
def test_only_a_command_with_an_exact_equivalent_becomes_a_button(command: str, expected: list[object]) -> None:
    advice = present_advice(Finding("any", "", f"Fix it with `flask jobs {command}`."), may_act=True, connection=None)

    assert [(button.endpoint, button.values, connection) for button, connection in advice.buttons] == expected
    assert (command in "".join(map(str, advice.parts))) == (not expected)


def test_workers_show_their_threads_and_autoscaling_range(ops: InProcessShop, browser: Browser) -> None:
    new = SupervisorReport("web-1", 7, ("default",), 60, most_workers=8, min_workers=0, threads=4)
    old = SupervisorReport("web-2", 7, ("default",), 60, most_workers=8)
    ops.driver().write_notes([StoredNote("roster", one.key, json.dumps(asdict(one)), 60) for one in (new, old)])

    text = browser.open("workers").text

    assert "Autoscaling: 0 to 8 processes · Threads: 4 per process" in text
    assert "Autoscaling: up to 8 processes · Threads: not reported" in text


def test_a_successful_scheduled_run_is_shown_as_succeeded(ops: InProcessShop, browser: Browser) -> None:
    browser.press(browser.open("schedules"), "Run now")
    ops.work()

    assert "Succeeded" in browser.open("schedules").text
