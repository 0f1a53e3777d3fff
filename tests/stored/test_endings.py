"""The note about a cancelled job stays readable. Never regenerate `ending-0.5.json`."""

from __future__ import annotations

import json
from pathlib import Path

from flask import Flask

from flask_jobs import Jobs
from flask_jobs.app_state import current_state
from flask_jobs.driver.notes import Note


def test_an_ending_without_progress_is_readable():
    note = Note(**json.loads(Path(__file__).with_name("ending-0.5.json").read_text()), seconds=3_600)
    app = Flask("shop")
    app.config.update(SECRET_KEY="key", JOBS_DEFAULT="fake")
    jobs = Jobs(app)

    with app.app_context():
        current_state().connections.driver("fake").write_notes([note])
        info = jobs.find_job(note.key)

        assert (info.reason, info.meta, info.progress) == ("cancelled", {"owner": 7}, None)
