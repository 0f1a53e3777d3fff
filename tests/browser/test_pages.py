"""Checks for every page: contrast, accessible names, no horizontal scrolling and no CSP violations."""

from __future__ import annotations

from urllib.parse import urljoin

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Page, ViewportSize, expect

from flask_jobs.operations.notes.finished import finished_jobs

from .conftest import Open, Site

# Counts the main table cells that are too narrow to read.
COUNT_NARROW_CELLS = """
    [...document.querySelectorAll("td.main")].filter((cell) => cell.checkVisibility() && cell.clientWidth < 100).length
"""

COUNT_CUT_CELLS = """[...document.querySelectorAll("td")].filter((td) => td.scrollWidth > td.clientWidth).length"""

DESKTOP, PHONE = ViewportSize(width=1280, height=800), ViewportSize(width=360, height=740)


def addresses(site: Site, page: Page) -> list[str]:
    """Return one URL for each kind of page, the most used first."""
    with site.app.app_context():
        failed, waiting = site.driver.failed()[0].envelope.id, site.driver.jobs("low")[0].envelope.id
        finished, batch = next(finished_jobs(site.driver)).id, site.driver.batches()[0].id
    paths = ["", "failures", f"jobs/{failed}", "jobs", "queues/low", "workers"]
    paths += [f"jobs/{waiting}", f"jobs/{finished}", "jobs?state=finished", "failures?by=job", "queues", "queues/new"]
    paths += ["batches", f"batches/{batch}", "schedules", "locks", "log", "jobs?q=no-such-job"]
    paths += ["retries", "search?q=order", "search?q=order:1", "jobs?state=waiting"]
    return [urljoin(page.url, path) for path in paths]


def serious_violations(page: Page) -> list[tuple[str, str]]:
    """Return the serious accessibility violations of a page, each with the first offending element."""
    found = Axe().run(page).response["violations"]
    return [(rule["id"], rule["nodes"][0]["html"]) for rule in found if rule["impact"] in ("serious", "critical")]


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("colours", "count"),
    [
        ("light", 6),
        pytest.param("light", 99, marks=pytest.mark.release),
        pytest.param("dark", 99, marks=pytest.mark.release),
    ],
)
def test_each_page_is_accessible_and_fits_on_a_phone(site: Site, open_page: Open, colours: str, count: int) -> None:
    page = open_page(site.address, color_scheme=colours)
    problems, too_wide, too_narrow = {}, {}, {}

    for address in addresses(site, page)[:count]:
        page.set_viewport_size(DESKTOP)
        page.goto(address)
        if violations := serious_violations(page):
            problems[address] = violations
        page.set_viewport_size(PHONE)
        if (width := page.evaluate("document.documentElement.scrollWidth")) > PHONE["width"]:
            too_wide[address] = width
        if narrow_cells := page.evaluate(COUNT_NARROW_CELLS):
            too_narrow[address] = narrow_cells

    assert problems == {}
    assert too_wide == {}
    assert too_narrow == {}


def test_the_header_is_short_on_a_phone_and_shows_the_current_page(site: Site, open_page: Open) -> None:
    page = open_page(site.address, viewport=PHONE)

    page.goto(urljoin(page.url, "workers"))
    page.wait_for_selector("[data-count]:not(:empty)")
    page.locator(".site a").first.evaluate("name => name.textContent = 'a long name '.repeat(9)")

    assert page.locator("header").evaluate("header => header.offsetHeight") <= 120
    assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]
    expect(page.locator("header nav [aria-current]")).to_be_in_viewport()


def test_audit_log_does_not_truncate_actions(site: Site, open_page: Open) -> None:
    page = open_page(site.address)

    page.get_by_role("link", name="View failure").click()
    page.get_by_role("button", name="Retry one").click()
    page.get_by_role("link", name="Audit log").click()

    action = page.get_by_role("cell", name="retry job")
    assert action.evaluate("cell => cell.scrollWidth - cell.clientWidth") == 0


def test_no_cell_is_cut_off_on_a_laptop(site: Site, open_page: Open) -> None:
    page = open_page(site.address, viewport={"width": 1366, "height": 768})

    for path in ("jobs", "failures?by=job", "search?q=order", "schedules"):
        page.goto(urljoin(page.url, path))

        assert page.evaluate(COUNT_CUT_CELLS) == 0
