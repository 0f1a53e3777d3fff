"""A loop that pauses on every page cannot reuse the name of a step unnoticed."""

from contextlib import suppress
from itertools import permutations

import pytest

from flask_jobs import current_job
from tests.records.test_changed_retry_loops import pass_days
from tests.support.stores import DAY, QUEUED, on, warnings_besides_sleep

ORDERS = [order for order in permutations(["sleep", "send", "commit"]) if order.index("send") < order.index("commit")]


def run_page(cursor, page, order, send):
    actions = {
        "sleep": lambda: current_job.sleep(f"pause {page}", DAY),
        "send": lambda: send(page),
        "commit": lambda: cursor.commit(page + 1),
    }
    for action in order:
        actions[action]()


@on(*QUEUED)
@pytest.mark.parametrize("order", ORDERS, ids="-".join)
@pytest.mark.parametrize("kind", ["step", "check"])
def test_a_name_from_an_earlier_page_is_reported(jobs, travel, caplog, order, kind):
    calls = {
        "step": lambda page: current_job.step("send", str, page),
        "check": lambda page: current_job.wait_until("send", lambda: True, timeout=DAY),
    }

    @jobs.task("mail")
    def mail():
        cursor = current_job.cursor("pages", start=0)
        for page in range(cursor.value, 3):
            run_page(cursor, page, order, calls[kind])

    jobs.dispatch(mail())
    pass_days(jobs, travel, 4)

    expected = "'send' was used twice" if order[1] == "sleep" else "'send' ran on an earlier page"
    assert expected in caplog.text


@on(*QUEUED)
@pytest.mark.parametrize("order", [order for order in ORDERS if order[-1] == "commit"], ids="-".join)
def test_steps_around_and_within_nested_loops_are_not_reported(jobs, travel, caplog, order):
    sent = []

    def send_group(group):
        current_job.step(f"open {group}", int)
        cursor = current_job.cursor(f"group {group}", start=group * 2)
        for page in range(cursor.value, group * 2 + 2):
            run_page(cursor, page, order, lambda each: current_job.step(f"send {each}", sent.append, each))
        current_job.step(f"close {group}", int)

    @jobs.task("mail")
    def mail():
        count = current_job.step("count", int, 2)
        cursor = current_job.cursor("groups", start=0)
        for group in range(cursor.value, count):
            send_group(group)
            current_job.sleep(f"rest {group}", DAY)
            cursor.commit(group + 1)

    jobs.dispatch(mail())
    pass_days(jobs, travel, 7)

    assert (sent, warnings_besides_sleep(caplog)) == ([0, 1, 2, 3], [])


@on(*QUEUED)
def test_an_error_from_an_earlier_page_is_reported(jobs, travel, caplog):
    def send(page):
        with suppress(ZeroDivisionError):
            current_job.step("send", divmod, 1, page)

    @jobs.task("mail")
    def mail():
        cursor = current_job.cursor("pages", start=0)
        for page in range(cursor.value, 3):
            run_page(cursor, page, ["sleep", "send", "commit"], send)

    jobs.dispatch(mail())
    pass_days(jobs, travel, 4)

    assert "'send' ran on an earlier page" in caplog.text
