"""Running a job that is already due moves nothing, and both the command and the dashboard say so."""

from __future__ import annotations

import json

from flask_jobs.cli import jobs_cli
from tests.support.apps import Note

ADVICE = "To move a job to the front, cancel it and dispatch it again with front=True."


def run(ops, *arguments):
    return ops.app.test_cli_runner().invoke(jobs_cli, arguments)


def test_command_tells_due_jobs_from_delayed_ones_and_succeeds(ops):
    due = ops.jobs.dispatch(Note("due")).id
    delayed = ops.jobs.dispatch(Note("delayed"), delay=60).id

    result = run(ops, "run-now", due, delayed)

    assert result.exit_code == 0
    assert result.stdout.splitlines() == [
        f"{delayed} is due now.",
        f"{due} was already due, and keeps its position in the queue.",
        ADVICE,
    ]


def test_json_still_lists_every_due_job_in_order(ops):
    due = ops.jobs.dispatch(Note("due")).id
    delayed = ops.jobs.dispatch(Note("delayed"), delay=60).id

    document = json.loads(run(ops, "run-now", due, delayed, "--json").stdout)

    assert (document["due"], document["already_due"]) == ([due, delayed], [due])
    assert document["running"] == document["waiting"] == document["unknown"] == []


def test_dashboard_and_audit_log_report_a_job_that_fell_due_meanwhile(ops, browser, travel):
    job_id = ops.jobs.dispatch(Note("delayed"), delay=60).id
    page = browser.open(f"jobs/{job_id}")
    travel(61)

    after = browser.press(page, "Run now")
    address, fields = page.buttons["Run now"]
    document = json.loads(
        browser.open(address, method="POST", data=dict(fields), headers={"Accept": "application/json"}).html
    )

    assert f"1 job not moved: already due. {ADVICE}" in after.text
    assert "queued to run now" not in after.text
    assert (document["due"], document["already_due"], document["running"]) == ([job_id], [job_id], [])
    assert json.loads(run(ops, "log", "--json").stdout)["actions"][0]["refused"] == "The job was already due."
