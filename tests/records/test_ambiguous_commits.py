"""A commit can raise after the database has applied it, for example when the connection drops before the reply."""

from __future__ import annotations

import sqlalchemy as sa

from flask_jobs import current_job
from tests.support.apps import Order


def test_an_atomic_step_succeeds_if_its_commit_took_effect_but_raised(jobs_shop, monkeypatch, caplog):
    jobs, session, dialect = jobs_shop.jobs, jobs_shop.session, jobs_shop.engine.dialect
    do_commit = dialect.do_commit

    def commit_and_lose_the_reply(connection):
        monkeypatch.setattr(dialect, "do_commit", do_commit)
        do_commit(connection)
        raise ConnectionResetError("the reply to COMMIT was lost")

    def reserve():
        jobs_shop.session.add(Order(state="reserved"))
        monkeypatch.setattr(dialect, "do_commit", commit_and_lose_the_reply)
        return "A-17"

    @jobs.task("checkout", atomic=True, keep_result=60, max_attempts=1)
    def checkout():
        return current_job.step("reserve", reserve)

    job_id = jobs.dispatch(checkout()).id

    jobs.work_one().assert_released()  # the session is stale, so the job resumes after the step
    jobs.work_one().assert_done()

    assert "raised an error but took effect" in caplog.text
    assert jobs.find_job(job_id).value == "A-17"
    assert session.scalars(sa.select(Order.state)).all() == ["reserved"]
