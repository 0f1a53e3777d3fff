"""Each job starts with a clean session, and what a job does to its session does not affect the queue."""

from __future__ import annotations

import sqlite3
from typing import Any

import pytest

from flask_jobs import Job
from tests.support.faults.app import Gated, Row, Violate, db, forget_to_commit, leave_open, read_and_write
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


@pytest.fixture
def seeded_site(site: Site) -> Site:
    with site.app.app_context():
        db.session.add(Row(id=1, text="first", number=1))
        db.session.commit()
    site.environment["FAULTS_TEARDOWN"] = "1"
    return site


def session_states(site: Site) -> list[dict[str, Any]]:
    """Return the session state that each `read_and_write` job saw, in order."""
    keys = ("known", "in_transaction", "level", "number", "texts")
    return [{key: line[key] for key in keys} for line in site.ledger("end") if "texts" in line]


@pytest.mark.parametrize(
    ("bad_job", "fails"),
    [
        (Violate(swallow=False), 1),
        (Violate(swallow=True), 0),
        (forget_to_commit("never"), 0),
        (leave_open(), 0),
    ],
    ids=["raises in a flush", "swallows the error of a flush", "forgets to commit", "leaves its transaction open"],
)
def test_a_dirty_session_does_not_leak_into_the_next_job(seeded_site: Site, bad_job: Job, fails: int) -> None:
    seeded_site.dispatch(read_and_write("a"), bad_job, read_and_write("b"), bad_job, read_and_write("c"))

    worker = seeded_site.work("--stop-when-empty")

    assert worker.wait() == 0
    clean = {"known": 0, "in_transaction": False, "level": "SERIALIZABLE", "number": 1}
    assert session_states(seeded_site) == [
        {**clean, "texts": ["first"]},
        {**clean, "texts": ["a", "first"]},
        {**clean, "texts": ["a", "b", "first"]},
    ]
    assert seeded_site.sizes() == (0, 0, 0, 2 * fails)
    assert len(seeded_site.ledger("violated")) == (2 if isinstance(bad_job, Violate) else 0)
    assert {line["level"] for line in seeded_site.ledger("isolation")} <= {"READ UNCOMMITTED"}
    assert len([line for line in worker.lines("ERROR") if "failed:" in line]) == 2 * fails
    assert worker.log.count("RuntimeError: broken off") == 5


def test_the_next_job_sees_changes_made_by_another_connection(seeded_site: Site) -> None:
    seeded_site.dispatch(read_and_write("a"), Gated("pause"), read_and_write("b"))
    worker = seeded_site.work("--stop-when-empty")
    wait_until(lambda: seeded_site.ledger("begin", label="pause"))

    connection = sqlite3.connect(seeded_site.folder / "app.sqlite", timeout=5)
    connection.execute("UPDATE row SET number = 7 WHERE id = 1")
    connection.commit()
    connection.close()
    seeded_site.open_gate("pause", 1)

    assert worker.wait() == 0
    assert [(line["number"], line["known"]) for line in session_states(seeded_site)] == [(1, 0), (7, 0)]
