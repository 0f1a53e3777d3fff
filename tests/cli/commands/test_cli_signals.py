"""Operator actions send signals and are logged, just like worker events."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from flask_jobs import job_discarded, job_promoted, job_retried, jobs_discarded


@pytest.fixture
def received(shop: Any, caplog: pytest.LogCaptureFixture) -> Iterator[list[dict[str, Any]]]:
    """The payload of each signal sent for an operator action."""
    payloads: list[dict[str, Any]] = []

    def receive(sender: object, **payload: Any) -> None:
        payloads.append(payload)

    caplog.set_level(logging.INFO, "flask_jobs.lifecycle")
    with ExitStack() as stack:
        for signal in (job_retried, job_promoted, job_discarded, jobs_discarded):
            stack.enter_context(signal.connected_to(receive, shop.app))
        yield payloads


@pytest.mark.parametrize("selection", ["ids", "--all"])
def test_retry_signal_and_log_include_both_ids(
    shop: Any, received: list[dict[str, Any]], caplog: pytest.LogCaptureFixture, selection: str
) -> None:
    ids = shop.fail(2)

    retried = shop.json("retry", *(ids if selection == "ids" else ["--all"]))["retried"]

    pairs = [(pair["new_id"], pair["id"]) for pair in retried]
    assert [(payload["job_id"], payload["retried_from"]) for payload in received] == pairs
    assert caplog.messages == [f"[job:{new}] retried on database, as [job:{old}] had failed" for new, old in pairs]


def test_cancel_and_forget_emit_a_signal_and_a_log_line_per_job(
    shop: Any, received: list[dict[str, Any]], caplog: pytest.LogCaptureFixture
) -> None:
    failed = shop.fail(1)
    waiting = [shop.dispatch(shop.module.Note(text)) for text in "ab"]

    shop.json("cancel", *waiting, "--force")
    shop.json("forget", *failed, "--force")

    assert [(payload["job_id"], payload["reason"], payload["attempt"]) for payload in received] == [
        (waiting[0], "cancelled", 0),
        (waiting[1], "cancelled", 0),
        (failed[0], "forgotten", 1),
    ]
    assert caplog.messages == [
        f"[job:{waiting[0]}] shop.note (queue default) cancelled",
        f"[job:{waiting[1]}] shop.note (queue default) cancelled",
        f"[job:{failed[0]}] shop.note (queue default, attempt 1) forgotten",
    ]


def test_run_now_emits_one_signal_and_one_log_line_per_job(
    shop: Any, received: list[dict[str, Any]], caplog: pytest.LogCaptureFixture
) -> None:
    first, second = [shop.dispatch(shop.module.Note(text), delay=3_600) for text in "ab"]

    for _ in range(2):
        shop.json("run-now", first)
    with shop.app.app_context():
        assert [shop.module.jobs.run_now(second) for _ in range(2)] == [True, False]

    assert received == [{"connection": "database", "job_id": job_id} for job_id in (first, second)]
    assert caplog.messages == [
        f"[job:{job_id}] on database is due now, before the end of its delay" for job_id in (first, second)
    ]


def test_bulk_delete_sends_one_signal_and_logs_one_line(
    shop: Any, received: list[dict[str, Any]], caplog: pytest.LogCaptureFixture
) -> None:
    shop.fail(3, queue="mail")
    for text in "ab":
        shop.dispatch(shop.module.Note(text))

    for command in (["clear", "default,empty"], ["flush", "--queue", "mail"], ["flush"]):
        shop.json(*command, "--force")
    shop.fail(1)
    shop.json("prune", "--hours", "0", "--force")

    assert [(payload["reason"], payload["queue"], payload["count"]) for payload in received] == [
        ("cleared", "default", 2),
        ("flushed", "mail", 3),
        ("flushed", None, 1),
    ]
    assert caplog.messages == [
        "2 jobs of queue default on database cleared",
        "3 failed jobs of queue mail on database flushed",
        "1 failed job on database flushed",
    ]
