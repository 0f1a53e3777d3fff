"""An operator cancels a customer's backlog from the timeline of its tag."""

from __future__ import annotations

from pathlib import Path

import pytest
from flask import Flask
from playwright.sync_api import expect

from flask_jobs import Jobs
from flask_jobs.cli.dashboard import private_app
from flask_jobs.operations.jobs.bulk import once
from tests.support.browsers import served

from .conftest import KEY, Open


def test_cancelling_a_timeline_continues_by_itself_and_keeps_other_jobs(
    open_page: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_jobs.operations.jobs.bulk.one_second_budget", lambda: once)
    app = Flask(__name__, instance_path=str(tmp_path))
    connection = {"url": f"sqlite:///{tmp_path / 'jobs.sqlite'}"}
    app.config.update(SECRET_KEY="test", JOBS_CONNECTIONS={"database": connection})
    jobs = Jobs(app)
    mail = jobs.task("mail", tags=lambda tag: [tag])(lambda tag: None)
    with app.app_context(), served(private_app(app.extensions["flask_jobs"], KEY)) as address:
        jobs.dispatch_many([mail("customer:7")] * 1_200 + [mail("customer:8")])
        page = open_page(f"{address}/?key={KEY}")

        page.get_by_role("searchbox").first.fill("tag:customer:7")
        page.keyboard.press("Enter")
        page.get_by_role("button", name="Cancel all queued jobs").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("Cancel all queued jobs matching “tag:customer:7”?")
        page.get_by_role("button", name="Cancel all", exact=True).click()

        expect(page.get_by_role("status")).to_have_text("1,200 jobs cancelled.")
        expect(page.get_by_role("heading", name="Timeline")).to_be_visible()
        assert not jobs.find_jobs(tag="customer:7", state="waiting")
        assert jobs.find_jobs(tag="customer:8", state="waiting")
        page.close()
        jobs.close()
