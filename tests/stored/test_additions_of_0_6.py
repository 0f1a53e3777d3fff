"""What 0.6.0 added to notes, histories, errors and the recovery log stays readable. Never regenerate its example."""

import json
from pathlib import Path

import pytest
from flask import Flask

from flask_jobs import Jobs
from flask_jobs.dispatch.recovery import read_record
from flask_jobs.driver import history
from flask_jobs.driver.envelope import ErrorRecord
from flask_jobs.driver.error_codes import code_of
from flask_jobs.driver.holds import HoldCause, booked_limits, hold_of, outage_began_at
from flask_jobs.driver.notes import Note
from flask_jobs.operations.notes.control_commands import read_commands

STORED = json.loads(Path(__file__).with_name("additions-0.6.json").read_text())


@pytest.fixture
def jobs():
    app = Flask("shop")
    app.config.update(SECRET_KEY="key", JOBS_DEFAULT="fake")
    jobs = Jobs(app)
    with app.app_context():
        jobs.driver().write_notes([Note(**STORED[name], seconds=3_600) for name in ("ending", "cancellation")])
        yield jobs


def test_an_ended_job_keeps_its_progress(jobs):
    progress = jobs.find_job(STORED["ending"]["key"]).progress

    assert (progress.done, progress.total, progress.message) == (3, 4, "pages")


def test_a_running_job_is_still_to_be_cancelled(jobs):
    (request,) = read_commands(jobs.driver()).stops.values()

    assert request.cancels
    assert read_record(STORED["recovery"]).running


def test_an_outage_keeps_its_cause_and_start():
    entries = history.load(STORED["outages"])

    causes = [HoldCause.DATABASE_UNREACHABLE, HoldCause.OUT_OF_CONNECTIONS, HoldCause.STORE_UNAVAILABLE]
    assert list(map(hold_of, entries)) == causes
    assert set(map(outage_began_at, entries)) == {1_799_999_940}


def test_releases_by_a_job_and_by_its_call_limit_are_recognised():
    assert hold_of(history.load(STORED["own release"])[-1]) is HoldCause.OWN_RELEASE
    assert booked_limits(history.load(STORED["limited call"])).limiter == "api"


def test_an_error_keeps_its_code():
    assert code_of(ErrorRecord(**STORED["error"])) == "HTTP 401"
