"""A job that swallows its timeout or a shutdown succeeds, with a warning."""

import threading
import time
from contextlib import suppress

import pytest

from flask_jobs import Access, JobInterrupted, current_job
from flask_jobs.cli import jobs_cli
from flask_jobs.execution.timeouts import SignalTimer, ThreadTimer

NAME = "swallowed-interruption"


def hang():
    while True:
        time.sleep(0.01)


def export():
    with suppress(BaseException):
        current_job.progress(1, 2)
        hang()


@pytest.mark.parametrize("options", [{}, {"keep_result": 60}, {"atomic": True}], ids=str)
def test_the_warning_is_logged_and_shown_on_the_jobs_page(open_shop, caplog, options):
    shop = open_shop()
    shop.app.register_blueprint(shop.jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    task = shop.jobs.task("export", timeout=0.5, **options)(export)
    with shop.context():
        sent = shop.jobs.dispatch(task())
        shop.jobs.work_one()
        info = shop.jobs.find_job(sent)

    assert (info.outcome, info.progress.done) == ("succeeded", 1)
    assert caplog.text.count(f"[{NAME}]") == 1
    assert "It caught JobTimeout" in shop.app.test_client().get(f"/ops/jobs/{sent.id}").text
    assert "It caught JobTimeout" in shop.app.test_cli_runner().invoke(jobs_cli, ["show", sent.id]).output


@pytest.mark.parametrize("threads", ["1", "2"])
def test_a_worker_warns_only_about_the_job_that_swallowed_its_timeout(jobs_shop, caplog, threads):
    jobs = jobs_shop.jobs
    sent = jobs.dispatch(jobs.task("export", timeout=0.5)(export)())
    jobs.dispatch(jobs.task("quick")(lambda: None)())

    jobs_shop.app.test_cli_runner().invoke(jobs_cli, ["work", "--stop-when-empty", "--threads", threads])

    assert [sent.id in message for message in caplog.messages if NAME in message] == [True]


@pytest.mark.parametrize("silenced", [[], [NAME]])
def test_the_fake_warns_unless_the_warning_is_silenced(open_shop, caplog, silenced):
    shop = open_shop(JOBS_SILENCED_CHECKS=silenced)
    with shop.context(), shop.jobs.fake() as queue:
        shop.jobs.dispatch(shop.jobs.task("export", timeout=0.5)(export)())
        queue.drain(raise_errors=True)

    assert (f"[{NAME}]" in caplog.text) == (not silenced)


@pytest.mark.parametrize("kind", [SignalTimer, ThreadTimer])
def test_a_timer_returns_a_swallowed_shutdown(kind):
    def body():
        with suppress(BaseException):
            timer.interrupt()
            if kind is ThreadTimer:
                threading.Timer(0.05, timer.tick).start()
            hang()

    with kind() as timer:
        assert timer(0, lambda: None) is None
        assert isinstance(timer(0, body), JobInterrupted)
