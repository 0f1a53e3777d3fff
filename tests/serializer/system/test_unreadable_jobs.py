"""Jobs that cannot be deserialized are neither dropped nor retried forever, and do not affect other jobs."""

from __future__ import annotations

import json
from typing import Any

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Envelope, Event
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import State
from flask_jobs.serializer.signing import Signer
from tests.support.faults.app import Brief, jobs
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def signed(text: str) -> str:
    return Signer("not a secret").sign(text)


def push(site: Site, body: str, name: str = "faults.brief") -> str:
    """Push a job with a raw body."""
    with site.driver() as driver:
        (pushed,) = driver.push([Push(Envelope(new_id(), name, "default", body))])
        return str(pushed.id)


def content(site: Site) -> dict[str, Any]:
    """Return the parsed body of a valid job."""
    with site.app.app_context():
        _, body = jobs.state.serializer.encode(Brief("raw"))
    return json.loads(body.rpartition(".")[0])  # type: ignore[no-any-return]


def make_due(site: Site) -> None:
    """Make all delayed jobs due now."""
    with site.driver() as driver, driver.engine.begin() as connection:
        connection.exec_driver_sql("UPDATE flask_jobs SET at = 0 WHERE state = 1")


def test_unreadable_jobs_fail_with_their_body_intact_and_the_worker_continues(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    good = json.dumps(content(site))
    bodies = {
        "cut in half": signed(good)[: len(good) // 2],
        "cut in half and signed": signed(good[: len(good) // 2]),
        "no object": signed("[1, 2]"),
        "of a newer format": signed(json.dumps({**content(site), "v": 2})),
        "signed with another key": Signer("another").sign(good),
        "without fields": signed(json.dumps({key: value for key, value in content(site).items() if key != "fields"})),
        "not even text": "\x00\ud83d".encode("utf-8", "replace").decode(),
        "empty": "",
    }
    ids = {what: push(site, body) for what, body in bodies.items()}
    site.dispatch(Brief("good"))

    site.drain()
    assert site.ledger("end", label="good")
    waiting = {what for what, job_id in ids.items() if site.stored(job_id) is not None}
    wait_until(lambda: make_due(site) or site.drain() or site.sizes() == (0, 0, 0, len(bodies)))

    failed = {failed.envelope.id: failed for failed in site.failed()}
    assert {what: failed[job_id].envelope.body for what, job_id in ids.items()} == bodies
    assert all(entry.error.message and entry.error.type for entry in failed.values())
    assert waiting == {"signed with another key"}
    assert site.ledger("begin", label="raw") == []
    assert len([record for record in caplog.records if record.levelname == "ERROR"]) == len(bodies), caplog.text


def test_an_unknown_job_waits_for_newer_code_then_fails_and_can_be_retried(site: Site) -> None:
    body = signed(json.dumps({**content(site), "job": "faults.later", "fields": {}}))
    job_id = push(site, body, "faults.later")

    site.drain()
    waiting = site.stored(job_id)
    wait_until(lambda: make_due(site) or site.drain() or site.failed())
    (failed,) = site.failed()
    site.command("retry", job_id)
    newer = site.work("--stop-when-empty", FAULTS_LATER="1")

    assert newer.wait() == 0
    assert waiting is not None
    assert (waiting.state, waiting.counters.attempts) == (State.DELAYED, 0)
    assert waiting.history[-1].event is Event.UNKNOWN_JOB
    assert failed.error.type.endswith("UnknownJob")
    assert "faults.later" in failed.error.message
    assert failed.envelope.body == body
    assert [line["label"] for line in site.ledger("end")] == ["later"]
    assert site.sizes() == (0, 0, 0, 0)


def test_an_unknown_job_runs_if_newer_code_arrives_in_time(site: Site) -> None:
    push(site, signed(json.dumps({**content(site), "job": "faults.later", "fields": {}})), "faults.later")
    site.drain()
    make_due(site)

    assert site.work("--stop-when-empty", FAULTS_LATER="1").wait() == 0
    assert [(line["label"], line["attempt"]) for line in site.ledger("end")] == [("later", 1)]
