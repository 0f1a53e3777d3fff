"""The page of the guide to calling APIs, with a real worker."""

import pytest
from playwright.sync_api import expect

from tests.support.browsers import served
from tests.support.translator import running_guide


@pytest.mark.timeout(300)
def test_the_bar_shows_progress_until_the_job_is_cancelled_or_complete(open_page, tmp_path, monkeypatch):
    with running_guide(tmp_path, monkeypatch, workers=1) as (names, _), served(names["app"]) as address:
        names["app"].add_url_rule("/favicon.ico", view_func=lambda: ("", 204))

        def translate(lines):
            page = open_page(address)
            page.get_by_label("Text").fill("\n".join(lines))
            page.get_by_role("button", name="Translate").click()
            return page

        page = translate(["line"] * 10 + ["wait"])
        expect(page.get_by_role("progressbar")).to_have_attribute("value", "10", timeout=90_000)
        page.get_by_role("button", name="Cancel").click()
        expect(page.get_by_role("status")).to_have_text("cancelled", timeout=90_000)

        page = translate(["<b>text</b>"] * 12)
        expect(page.get_by_role("status")).to_have_text("succeeded", timeout=90_000)
        expect(page.get_by_role("progressbar")).to_have_attribute("value", "12")
        expect(page.locator("#text")).to_contain_text("<B>TEXT</B>")
        expect(page.get_by_role("button", name="Cancel")).to_be_hidden()
