"""A unique key is derived from a job's arguments, so the dashboard hides it from the `view` role."""

from __future__ import annotations

import pytest

from flask_jobs import Access, Job


class SendReminder(Job):
    unique = True

    def unique_id(self) -> str:
        return "customer-4711"

    def handle(self) -> None:
        pass


@pytest.mark.parametrize("media_type", ["text/html", "application/json"])
@pytest.mark.parametrize(("role", "is_visible"), [("act", True), ("view", False)])
def test_only_the_act_role_sees_a_unique_key(jobs_shop, role, is_visible, media_type):
    app, jobs = jobs_shop.app, jobs_shop.jobs
    jobs.register("send-reminder")(SendReminder)
    app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", role)), url_prefix="/ops")
    job_id = jobs.dispatch(SendReminder()).id

    response = app.test_client().get(f"/ops/jobs/{job_id}", headers={"Accept": media_type})

    assert (response.status_code, response.mimetype) == (200, media_type)
    assert ("customer-4711" in response.text) is is_visible
