"""Steps, cursors and results in `show`, `explain` and the job's page, and `retry --from-start`."""

from __future__ import annotations

import json

import pytest
import sqlalchemy as sa
from click.testing import Result

from flask_jobs import Access, Job, current_job
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, attempts, note

from .conftest import Browser


class Export(Job):
    """Fails once, after its checkpoints."""

    keep_result = 60
    max_attempts = 1
    unique = True

    def __init__(self, token: str = "", sensitive: tuple[str, ...] = ()) -> None:
        self.token = token
        self.sensitive = sensitive

    def handle(self) -> str:
        current_job.step("prepare", note, "prepared")
        current_job.cursor("[/rows]", start="").commit("row-17")
        note("tried")
        if attempts("tried") == 1:
            raise ValueError
        return "<b>report.csv"


def fail(shop: InProcessShop, job: Export | None = None) -> str:
    shop.jobs.register("export")(Export)
    job_id = shop.jobs.dispatch(job or Export()).id
    shop.work()
    return job_id


def flask(shop: InProcessShop, *arguments: str) -> Result:
    return shop.app.test_cli_runner().invoke(jobs_cli, arguments, catch_exceptions=False)


def views(shop: InProcessShop, browser: Browser, job_id: str) -> list[str]:
    commands = [flask(shop, name, job_id, *form).output for name in ("show", "explain") for form in ([], ["--json"])]
    return [*commands, browser.open(f"jobs/{job_id}").text, str(json.loads(browser.open(f"jobs/{job_id}?json=1").html))]


def test_a_failed_job_shows_its_steps_and_cursors(ops: InProcessShop, browser: Browser) -> None:
    for text in views(ops, browser, fail(ops)):
        assert all(part in text for part in ("prepare", "[/rows]", "row-17")), text


def test_original_id_shows_the_result_of_a_resumed_retry(ops: InProcessShop, browser: Browser) -> None:
    job_id = fail(ops)
    flask(ops, "retry", job_id)
    ops.work()

    assert attempts("prepared") == 1
    for text in views(ops, browser, job_id):
        assert "<b>report.csv" in text


def test_values_of_a_sensitive_job_stay_hidden_after_it_finishes(ops: InProcessShop, browser: Browser) -> None:
    job_id = fail(ops, Export("s3cret", sensitive=("token",)))
    texts = views(ops, browser, job_id)
    flask(ops, "retry", job_id)
    ops.work()

    assert all("prepare" in text for text in texts)
    for text in texts + views(ops, browser, job_id):
        assert "row-17" not in text
        assert "report.csv" not in text


@pytest.mark.parametrize("query", ["", "?json=1"])
def test_a_viewer_sees_no_values(ops: InProcessShop, query: str) -> None:
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: Access("bo", "view")), url_prefix="/ops")
    browser, job_id = Browser(ops.app, "/ops/"), fail(ops)
    failed = browser.open(f"jobs/{job_id}{query}").html
    flask(ops, "retry", job_id)
    ops.work()

    for text in (failed, browser.open(f"jobs/{job_id}{query}").html):
        assert "prepare" in text
        assert "row-17" not in text
        assert "report.csv" not in text


@pytest.mark.parametrize("options", [(), ("--field", "token=new")])
def test_a_retry_from_the_start_repeats_the_steps(ops: InProcessShop, options: tuple[str, ...]) -> None:
    job_id = fail(ops)
    flask(ops, "retry", job_id, "--from-start", *options)
    ops.work()

    assert attempts("prepared") == 2
    assert ops.jobs.find_job(job_id).state == "done"
    assert "from the start" in flask(ops, "log", "--json").output


@pytest.mark.parametrize("options", [(), ("--field", "misspelled=1"), ("--all",)])
def test_rejected_retry_from_the_start_keeps_the_checkpoints(ops: InProcessShop, options: tuple[str, ...]) -> None:
    job_id = fail(ops)
    ops.jobs.dispatch(Export())  # holds the unique key

    assert flask(ops, "retry", "--from-start", *options, *([] if "--all" in options else [job_id])).exit_code != 0
    assert "row-17" in flask(ops, "show", job_id).output


def test_retry_from_start_does_not_affect_an_already_retried_job(ops: InProcessShop) -> None:
    job_id = fail(ops)
    flask(ops, "retry", job_id)
    flask(ops, "retry", job_id, ops.jobs.find_job(job_id).id, "--from-start")
    ops.work()

    assert (attempts("prepared"), attempts("tried")) == (1, 2)


def test_a_damaged_record_is_reported_and_can_be_discarded(ops: InProcessShop, browser: Browser) -> None:
    job_id = fail(ops)
    with ops.engine.begin() as connection:
        connection.execute(sa.text("UPDATE flask_jobs_records SET text = 'x'"))
    texts = views(ops, browser, job_id)
    flask(ops, "retry", job_id, "--from-start")
    ops.work()

    assert all("damaged" in text for text in texts)
    assert ops.jobs.find_job(job_id).state == "done"
