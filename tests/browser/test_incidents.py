"""Incidents appear on an open overview, and an operator resolves them in at most four clicks."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from flask import redirect
from playwright.sync_api import Browser, expect

from tests.support.apps import noted
from tests.support.browsers import served
from tests.support.processes import wait_until

from .conftest import Open, Site
from .incident_app import create_app, jobs, post, push

pytestmark = pytest.mark.timeout(300)

A_MINUTE = 60_000


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    app = create_app(str(tmp_path))
    with served(app) as address, app.app_context():
        yield Site(app, f"{address}/ops/")
        jobs.close()


@pytest.fixture
def worker(site: Site) -> Iterator[None]:
    app = f"tests.browser.incident_app:create_app({site.app.instance_path!r})"
    command = [sys.executable, "-m", "flask", "--app", app, "jobs", "work"]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2]) as process:
        try:
            jobs.dispatch(post(0))
            wait_until(lambda: noted(site.app), what="the worker", within=120)
            yield
        finally:
            process.terminate()


@pytest.mark.release
@pytest.mark.usefixtures("worker")
def test_a_provider_outage_is_reported_and_resolved_in_two_clicks(site: Site, open_page: Open) -> None:
    page = open_page(site.address)
    for n in range(100):
        jobs.dispatch(push(n))
    expect(page.get_by_role("heading", name="crm.push keeps failing")).to_be_visible(timeout=A_MINUTE)
    wait_until(lambda: site.driver.size("default").delayed == 100, what="all first attempts")
    Path(site.app.instance_path, "recovered").touch()

    page.get_by_role("link", name="View retries").click()
    expect(page.get_by_role("heading", name="ConnectionError in crm.push")).to_be_visible()
    expect(page.locator("[data-count=retries]")).to_have_text("100")
    page.get_by_role("button", name="Run all now").click()

    expect(page.get_by_role("status")).to_have_text("100 jobs queued to run now.")
    wait_until(lambda: len(noted(site.app)) == 101, what="all retries")


@pytest.mark.release
@pytest.mark.usefixtures("worker")
def test_a_blocked_partition_is_reported_and_resolved_in_four_clicks(site: Site, open_page: Open) -> None:
    page = open_page(site.address)
    for amount in (-1, 2, 3):
        jobs.dispatch(post(amount))
    expect(page.get_by_role("heading", name="partition")).to_be_visible(timeout=A_MINUTE)

    page.get_by_role("link", name="View job").click()
    expect(page.get_by_role("main")).to_contain_text("2 jobs in line behind this one")
    page.get_by_text("Retry with changes").click()
    page.get_by_label("amount").fill("1")
    page.get_by_role("button", name="Save and retry").click()
    wait_until(lambda: len(noted(site.app)) == 4, what="the partition to drain")

    assert noted(site.app) == ["0", "1", "2", "3"]


def test_an_open_tab_reports_an_expired_login_and_recovers(site: Site, chromium: Browser) -> None:
    signed_in = site.app.config["ACCESS"]
    with chromium.new_context() as context:
        page = context.new_page()
        page.clock.install()
        page.goto(site.address)
        for refusal in (redirect("/login"), None, "Please sign in"):
            for access in (refusal, signed_in):
                site.app.config["ACCESS"] = access
                page.clock.fast_forward(10 * A_MINUTE)
                expect(page.get_by_text("Your session has expired.")).to_be_visible(visible=access is refusal)
