"""What every page has to keep: contrast and names for all, no sideways scrolling, nothing against its own policy."""

from __future__ import annotations

from urllib.parse import urljoin

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Page, ViewportSize

from flask_jobs.operations.notes.finished import finished_jobs

from .conftest import Open, Site

# What stands first in the rows of a table, if there is no room to read it.
NAMES_WITHOUT_ROOM = """
    [...document.querySelectorAll("td.main")].filter((cell) => cell.checkVisibility() && cell.clientWidth < 100).length
"""

DESK, PHONE = ViewportSize(width=1280, height=800), ViewportSize(width=360, height=740)


def addresses(site: Site, page: Page) -> list[str]:
    """One address for each kind of page, the most used ones first."""
    with site.app.app_context():
        failed, waiting = site.driver.failed()[0].envelope.id, site.driver.jobs("low")[0].envelope.id
        finished, batch = next(finished_jobs(site.driver)).id, site.driver.batches()[0].id
    paths = ["", "failures", f"jobs/{failed}", "jobs", "queues/low", "workers"]
    paths += [f"jobs/{waiting}", f"jobs/{finished}", "jobs?state=finished", "failures?by=job", "queues", "queues/new"]
    paths += ["batches", f"batches/{batch}", "schedules", "locks", "log", "jobs?q=no-such-job"]
    paths += ["retries", "search?q=order"]
    return [urljoin(page.url, path) for path in paths]


def grave_problems(page: Page) -> list[tuple[str, str]]:
    """The rules of accessibility that a page breaks, each with the first place."""
    found = Axe().run(page).response["violations"]
    return [(rule["id"], rule["nodes"][0]["html"]) for rule in found if rule["impact"] in ("serious", "critical")]


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("colours", "count"),
    [("light", 6), pytest.param("light", 99, marks=pytest.mark.slow), pytest.param("dark", 99, marks=pytest.mark.slow)],
)
def test_each_page_is_legible_has_names_for_all_and_fits_on_a_phone(
    site: Site, open_page: Open, colours: str, count: int
) -> None:
    page = open_page(site.address, color_scheme=colours)
    problems, too_wide, invisible = {}, {}, {}

    for address in addresses(site, page)[:count]:
        page.set_viewport_size(DESK)
        page.goto(address)
        if grave := grave_problems(page):
            problems[address] = grave
        page.set_viewport_size(PHONE)
        if (width := page.evaluate("document.documentElement.scrollWidth")) > PHONE["width"]:
            too_wide[address] = width
        if names := page.evaluate(NAMES_WITHOUT_ROOM):
            invisible[address] = names

    assert problems == {}
    assert too_wide == {}
    assert invisible == {}


def test_the_log_shows_each_action_whole(site: Site, open_page: Open) -> None:
    page = open_page(site.address)

    page.get_by_role("link", name="View failure").click()
    page.get_by_role("button", name="Retry one").click()
    page.get_by_role("link", name="Audit log").click()

    action = page.get_by_role("cell", name="retry job")
    assert action.evaluate("cell => cell.scrollWidth - cell.clientWidth") == 0
