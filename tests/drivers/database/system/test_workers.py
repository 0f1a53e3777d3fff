"""Real workers on PostgreSQL and MariaDB, with terminated sessions or with the app's data in another database."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from tests.drivers.database.system.test_outages import end_all_sessions
from tests.support.faults.app import Count, Gated, Row, db, jobs
from tests.support.processes import wait_until


@pytest.fixture
def site_on_server(site, engine):
    """An app that stores its jobs on the server and its own data in SQLite."""
    site.connection["url"] = engine.url.render_as_string(hide_password=False)
    return site


def test_a_worker_continues_after_its_sessions_are_terminated_during_a_job(site_on_server, engine):
    site = site_on_server
    site.open_gate("quick", 1)
    ids = site.dispatch(Gated("long"), *(Gated("quick") for _ in range(20)))
    worker = site.work("--stop-when-empty")
    wait_until(lambda: site.ledger("begin"))

    end_all_sessions(engine)
    site.open_gate("long", 1)

    assert worker.wait() == 0, worker.log
    assert sorted(line["job"] for line in site.ledger("end")) == sorted(ids)
    assert {line["attempt"] for line in site.ledger("end")} == {1}
    assert len(worker.lines("WARNING") + worker.lines("ERROR")) <= 5, worker.log


@pytest.mark.release
def test_a_job_sees_data_committed_to_another_database(site_on_server):
    site = site_on_server
    worker = site.work().started()
    with site.app.app_context():
        for number in range(20):
            row = Row(text=str(number))
            db.session.add(row)
            db.session.flush()
            dispatched = jobs.dispatch(Count(row.id))
            assert jobs.driver().find(dispatched.id) is None
            db.session.commit()

    wait_until(lambda: len(site.ledger("end")) == 20)

    assert {line["attempt"] for line in site.ledger("begin")} == {1}
    with site.app.app_context():
        assert list(db.session.scalars(sa.select(Row.number))) == [1] * 20
    assert worker.lines("WARNING") == []
