"""What 0.7.0 added to notes, histories and errors stays readable. Never regenerate its example."""

import json
from pathlib import Path

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Jobs
from flask_jobs.app_state import BoundConnection
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import history
from flask_jobs.driver.envelope import ErrorRecord
from flask_jobs.driver.error_codes import database_server_of
from flask_jobs.driver.holds import HoldCause, hold_of, pause_of_failure
from flask_jobs.driver.notes import Note
from flask_jobs.supervisor.outages import OutageWatch

STORED = json.loads(Path(__file__).with_name("additions-0.7.json").read_text())


@pytest.fixture
def app():
    app = Flask("shop")
    app.config.update(SECRET_KEY="key", JOBS_DEFAULT="fake", SQLALCHEMY_DATABASE_URI="sqlite://")
    return app


@pytest.fixture
def jobs(app):
    db = SQLAlchemy(app)
    jobs = Jobs(app)

    @jobs.model("user")
    class User(db.Model):
        id = db.Column(db.Integer, primary_key=True)

    @jobs.schedule("0 9 * * *", for_each=User, name="summary")
    @jobs.task("summary")
    def send_summary(user):
        pass

    with app.app_context():
        jobs.driver().write_notes([Note(**STORED[name], seconds=3_600) for name in ("schedule", "run", "recovery")])
        yield jobs
        db.engine.dispose()


def test_a_run_keeps_its_number_of_jobs(app, jobs):
    listed = app.test_cli_runner().invoke(jobs_cli, ["schedules", "--json"])

    (schedule,) = json.loads(listed.stdout)["schedules"]
    assert [run["jobs"] for run in schedule["runs"]] == [3]


def test_a_new_leader_knows_of_a_recent_outage(jobs):
    bound = BoundConnection(jobs.state, jobs.state.connections.settings(None), jobs.driver())

    assert OutageWatch(bound).is_catching_up()


def test_the_release_of_a_remote_task_is_recognised():
    assert hold_of(history.load(STORED["remote"])[-1]) is HoldCause.REMOTE


def test_a_staggered_retry_keeps_its_delay():
    (entry,) = history.load(STORED["staggered retry"])

    assert entry.until - entry.at == 1_800


def test_an_error_keeps_its_circuit():
    circuit = pause_of_failure(ErrorRecord(**STORED["circuit"]))

    assert circuit.quoted_key == "'api'"
    assert circuit.pause == "until 2026-12-31T15:57:17Z, as the service asked"


def test_an_error_keeps_its_database_server():
    assert database_server_of(ErrorRecord(**STORED["connection"])) == "127.0.0.1:56467"
