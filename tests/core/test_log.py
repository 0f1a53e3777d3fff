"""Log output at each level."""

from __future__ import annotations

import logging
import os
import re
import runpy
from pathlib import Path

import pytest

from flask_jobs import Job, Limit, RateLimited
from flask_jobs._internal import log
from tests.support.apps import InProcessShop, Note, Ship


class Bank:
    def charge(self) -> None:
        raise ConnectionError("the bank does not answer")


class Charge(Job):
    max_attempts = 2
    backoff = 0

    def handle(self) -> None:
        Bank().charge()


class News(Job):
    def middleware(self) -> list[RateLimited]:
        return [RateLimited("news")]

    def handle(self) -> None:
        pass


def log_lines(caplog: pytest.LogCaptureFixture, level: str) -> list[str]:
    """Return the log lines at or above `level`, each prefixed with its level and `*` if it has a traceback."""
    records = [each for each in caplog.records if each.levelno >= logging.getLevelNamesMapping()[level]]
    lines = [f"{each.levelname}{'*' * bool(each.exc_info)} {each.getMessage()}" for each in records]
    return [re.sub(r"\d\S* s\b|\d{4}-\S+Z", "… s", re.sub(r"\[job:\S+ ", "", line)) for line in lines]


def test_log_output_matches_the_expected_lines_at_each_level(
    jobs_shop: InProcessShop, caplog: pytest.LogCaptureFixture
) -> None:
    shop = jobs_shop
    shop.jobs.register("charge")(Charge)
    shop.jobs.register("news")(News)
    shop.jobs.limiter("news", lambda job: Limit(1, seconds=10**9))
    caplog.set_level(logging.DEBUG, "flask_jobs")

    for job in (Note("thanks"), Charge(), News(), News()):
        shop.jobs.dispatch(job)
    shop.jobs.cancel(shop.jobs.dispatch(Ship(shop.add_order()), delay=60).id)
    shop.work()

    error = "ERROR* charge (queue default, attempt 2) failed: ConnectionError: the bank does not answer"
    retried = (
        "WARNING* charge (queue default, attempt 1) released, due in … s: ConnectionError: the bank does not answer"
    )
    limit = "the limit 'news' of 1 in … s is exhausted; the job is rescheduled for … s"
    assert log_lines(caplog, "ERROR") == [error]
    assert log_lines(caplog, "WARNING") == [retried, error]
    assert log_lines(caplog, "INFO") == [
        "INFO ship (queue default) cancelled [row:order:1]",
        "INFO worker started on database (queues default)",
        "INFO note (queue default, attempt 1) succeeded in … s",
        retried,
        "INFO news (queue default, attempt 1) succeeded in … s",
        error,
        f"INFO news (queue default, attempt 1) released, due in … s: {limit}",
        "INFO worker stopping on database: no jobs are due",
    ]
    assert [line for line in log_lines(caplog, "DEBUG") if "news" in line] == [
        "DEBUG news (queue default) dispatched",
        "DEBUG news (queue default) dispatched",
        "DEBUG news (queue default, attempt 1) running, … s after it was due",
        "INFO news (queue default, attempt 1) succeeded in … s",
        "DEBUG news (queue default, attempt 1) running, … s after it was due",
        f"INFO news (queue default, attempt 1) released, due in … s: {limit}",
    ]


def test_failure_in_a_file_changed_since_startup_suggests_a_restart(
    jobs_shop: InProcessShop, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    payments = tmp_path / "payments.py"
    payments.write_text("def pay():\n    raise KeyError('amount')\n")
    os.utime(payments, (0, 0))
    pay = runpy.run_path(str(payments))["pay"]

    @jobs_shop.jobs.task("pay", max_attempts=1)
    def pay_later() -> None:
        pay()

    jobs_shop.jobs.dispatch(pay_later())
    jobs_shop.work()
    payments.write_text("def pay():\n    return 'paid'\n")
    jobs_shop.jobs.dispatch(pay_later())
    jobs_shop.work()

    before, after = log_lines(caplog, "ERROR")
    assert before == "ERROR* pay (queue default, attempt 1) failed: KeyError: 'amount'"
    assert after == f"{before} ({payments} has changed since the app was loaded: restart to run the new code)"


def test_library_error_is_logged_without_a_traceback(
    jobs_shop: InProcessShop, caplog: pytest.LogCaptureFixture
) -> None:
    shop = jobs_shop
    order = shop.add_order()
    shop.jobs.dispatch(Ship(order))
    shop.session.delete(order)
    shop.session.commit()

    shop.work()

    deletion, line = log_lines(caplog, "WARNING")
    assert "its own transaction deleted" in deletion
    assert line.startswith("ERROR ship (queue default, attempt 1) failed: flask_jobs.errors.ModelNotFound: ")


def test_log_record_names_the_calling_module(caplog: pytest.LogCaptureFixture) -> None:
    logger = logging.getLogger("flask_jobs.some.module")

    log.write(logger, logging.WARNING, "written")
    log.exception(logger, "with the error that is handled")

    assert [record.module for record in caplog.records] == ["test_log"] * 2
