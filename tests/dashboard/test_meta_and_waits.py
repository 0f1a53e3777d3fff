"""Who sees the metadata of a job, and how the pages describe a job that waits."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import time_machine

from flask_jobs import Access, current_job
from tests.support.apps import InProcessShop

from .conftest import Browser

DISPATCHED, UPDATED = "margaret", "second-stage"

LISTS = ["", "jobs", "jobs?state=delayed", "jobs?state=finished", "retries", "failures", "queues/orders", "log"]
LISTS += ["jobs?state=waiting"]


def create_job(shop: InProcessShop, state: str) -> str:
    """Return the id of a job with metadata that is queued, waiting, failed, finished or cancelled during its wait."""

    @shop.jobs.task("fulfil", max_attempts=1)
    def fulfil() -> None:
        current_job.update_meta(stage=UPDATED)
        if state == "failed":
            raise ValueError("out of stock")
        current_job.wait_until("paid", lambda: state == "finished", timeout=3600, every=600)

    job_id = shop.jobs.dispatch(fulfil(), queue="orders", meta={"owner": DISPATCHED}).id
    if state != "queued":
        shop.jobs.work_one("orders")
    if state == "cancelled":
        assert shop.jobs.cancel(job_id)
    return job_id


def sign_in(shop: InProcessShop, role: str) -> Browser:
    shop.app.register_blueprint(shop.jobs.dashboard(authorize=lambda: Access("bo", role)), url_prefix="/ops")
    return Browser(shop.app, "/ops/")


def read_html_and_json(browser: Browser, address: str) -> list[str]:
    pages = [browser.open(address), browser.open(f"{address}{'&' if '?' in address else '?'}json=1")]
    assert [page.status for page in pages] == [200, 200], address
    return [page.html for page in pages]


each_state = pytest.mark.parametrize("state", ["queued", "waiting", "failed", "finished", "cancelled"])


@each_state
def test_a_viewer_sees_the_keys_of_the_metadata_but_no_value(ops: InProcessShop, state: str) -> None:
    browser, job_id = sign_in(ops, "view"), create_job(ops, state)

    details = read_html_and_json(browser, f"jobs/{job_id}")
    lists = [text for address in (*LISTS, "search?q=fulfil") for text in read_html_and_json(browser, address)]

    assert all("owner" in text for text in details)
    assert not [text for text in details + lists if DISPATCHED in text or UPDATED in text]


@each_state
def test_an_operator_sees_the_values_of_the_metadata(ops: InProcessShop, browser: Browser, state: str) -> None:
    for text in read_html_and_json(browser, f"jobs/{create_job(ops, state)}"):
        assert DISPATCHED in text
        assert (UPDATED in text) == (state != "queued")


@pytest.mark.parametrize("role", ["view", "act"])
def test_the_job_page_and_the_list_say_what_a_job_waits_for(open_shop: Callable[..., InProcessShop], role: str) -> None:
    shop = open_shop(TESTING=True)  # the store follows the frozen clock, so the next check never falls due
    browser = sign_in(shop, role)
    with shop.context(), time_machine.travel(1_800_000_000, tick=False):
        job_id = create_job(shop, "waiting")
        page, listed = browser.open(f"jobs/{job_id}"), browser.open("jobs?state=waiting")

    assert "waiting for 'paid' until" in page.text
    assert "Waiting for 'paid' until" in listed.text
