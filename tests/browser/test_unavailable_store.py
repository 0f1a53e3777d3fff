"""The store becomes unavailable and recovers while pages are open."""

from __future__ import annotations

import pytest
from playwright.sync_api import Browser, expect

from flask_jobs.errors import ConnectionLost

from .conftest import Site

# Pages refresh every five seconds.
PAST_NEXT_REFRESH = 6_000


def test_pages_report_a_store_outage_and_recover_automatically(
    site: Site, chromium: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*args: object, **options: object) -> None:
        raise ConnectionLost("The database does not answer.")

    contexts = [chromium.new_context(java_script_enabled=has_scripts) for has_scripts in (True, True, False)]
    watching, scripted, plain = pages = [context.new_page() for context in contexts]
    for page in (watching, scripted):
        page.clock.install()
    watching.goto(site.address)
    with monkeypatch.context() as outage:
        for read in ("notes", "newest_notes"):
            outage.setattr(type(site.driver), read, fail)
        for page in (scripted, plain):
            page.goto(site.address)
            expect(page.get_by_role("heading", level=1)).to_contain_text("Store unavailable")
            expect(page.get_by_role("heading", level=2)).to_contain_text("Queues as of")
        watching.clock.run_for(PAST_NEXT_REFRESH)
        expect(watching.locator("#stale")).to_contain_text("out of date")
        expect(watching.locator("#stale time")).not_to_be_empty()

    for page in (watching, scripted):
        page.clock.run_for(PAST_NEXT_REFRESH)
    for page in pages:
        expect(page.get_by_role("heading", name="attention")).to_be_visible()
        expect(page.locator("#stale")).to_be_hidden()
    for context in contexts:
        context.close()
