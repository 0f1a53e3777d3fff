"""The outcomes, row index and caught errors of 0.4.0 and 0.5.0 open in every later release. Never regenerate them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.stored.shop import Order, db, jobs
from tests.stored.test_lines import read_ledger
from tests.stored.test_stored_jobs import on_redis, on_sqlite

SUCCEEDED, CANCELLED, WAITING = (f"01a2b000-0000-7000-8000-00000000000{number}" for number in "678")


@pytest.fixture(params=["history-0.4", "history-0.5"])
def example(request):
    return request.param


@pytest.fixture(params=[on_sqlite, on_redis])
def stored(request, example, tmp_path):
    """An app with the example that `python -m tests.stored.write FOLDER --history` or `--responses` wrote."""
    with request.param(Path(__file__).with_name(example), tmp_path) as app, app.app_context():
        jobs.driver().keep_history = 36_500 * 86_400
        yield app
        jobs.driver().close()
        db.engine.dispose()


def test_the_jobs_of_a_row_are_found_with_their_outcomes(stored) -> None:
    found = jobs.find_jobs(db.session.get(Order, 1))

    assert {job.id: job.outcome for job in found} == {SUCCEEDED: "succeeded", CANCELLED: "cancelled", WAITING: None}


def test_a_caught_error_is_raised_again_without_running_its_step(stored) -> None:
    stored.config["IS_COLLECTED"] = True
    jobs.run_now(WAITING)

    jobs.work_one().assert_done()

    assert read_ledger(stored) == ["shipped flowers after no capacity"]


@pytest.mark.parametrize("example", ["history-0.5"])
def test_a_response_and_a_discarded_job_are_read(stored) -> None:
    stored.config["IS_ACCEPTED"] = True

    jobs.work_one("hooks").assert_done()

    assert read_ledger(stored) == ["429 7", "posted"]
    assert [job.outcome for job in jobs.find_jobs(tag="flask_jobs:discarded")] == ["discarded"]
