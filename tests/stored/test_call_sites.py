"""Waits that 0.3.0 stored with their call sites resume in every later release. Never regenerate `waits-0.3`."""

from __future__ import annotations

import datetime as dt
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest
import time_machine
from flask import Flask

from flask_jobs import CheckpointError
from tests.stored.shop import Order, db, jobs
from tests.stored.test_lines import read_ledger
from tests.stored.test_stored_jobs import flask, on_redis, on_sqlite

EXAMPLE = Path(__file__).with_name("waits-0.3")

SLEEPING, AFTER_CURSOR = (f"01a2b000-0000-7000-8000-00000000000{number}" for number in "45")


@pytest.fixture(params=[on_sqlite, on_redis])
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Flask]:
    """An app with the example that `python -m tests.stored.write FOLDER --call-sites` wrote. Its jobs are due."""
    with request.param(EXAMPLE, tmp_path) as app, app.app_context():
        app.testing = True  # so that the store uses the test's clock
        jobs.run_now(SLEEPING)
        jobs.run_now(AFTER_CURSOR)
        yield app
        jobs.driver().close()
        db.engine.dispose()


@pytest.fixture(params=["sleep", "wait"])
def either_method(request: pytest.FixtureRequest, stored: Flask) -> None:
    """The job that was stored in a `sleep` resumes with the same code, or after a deploy that changed it to `wait`."""
    stored.config["PAUSE_METHOD"] = request.param


@pytest.mark.usefixtures("either_method")
@pytest.mark.parametrize(
    ("job_id", "queue", "name"), [(SLEEPING, "reminders", "trial"), (AFTER_CURSOR, "exports", "approved")]
)
def test_a_wait_keeps_its_deadline_without_a_warning(
    stored: Flask, caplog: pytest.LogCaptureFixture, job_id: str, queue: str, name: str
) -> None:
    jobs.work_one(queue).assert_released()

    assert f"waiting for '{name}' until 2126-01-01" in flask(stored, "explain", job_id)
    assert [record.message for record in caplog.records if record.levelno >= logging.WARNING] == []


@pytest.mark.usefixtures("either_method")
def test_a_sleep_ends_at_its_deadline(stored: Flask) -> None:
    with time_machine.travel(dt.datetime(2126, 1, 1, 13, tzinfo=dt.UTC)):
        jobs.work_one("reminders").assert_done()

    assert read_ledger(stored) == ["reminded"]


def test_a_wait_after_a_loop_resumes_without_repeating_a_page(stored: Flask) -> None:
    stored.config["IS_APPROVED"] = True

    jobs.work_one("exports").assert_done()

    assert read_ledger(stored) == ["published 2 pages"]
    assert db.session.query(Order).count() == 2


def test_a_cursor_cannot_move_past_the_wait(stored: Flask) -> None:
    stored.config["PAGES"] = 3

    jobs.work_one("exports").assert_failed_with(CheckpointError, "went past the unfinished wait 'approved'")
