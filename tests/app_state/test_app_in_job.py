"""A job that calls the app factory gets a warning."""

from flask import Flask


def test_a_job_that_creates_an_app_succeeds_and_is_logged_once(jobs_shop, caplog):
    jobs = jobs_shop.jobs
    mail = jobs.task("mail")(lambda: jobs.init_app(Flask("inner")))
    jobs.init_app(Flask("outside"))

    for _ in range(2):
        jobs.dispatch(mail())
        jobs.work_one().assert_done()

    assert ["The job mail" in message for message in caplog.messages if "[app-in-job]" in message] == [True]
