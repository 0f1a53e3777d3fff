"""An operator who has only the dashboard's URL recovers from an overnight outage of the payment provider."""

from __future__ import annotations

from typing import Any

import pytest
from playwright.sync_api import Page, expect

from example_app.payments import set_outage
from flask_jobs.driver.stored import State

from .conftest import Open, Site

PHONE = {"viewport": {"width": 360, "height": 740}, "has_touch": True, "is_mobile": True}

# Pages refresh every five seconds.
_REFRESH_TIMEOUT = 30_000


def end_outage(site: Site) -> None:
    with site.app.app_context():
        set_outage(False)


def failed_error_types(site: Site) -> list[str]:
    with site.app.app_context():
        return [job.error.type.rpartition(".")[2] for job in site.driver.failed()]


@pytest.mark.parametrize(
    "options",
    [{}, {"java_script_enabled": False}, pytest.param(PHONE, marks=pytest.mark.release)],
    ids=["at a desk", "without scripts", "on a phone"],
)
def test_operator_finds_the_cause_retries_one_job_and_then_the_rest(
    site: Site, open_page: Open, options: dict[str, Any]
) -> None:
    count = failed_error_types(site).count("ProviderUnavailable")
    page = open_page(site.address, **options)
    main, status = page.get_by_role("main"), page.get_by_role("status")

    page.get_by_role("link", name="View failure").click()
    expect(main).to_contain_text("ProviderUnavailable in billing.charge-order payments.py, charge")
    end_outage(site)
    page.get_by_role("button", name="Retry one").click()
    expect(status).to_have_text("1 job retried.")
    site.work()
    if not options.get("java_script_enabled", True):
        page.reload()
    expect(main).to_contain_text("It succeeded", timeout=_REFRESH_TIMEOUT)
    page.get_by_role("link", name="Failures").click()
    page.get_by_role("button", name=f"Retry {count - 1}, spread over 10 min").click()
    expect(status).to_have_text(f"{count - 1} jobs retried. Start times are spread over 10 min.")

    assert failed_error_types(site) == ["UnknownCountry"]
    with site.app.app_context():
        assert len(site.driver.jobs("default", state=State.DELAYED, limit=100)) >= count - 2


@pytest.mark.release
def test_failures_can_be_retried_by_keyboard(site: Site, open_page: Open) -> None:
    page = open_page(site.address)

    def press(text: str) -> None:
        """Tab to the element with this text and press Enter."""
        for _ in range(60):
            page.keyboard.press("Tab")
            if text in page.evaluate("document.activeElement.textContent"):
                with page.expect_navigation():
                    return page.keyboard.press("Enter")
        pytest.fail(f"The tabulator does not lead to {text!r}.")

    press("View failure")
    expect(page.get_by_role("heading", name="Failures")).to_be_visible()
    end_outage(site)
    press("Retry one")
    expect(page.get_by_role("status")).to_have_text("1 job retried.")
    press("Failures")
    press("spread over 10 min")
    expect(page.get_by_role("status")).to_contain_text("jobs retried.")

    assert failed_error_types(site) == ["UnknownCountry"]


def test_keyboard_shortcuts_navigate_lists_and_can_be_disabled(site: Site, open_page: Open) -> None:
    page = open_page(site.address)
    page.goto(page.url + "failures?by=job")
    focused = "document.activeElement.getAttribute('href') ?? document.activeElement.name"

    page.keyboard.press("j")
    first = page.evaluate(focused)
    page.keyboard.press("j")
    second = page.evaluate(focused)
    page.keyboard.press("x")
    checked = page.locator("input:checked").count()
    page.keyboard.press("k")
    third = page.evaluate(focused)
    page.keyboard.press("?")
    page.get_by_role("button", name="Disable shortcuts").click()
    page.keyboard.press("/")
    fourth = page.evaluate(focused)

    assert "jobs/" in first
    assert first == third != second
    assert checked == 1
    assert fourth != "q"


def test_page_refreshes_except_while_a_menu_is_open(site: Site, open_page: Open) -> None:
    page = open_page(site.address)
    page.clock.install()
    page.goto(page.url + "queues")
    row = page.get_by_role("row", name="low")
    page.get_by_text("Pause low").click()

    pause(site, "low")
    page.clock.run_for(20_000)
    expect(row).not_to_contain_text("Paused")
    page.get_by_text("Pause low").click()
    page.mouse.move(0, 0)
    page.clock.run_for(6_000)

    expect(row).to_contain_text("Paused")


def test_page_does_not_refresh_while_a_button_has_keyboard_focus(site: Site, open_page: Open) -> None:
    page = open_page(site.address)
    page.clock.install()
    page.goto(page.url + "failures")
    page.get_by_role("button", name="Retry one").focus()
    page.keyboard.press("Tab")
    page.keyboard.press("Shift+Tab")

    refreshes: list[str] = []
    page.on("request", lambda request: refreshes.append(request.url))
    page.clock.run_for(20_000)

    expect(page.get_by_role("button", name="Retry one")).to_be_focused()
    assert refreshes == []


def pause(site: Site, queue: str) -> None:
    with site.app.app_context():
        site.driver.pause(queue)


def test_colour_scheme_persists_across_pages(site: Site, open_page: Open) -> None:
    page = open_page(site.address, color_scheme="light")

    page.get_by_role("link", name="dark").click()
    page.get_by_role("link", name="Queues").click()

    assert background_colour(page) == "rgb(21, 24, 28)"


def background_colour(page: Page) -> str:
    return str(page.evaluate("getComputedStyle(document.body).backgroundColor"))
