"""The commands and the pages agree with `find_job`, and find jobs by row and tag."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Access, Jobs
from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli

from .conftest import Browser


class Site:
    """An app with tenants, one order, and a dashboard."""

    def __init__(self, folder: Path, settings: dict[str, Any]) -> None:
        self.app, self.db, self.jobs = Flask("shop", instance_path=str(folder)), SQLAlchemy(), Jobs()
        self.app.config.update(SECRET_KEY="x", SQLALCHEMY_DATABASE_URI="sqlite:///app.db", JOBS_DEFAULT="main")
        self.app.config["JOBS_CONNECTIONS"] = {"main": {"driver": "database", **settings}}
        self.tenant, self.role = None, "act"

        @self.jobs.model("shop.order")
        class Order(self.db.Model):
            id = self.db.Column(self.db.Integer, primary_key=True)

        self.order = Order(id=1234)
        self.invoice = self.jobs.task("invoice", tags=["VIP"])(lambda order: None)
        self.refund = self.jobs.task("refund", max_attempts=1)(lambda order: 1 / 0)
        self.jobs.carry("tenant", lambda: self.tenant, lambda value: None, scope=True)
        self.db.init_app(self.app)
        self.jobs.init_app(self.app)
        self.app.register_blueprint(self.jobs.dashboard(authorize=lambda: Access("ada", self.role)), url_prefix="/ops")
        self.browser = Browser(self.app, "/ops/")

    def work(self) -> None:
        while self.jobs.work_one():
            pass

    def invoke(self, *arguments: str) -> Result:
        return self.app.test_cli_runner().invoke(jobs_cli, arguments, catch_exceptions=False)

    def listed(self, *options: str) -> list[str]:
        output = self.invoke("list", "--json", *options).stdout
        return [job["id"] for job in json.loads(output[output.index("{") :])["jobs"]]

    def timeline(self, query: str) -> list[str]:
        return [job["id"] for job in json.loads(self.browser.open(f"search?json&q={query}").html).get("timeline", ())]


@pytest.fixture
def site(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Site]:
    site = Site(tmp_path, getattr(request, "param", {}))
    with site.app.app_context():
        site.db.create_all()
        site.jobs.driver().prepare()
        site.db.session.add(site.order)
        site.db.session.commit()
        yield site
        site.db.session.remove()
        site.jobs.close()
        site.db.engine.dispose()


@pytest.fixture
def ids(site: Site) -> list[str]:
    """A delayed, a failed and a succeeded job of the order, newest first."""
    done, failed = site.jobs.dispatch(site.invoice(site.order)), site.jobs.dispatch(site.refund(site.order))
    site.work()
    return [site.jobs.dispatch(site.invoice(site.order), delay=600, queue="mail").id, failed.id, done.id]


def test_the_commands_and_the_page_agree_with_find_job(site: Site, ids: list[str]) -> None:
    jobs, good, bad = site.jobs, site.invoice(site.order), site.refund(site.order)
    blocked, forgotten, cancelled = (jobs.chain([first, good]) for first in (bad, bad, good))
    batch = jobs.batch([bad], then=good, allow_failures=True)
    assert site.invoke("cancel", "--force", cancelled.job_ids[1]).exit_code == 0
    ids.append(jobs.retry(ids[1]))
    site.work()
    ids.append(jobs.retry(ids[-1]))
    site.work()
    site.invoke("forget", "--force", forgotten.job_ids[0])
    ids += [*blocked.job_ids, *forgotten.job_ids, *cancelled.job_ids, batch.callback_ids["then"]]

    infos = {job_id: jobs.find_job(job_id) for job_id in ids}
    assert {info.outcome for info in infos.values()} == {None, "succeeded", "failed", "forgotten", "cancelled"}
    assert sum(info.blocked_by is not None for info in infos.values()) == 2
    for job_id, info in infos.items():
        for command in ("show", "explain"):
            shown = json.loads(site.invoke(command, job_id, "--json").stdout)
            assert (shown["id"], shown["outcome"], shown.get("blocked_by")) == (info.id, info.outcome, info.blocked_by)
        page = site.browser.open(f"jobs/{job_id}")
        assert (page.status, page.address.endswith(info.id)) == (200, True)
        assert info.outcome is None or f'class="state {info.outcome.replace("forgotten", "deleted")}"' in page.html
        assert (info.blocked_by or info.id) in page.text


def test_a_discarded_job_says_that_the_commit_was_missing(site: Site) -> None:
    job_id = site.jobs.dispatch(site.invoice(1)).id
    lost = replace(site.jobs.driver().find(job_id).envelope, id=new_id())
    site.jobs.driver().record_discarded([lost])

    for text in (site.invoke("explain", lost.id).output, site.browser.open(f"jobs/{lost.id}").text):
        assert "closed without a commit" in text


def test_an_unknown_id_says_how_far_the_history_reaches(site: Site, ids: list[str]) -> None:
    for text in (site.invoke("explain", new_id()).output, site.browser.open(f"jobs/{new_id()}").text):
        assert "The history reaches back to" in text


def test_list_by_row_honours_the_other_options(site: Site, ids: list[str]) -> None:
    row = "--row", "shop.order:1234"

    assert site.listed(*row) == ids
    assert site.listed(*row, "--queue", "mail") == site.listed(*row, "--state", "delayed") == ids[:1]
    assert site.listed(*row, "--after", ids[0], "--limit", "1") == [ids[1]]
    assert site.listed("--tag", "VIP", "--state", "finished") == [ids[2]]
    for options in (["--row", "nothing:1"], [*row, "--tag", "VIP"], [*row, "--scope", "shop=1"]):
        assert site.invoke("list", *options).exit_code == 2


def test_operators_see_all_tenants_unless_they_select_one(site: Site, ids: list[str]) -> None:
    site.tenant = 7
    own = site.jobs.dispatch(site.invoice(site.order)).id

    assert site.listed("--row", "shop.order:1234") == site.timeline("order:1234") == [own, *ids]
    assert site.listed("--row", "shop.order:1234", "--scope", "tenant=7") == [own]
    assert "all tenants" in site.invoke("list", "--tag", "VIP").output


def test_the_search_shows_the_jobs_of_a_row_as_one_timeline(site: Site, ids: list[str]) -> None:
    plain = site.jobs.dispatch(site.invoice(1234)).id

    for query in ("row:shop.order:1234", "row:order:1234", "order:1234"):
        assert site.timeline(query) == ids
    assert site.timeline("order=1234") == [plain, *ids]
    assert site.timeline("tag:VIP order:1234 queue:default") == [ids[2]]
    assert "Timeline 4" in site.browser.open("search?q=order=1234").text


def test_a_long_timeline_has_pages(site: Site, ids: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_jobs.dashboard.timeline.PORTION", 2)

    assert site.timeline("order=1234") + site.timeline("order=1234&skip=2") == ids
    assert "The search is incomplete" in site.browser.open("search?q=order=1234 name:other").text


def test_the_view_role_may_search_tags_but_not_rows(site: Site, ids: list[str]) -> None:
    site.role = "view"

    assert site.timeline("tag:VIP") == [ids[0], ids[2]]
    for query in ("row:shop.order:1234", "order:1234", "order=1234", "tag:VIP order:1234"):
        assert site.timeline(query) == []
        assert "cannot search by row" in site.browser.open(f"search?q={query}").text


@pytest.mark.parametrize("site", [{"keep_history": 0}], indirect=True)
def test_without_a_history_the_search_scans_and_outcomes_are_unknown(site: Site, ids: list[str]) -> None:
    page = site.browser.open("search?q=order=1234")

    assert "keep_history is 0" in page.text
    assert ids[0] in page.html
    assert all(ids[0] in site.browser.open(f"search?q={term}").html for term in ("order:1234", "row:order:1234"))
    assert "outcome is unknown" in site.invoke("explain", ids[2]).output
    assert "Job Unknown" in site.browser.open(f"jobs/{ids[2]}").text


def test_a_batch_that_dropped_a_callback_has_not_succeeded(site: Site) -> None:
    batch = site.jobs.batch([site.invoice(1)], then=site.invoice(2))
    site.invoke("cancel", "--force", batch.callback_ids["then"])
    site.work()

    assert "Batch Ended A callback was cancelled" in site.browser.open(f"batches/{batch.id}").text
    assert "Ended callback dropped" in site.browser.open("batches").text
    assert "A callback was cancelled" in site.invoke("explain", batch.id).output


@pytest.mark.parametrize("site", [{"keep_history": 0}], indirect=True)
@pytest.mark.parametrize("in_bulk", [False, True])
def test_without_a_history_an_old_id_leads_to_the_latest_retry(site: Site, ids: list[str], in_bulk: bool) -> None:
    first = latest = ids[1]
    for _ in range(2):
        site.invoke("retry", "all" if in_bulk else latest)
        site.work()
        latest = site.jobs.driver().failed()[0].envelope.id

    assert latest != first
    assert latest in site.invoke("show", first).output
    assert f"was retried as {latest}" in site.invoke("retry", first).output
    assert site.browser.open(f"jobs/{first}").address.endswith(latest)


@pytest.mark.parametrize("site", [{"keep_history": 0}], indirect=True)
def test_without_a_history_the_audit_log_tells_of_a_deletion(site: Site, ids: list[str]) -> None:
    site.invoke("flush", "--force")

    assert "failed and was deleted" in site.invoke("explain", ids[1]).output
    assert "deleted it" in site.browser.open(f"jobs/{ids[1]}").text
