"""Stored rate limit turns open in every later release: those of 0.5.0, which count as starts, and the current ones."""

from datetime import UTC, datetime
from pathlib import Path

import pytest
import time_machine

from tests.stored.shop import db, jobs, note_paced
from tests.stored.test_stored_jobs import on_redis, on_sqlite
from tests.support.stores import drain

pytestmark = pytest.mark.parametrize("example", ["turns-0.5", "turns"])


@pytest.fixture(params=[on_sqlite, on_redis], autouse=True)
def _stored(request, example, tmp_path):
    """Open the example that `python -m tests.stored.write FOLDER --turns` wrote."""
    with request.param(Path(__file__).with_name(example), tmp_path) as app, app.app_context():
        app.testing = True
        yield
        jobs.driver().close()
        db.engine.dispose()


def count_starts(hour):
    with time_machine.travel(datetime(2126, 1, 1, hour, 1, tzinfo=UTC), tick=False):
        return sum(result.delay is None for result in drain(jobs))


def test_stored_jobs_start_in_their_turns_and_a_new_job_goes_last():
    jobs.dispatch(note_paced("new"))

    assert [count_starts(hour) for hour in range(6)] == [0, 2, 2, 2, 1, 0]


def test_stored_jobs_that_have_missed_their_turns_start_within_the_limit():
    assert [count_starts(hour) for hour in range(2, 6)] == [2, 2, 2, 0]
