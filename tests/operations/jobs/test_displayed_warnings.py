"""A job's warnings and waits, as the commands and the dashboard display them."""

from __future__ import annotations

import html
import json

import pytest

from flask_jobs import Access, current_job
from tests.support.stores import STORES, command, drain, on


@pytest.fixture
def page(shop, jobs):
    shop.app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "view")), url_prefix="/ops")
    return lambda job_id: shop.app.test_client().get(f"/ops/jobs/{job_id}").text


@on(*STORES)
@pytest.mark.parametrize("state", ["waiting", "failed", "ended"])
def test_warnings_are_displayed_as_text(shop, jobs, page, travel, state):
    wakes = []

    @jobs.task("stray")
    def stray():
        wakes.append(None)
        if len(wakes) == 1:
            current_job.wait_until("<b>[red]paid", bool, timeout=3_600)
        current_job.step("other", int)
        if state == "waiting":
            current_job.sleep("later", 30 * 86_400)
        elif state == "failed":
            current_job.fail("refused")

    job_id = jobs.dispatch(stray()).id
    drain(jobs)
    jobs.run_now(job_id)
    drain(jobs)
    travel(6 * 86_400)
    jobs.driver().delete_old_records()

    warning = "did not reach its unfinished wait '<b>[red]paid'"
    assert jobs.find_job(job_id).state == state
    for name in ("show", "explain"):
        assert warning in " ".join(command(shop, name, job_id).split())
        assert warning in json.loads(command(shop, name, job_id, "--json"))["warnings"]["path"]
    assert html.unescape(page(job_id)).count(warning) == 1
    assert "<b>[red]" not in page(job_id)


def test_a_wait_without_a_timeout_shows_no_deadline(shop, jobs, page):
    job_id = jobs.dispatch(jobs.task("wait")(lambda: current_job.wait_until("x", bool, timeout=None))()).id
    drain(jobs)

    assert "It is waiting for 'x' without a timeout; it wakes" in command(shop, "explain", job_id)
    assert "waiting for 'x' without a timeout" in command(shop, "show", job_id)
    assert "Waiting for 'x' without a timeout" in html.unescape(page(job_id))
    assert "warnings" not in json.loads(command(shop, "show", job_id, "--json"))
