"""The shop's export in a browser, with a real worker."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import expect

from example_app.demo.shopping import add_past_orders
from tests.examples.system.shop import ExampleShop, kill
from tests.support.browsers import served

from .conftest import Open


@contextmanager
def working(shop: ExampleShop, *, seconds_per_page: int) -> Iterator[None]:
    worker = shop.start("jobs", "work", "--queue", "low", FLASK_SHOP_EXPORT_SECONDS=str(seconds_per_page))
    try:
        yield
    finally:
        kill(worker)


@pytest.mark.timeout(300)
def test_export_shows_progress_and_can_be_cancelled_resumed_and_downloaded(open_page: Open, tmp_path: Path) -> None:
    lease = {"FLASK_JOBS_CONNECTIONS__database__retry_after": "90"}
    with closing(ExampleShop(tmp_path, lease)) as shop, served(shop.app) as address:
        add_past_orders(tmp_path, 4_000)
        page = open_page(address)
        page.get_by_role("button", name="Export all orders").click()
        expect(page.locator("#status")).to_have_text("Waiting for a worker.")

        with working(shop, seconds_per_page=3):
            expect(page.get_by_role("progressbar")).to_have_attribute("value", re.compile(r"0\.\d+"), timeout=90_000)
            expect(page.locator("#status")).to_contain_text("of 4,000 orders")
            page.get_by_role("button", name="Cancel").click()
            expect(page.locator("#status")).to_have_text("The export was cancelled.")

            page.goto(address)
            page.get_by_role("button", name="Export all orders").click()
            expect(page.get_by_role("progressbar")).to_have_attribute("value", re.compile(r"0\.\d+"), timeout=90_000)
            shop.flask("jobs", "stop", page.url.rpartition("/")[2])
            expect(page.locator("#status")).to_have_text("The export failed.")

        shop.flask("jobs", "retry", "--all")
        page.reload()
        with working(shop, seconds_per_page=0), page.expect_download(timeout=90_000) as download:
            page.get_by_role("link", name="Download").click(timeout=90_000)

        _, *lines = download.value.path().read_text().splitlines()
        expect(page.locator("#status")).to_contain_text("resumed after row")
        assert [int(line.split(",")[0]) for line in lines] == list(range(1, 4_001))
