"""Stored waits, metadata and endings open in every later release. Never regenerate the folder `waits`."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path

import pytest
from flask import Flask

from tests.stored.shop import db, jobs
from tests.stored.test_lines import read_ledger
from tests.stored.test_stored_jobs import flask, on_redis, on_sqlite

EXAMPLE = Path(__file__).with_name("waits")

WAITING, QUEUED, CANCELLED = (f"01a2b000-0000-7000-8000-00000000000{number}" for number in "123")

META = {"owner": "ann", "budget": Decimal("19.90")}


@pytest.fixture(params=[on_sqlite, on_redis])
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Flask]:
    """An app with the stored example, which `python -m tests.stored.write FOLDER --waits` wrote."""
    with request.param(EXAMPLE, tmp_path) as app, app.app_context():
        yield app
        jobs.driver().close()
        db.engine.dispose()


def test_a_stored_wait_keeps_its_deadline(stored: Flask) -> None:
    jobs.run_now(WAITING)

    jobs.work_one().assert_released()  # without the stored deadline, the wait would time out immediately

    assert "waiting for 'paid' until 2126-01-01" in flask(stored, "explain", WAITING)


def test_a_stored_waiting_job_resumes_with_its_steps_and_metadata(stored: Flask) -> None:
    stored.config["IS_PAID"] = True
    jobs.run_now(WAITING)

    jobs.work_one().assert_done()

    assert read_ledger(stored) == ["shipped to ann after invoice 7"]
    assert jobs.find_job(WAITING).meta == {**META, "stage": "invoiced"}


def test_a_stored_job_keeps_the_metadata_and_result_option_of_its_dispatch(stored: Flask) -> None:
    before = jobs.find_job(QUEUED)

    jobs.work_one("later").assert_done()

    after = jobs.find_job(QUEUED)
    assert (before.meta, after.meta, after.value) == (META, META, 42)


def test_a_stored_ending_keeps_its_reason_and_metadata(stored: Flask) -> None:
    info = jobs.find_job(CANCELLED)

    assert (info.state, info.reason, info.name, info.queue) == ("ended", "cancelled", "stored.double", "later")
    assert info.meta == META
    assert info.dispatched_at <= info.ended_at
