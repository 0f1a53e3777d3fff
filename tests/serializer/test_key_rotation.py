"""Changing SECRET_KEY while workers with the old key are still running."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, Note

Rotation = tuple[InProcessShop, InProcessShop, str]


@pytest.fixture
def rotation(open_shop: Callable[..., InProcessShop]) -> Rotation:
    """The old and new apps, sharing one database, and the id of a job signed with the new key."""
    old = open_shop(SECRET_KEY="old")
    new = open_shop(url=old.url, SECRET_KEY="new", SECRET_KEY_FALLBACKS=["old"])
    with new.context():
        return old, new, new.jobs.dispatch(Note("invoice")).id


def test_an_old_worker_releases_the_job_and_a_new_worker_runs_it(rotation: Rotation) -> None:
    old, new, job_id = rotation

    with old.context():
        old.work()
        released = old.driver().find(job_id)
        explained = old.app.test_cli_runner().invoke(jobs_cli, ["explain", job_id]).output
    with new.context():
        new.driver().promote(job_id)
        new.work()

    assert (old.noted, new.noted) == ([], ["invoice"])
    assert released.counters.attempts == 0
    assert "could not verify the job's signature" in explained


def test_unverifiable_job_fails_after_ten_releases_without_running(rotation: Rotation) -> None:
    old, _, job_id = rotation

    with old.context():
        old.work()
        for _ in range(10):
            assert old.driver().promote(job_id)
            old.work()
        failed = old.driver().find_failed(job_id)

    assert failed.error.type == "flask_jobs.errors.MalformedEnvelope"
    assert old.noted == []


def test_worker_with_the_new_key_as_a_fallback_runs_the_job_immediately(
    rotation: Rotation, open_shop: Callable[..., InProcessShop]
) -> None:
    prepared = open_shop(url=rotation[0].url, SECRET_KEY="old", SECRET_KEY_FALLBACKS=["new"])

    with prepared.context():
        prepared.work()

    assert prepared.noted == ["invoice"]
