"""What the pages say about a job while it runs, waits or retries, and after it has ended."""

from __future__ import annotations

import json
import re
from dataclasses import asdict

import pytest

from flask_jobs import Job, Skip, clock, current_job
from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import Room
from flask_jobs.driver.notes import Note as StoredNote
from flask_jobs.operations.notes.heartbeats import RunningJob, SupervisorReport, WorkerReport
from tests.support.apps import Burst, InProcessShop, Note

from .conftest import Browser


def flask(shop: InProcessShop, *arguments: str) -> str:
    return shop.app.test_cli_runner().invoke(jobs_cli, arguments, catch_exceptions=False).stdout


def report(shop: InProcessShop, worker: WorkerReport) -> None:
    heartbeat = SupervisorReport("web-1", 4711, ("default",), 3_600, workers=(worker,))
    shop.driver().write_notes([StoredNote("roster", "web-1:4711", json.dumps(asdict(heartbeat)), 60)])


@pytest.fixture
def waiting(ops: InProcessShop) -> str:
    """A job that has completed a step, reported progress and checked its condition three times."""

    @ops.jobs.task("fulfil")
    def fulfil() -> None:
        current_job.progress(3, 12, "<i>rows")
        current_job.step("invoice", int)
        current_job.wait_until("paid", bool, timeout=86_400, every=600)

    job_id = ops.jobs.dispatch(fulfil()).id
    for _ in range(3):
        ops.jobs.run_now(job_id)
        ops.work()
    return job_id


def test_the_checks_of_a_wait_are_one_line_of_history(ops: InProcessShop, browser: Browser, waiting: str) -> None:
    for text in (browser.open(f"jobs/{waiting}").text, flask(ops, "explain", waiting)):
        assert text.count("still waiting for 'paid'") == 1
        assert "released" not in text


@pytest.mark.usefixtures("running_clock")
def test_a_running_job_leads_with_its_time_progress_and_steps(
    ops: InProcessShop, browser: Browser, waiting: str
) -> None:
    ops.jobs.run_now(waiting)
    ops.driver().pop(["default"], new_id(), Room())
    report(ops, WorkerReport(1, 4712, jobs=(RunningJob(waiting, "fulfil", "default", 1, 0.0),)))

    page = browser.open(f"jobs/{waiting}")

    assert re.search(r"Running for \d+ s attempt 1 · resumed, .+ in total 3 of 12 \(25%\) <i>rows", page.text)
    assert re.search(r"Steps invoice .+ · after .+ Running History", page.text)
    assert '<progress value="3' in page.html
    assert "Attempt 1 is running; it started" in flask(ops, "explain", waiting)


def test_a_skipped_job_is_not_called_a_success(ops: InProcessShop, browser: Browser) -> None:
    skipped = ops.jobs.task("skipped", middleware=[Skip.when(True)])(lambda: None)
    job_id = ops.jobs.dispatch(skipped()).id
    ops.work()

    assert "skipped Skipped" in browser.open(f"jobs/{job_id}").text


@pytest.mark.parametrize("allow_failures", [False, True])
def test_a_batch_with_a_failed_member_has_failed(ops: InProcessShop, browser: Browser, allow_failures: bool) -> None:
    batch = ops.jobs.batch([Burst("one")], allow_failures=allow_failures)
    ops.work()

    assert "Batch Failed" in browser.open(f"batches/{batch.id}").text


def test_a_batch_whose_failures_were_deleted_is_not_called_a_success(ops: InProcessShop, browser: Browser) -> None:
    batch = ops.jobs.batch([Burst("one"), Note("two")], allow_failures=True)
    ops.work()
    flask(ops, "flush", "--force")

    assert "Batch Ended" in browser.open(f"batches/{batch.id}").text


@pytest.mark.parametrize("role", ["then", "finally_"])
def test_a_batch_has_not_succeeded_until_its_callbacks_have(ops: InProcessShop, browser: Browser, role: str) -> None:
    batch = ops.jobs.batch([], **{role: Note("callback")})

    page = browser.open(f"batches/{batch.id}").text
    assert "Batch Finishing A callback has not finished." in page
    assert "View pending jobs" in page
    assert "callback unfinished" in flask(ops, "batches")
    ops.work()
    assert "Batch Succeeded" in browser.open(f"batches/{batch.id}").text


@pytest.mark.parametrize("retries", [0, 2])
@pytest.mark.parametrize("role", ["then", "finally_"])
def test_a_failed_callback_fails_its_batch(ops: InProcessShop, browser: Browser, role: str, retries: int) -> None:
    other, batch = ops.jobs.batch([Note("one")]), ops.jobs.batch([Note("two")], **{role: Burst("callback")})
    ops.work()
    for _ in range(retries):
        flask(ops, "batches", "retry", batch.id)
        ops.work()
    callback = ops.driver().failed(limit=1)[0].envelope.id

    page = browser.open(f"batches/{batch.id}").text
    assert re.search(r"Batch Failed The callback \S+ failed permanently.* View failed jobs Retry failed jobs", page)
    assert "Failed callback failed" in browser.open("batches").text
    assert f"Its callback {callback} failed permanently." in flask(ops, "explain", batch.id)
    assert callback in flask(ops, "show", batch.id)
    listed = json.loads(flask(ops, "batches", "--json"))["batches"]
    failed = {one["id"]: one["failed_callbacks"] for one in listed}
    assert (failed[other.id], failed[batch.id]) == ([], [callback])


def test_a_batch_finds_its_failed_callback_behind_newer_failures(
    ops: InProcessShop, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_jobs.operations.jobs.batches._SEARCHED_FAILED_JOBS", 1)
    batch = ops.jobs.batch([Note("one")], then=Burst("callback"))
    ops.work()
    ops.jobs.dispatch(Burst("newer"))
    ops.work()

    assert "Batch Failed" in browser.open(f"batches/{batch.id}").text
    assert "Finishing" in browser.open("batches").text


@pytest.mark.parametrize("command", ["show", "explain"])
def test_the_old_id_of_a_retry_that_has_ended_mentions_the_retry(ops: InProcessShop, command: str) -> None:
    outcomes = iter([0, 1])
    divide = ops.jobs.task("divide", max_attempts=1, keep_result=60)(lambda: 1 / next(outcomes))
    old_id = ops.jobs.dispatch(divide()).id
    ops.work()
    flask(ops, "retry", old_id)
    ops.work()

    assert flask(ops, command, old_id).startswith(f"{old_id} failed and was retried as ")


def test_a_link_that_is_waiting_for_its_turn_leads_to_its_chain(ops: InProcessShop, browser: Browser) -> None:
    chain = ops.jobs.chain([Note("first"), Note("second")])

    assert chain.chain in browser.open(f"jobs/{chain.job_ids[1]}").text
    assert chain.id in browser.open(f"jobs/{chain.chain}").text
    assert chain.chain in flask(ops, "show", chain.job_ids[1])


def test_a_retried_job_says_that_it_succeeded(ops: InProcessShop, browser: Browser) -> None:
    job_id = ops.jobs.dispatch(Burst("once", times=1), max_attempts=1).id
    ops.work()

    browser.press(browser.open(f"jobs/{job_id}"), "Retry")
    ops.work()

    assert "Succeeded The job succeeded." in browser.open(f"jobs/{job_id}").text


@pytest.mark.parametrize(
    ("button", "path"),
    [
        ("Delete all 24", "failures?by=job"),
        ("Delete all matching", "failures?q=burst"),
        ("Delete selected", "failures?q="),
    ],
)
def test_each_job_of_a_bulk_deletion_says_who_deleted_it(
    ops: InProcessShop, browser: Browser, button: str, path: str
) -> None:
    ops.jobs.dispatch_many([Burst("bulk")] * 22, max_attempts=1)
    ops.work()
    page = browser.open(path)

    question = browser.press(page, button, selected=page.checkboxes)
    browser.press(question, next(name for name in question.buttons if name.startswith("Delete")))

    for _, job_id in (page.checkboxes[0], page.checkboxes[-1]):
        assert "Deleted The job failed and was deleted." in browser.open(f"jobs/{job_id}").text
        assert "ada@shop deleted it" in browser.open(f"jobs/{job_id}").text


def test_a_job_of_a_bulk_cancellation_says_who_cancelled_it(ops: InProcessShop, browser: Browser) -> None:
    job_id = ops.jobs.dispatch(Note("unwanted"), queue="mail").id

    browser.press(browser.press(browser.open("queues/mail"), "Cancel all 1 queued"), "Cancel the job")

    assert "Cancelled The job was cancelled." in browser.open(f"jobs/{job_id}").text
    assert "ada@shop cancelled it" in browser.open(f"jobs/{job_id}").text


def test_a_deleted_job_whose_id_was_not_recorded_is_not_called_a_success(
    ops: InProcessShop, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_jobs.operations.jobs.bulk.PORTION", 1)
    newest, oldest = (job.envelope.id for job in ops.driver().failed())

    flask(ops, "flush", "--force")

    assert "Deleted The job failed and was deleted." in browser.open(f"jobs/{newest}").text
    assert "Deleted The job failed and was deleted." in browser.open(f"jobs/{oldest}").text


class Flaky(Job):
    backoff = 600

    @property
    def max_attempts(self) -> int:
        return 9

    def handle(self) -> None:
        raise ConnectionError


def test_a_selected_retry_can_be_run_or_cancelled_without_leaving_the_page(
    ops: InProcessShop, browser: Browser
) -> None:
    ops.jobs.register("flaky")(Flaky)
    ops.jobs.dispatch_many([Flaky()] * 3)
    ops.work()
    page = browser.open("retries")

    ran = browser.press(page, "Run selected now", selected=page.checkboxes[:1])
    cancelled = browser.press(browser.press(page, "Cancel selected", selected=page.checkboxes[1:2]), "Cancel the job")

    assert "Retrying after attempt 1 in " in page.text  # a property's limit is unknown
    assert "1 job queued to run now." in ran.text
    assert "Retries 2 jobs" in ran.text
    assert "Retries 1 job " in cancelled.text


def test_a_state_has_the_same_badge_on_every_page(ops: InProcessShop, browser: Browser, waiting: str) -> None:
    for path in ("jobs", "jobs?state=waiting", "search?q=fulfil", f"jobs/{waiting}"):
        assert '<span class="state waiting">Waiting</span>' in browser.open(path).html


def test_a_batch_links_to_its_pending_jobs(ops: InProcessShop, browser: Browser) -> None:
    page = browser.open(f"batches/{ops.driver().batches()[0].id}")

    pending = browser.open(next(link for link in page.links if "jobs?q=batch" in link))

    assert pending.text.count("word=member") == len(pending.checkboxes) == 2


def test_workers_page_shows_maintenance_mode(ops: InProcessShop, browser: Browser) -> None:
    report(ops, WorkerReport(1, 4712, is_in_maintenance=True))

    text = browser.open("workers").text

    assert "Workers 1 process on 1 host web-1 In maintenance mode" in text
    assert "Idle" not in text


def test_lists_refresh(browser: Browser) -> None:
    for path in ("jobs", "jobs?state=finished", "failures?by=job", "batches", "schedules", "log"):
        assert "data-live" in browser.open(path).html


def test_the_link_of_a_job_that_was_retried_with_changes_leads_to_its_success(
    ops: InProcessShop, browser: Browser
) -> None:
    job_id = ops.driver().failed()[0].envelope.id

    flask(ops, "retry", job_id, "--field", "times=0")
    ops.work()

    assert "Succeeded The job succeeded." in browser.open(f"jobs/{job_id}").text


def test_a_resumed_job_is_listed_with_its_total_run_time(ops: InProcessShop, browser: Browser) -> None:
    job = [new_id(), "export", "default", "done", 1, 0, int(clock.now() * 1e6), 2_000_000, 40_000_000]
    ops.driver().write_notes([StoredNote("finished", "web-1:1", json.dumps({"host": "web-1", "jobs": [job]}), 60)])

    assert "export default 42 s web-1 Succeeded" in browser.open("jobs?state=finished").text
