"""A step keeps its outcome if a deploy or a time limit changes how often a resumed job tries it."""

import time
from contextlib import suppress

import pytest

from flask_jobs import JobInterrupted, current_job
from tests.records.test_caught_errors import Declined, Gateway, fail_with
from tests.support.apps import Order
from tests.support.stores import DAY, QUEUED, SQL, drain, on, wake, warnings_besides_sleep


def try_to_charge(gateway, tries, pause=None):
    for _ in range(tries):
        with suppress(Declined):
            current_job.step("charge", gateway.charge)
            return True
        if pause is not None:
            current_job.sleep("back off", pause)
    return False


def pass_days(jobs, travel, days):
    for _ in range(days):
        drain(jobs)
        travel(DAY + 60)


GIVING_UP = {
    "step": lambda: current_job.step("cancel", current_job.fail, "cancelled"),
    "sleep": lambda: current_job.sleep("later", 100 * DAY),
    "check": lambda: current_job.wait_until("transfer", bool, timeout=None),
    "cursor": lambda: current_job.cursor("reminders", start=0).commit(1),
    "return": lambda: None,
    "raise": lambda: fail_with(RuntimeError("unpaid")),
    "fail": lambda: current_job.fail("unpaid"),
    "release": lambda: current_job.release(100 * DAY),
    "delete": lambda: current_job.delete(),
}


@on(*QUEUED)
@pytest.mark.parametrize("give_up", GIVING_UP)
def test_a_completed_step_returns_its_value_despite_fewer_tries(jobs, travel, caplog, give_up):
    gateway, tries = Gateway(refusals=2), [3]

    @jobs.task("collect", max_attempts=1, keep_result=60)
    def collect():
        if not try_to_charge(gateway, tries[-1]):
            return GIVING_UP[give_up]()
        current_job.sleep("delivery", DAY)
        return "shipped"

    jobs.dispatch(collect())
    pass_days(jobs, travel, 1)
    tries.append(2)

    assert (drain(jobs)[-1].value, gateway.calls) == ("shipped", 3)
    assert ["It restarts" in each for each in warnings_besides_sleep(caplog)] == [True]


@on(*SQL)
def test_an_atomic_job_commits_nothing_when_it_gives_up_on_a_completed_step(shop, jobs, travel):
    gateway, tries = Gateway(refusals=2), [3]

    @jobs.task("collect", atomic=True)
    def collect():
        if is_paid := try_to_charge(gateway, tries[-1]):
            current_job.sleep("delivery", DAY)
        shop.session.add(Order(state="shipped" if is_paid else "cancelled"))

    jobs.dispatch(collect())
    pass_days(jobs, travel, 1)
    tries.append(1)
    drain(jobs)

    assert [order.state for order in shop.session.query(Order)] == ["shipped"]


@on(*QUEUED)
@pytest.mark.parametrize("pause", [None, DAY])
@pytest.mark.parametrize("fallback", ["step", "check", "cursor"])
def test_more_tries_do_not_run_a_step_that_the_job_has_given_up(jobs, travel, caplog, pause, fallback):
    gateway, tries = Gateway(), [2]

    @jobs.task("collect")
    def collect():
        try_to_charge(gateway, tries[-1], pause)
        if fallback == "step":
            current_job.step("invoice", int)
        else:
            GIVING_UP[fallback]()
        current_job.sleep("delivery", 100 * DAY)

    sent = jobs.dispatch(collect())
    pass_days(jobs, travel, 3)
    calls = gateway.calls
    tries.append(4)
    wake(jobs, sent)
    pass_days(jobs, travel, 3)

    assert (gateway.calls, jobs.find_job(sent).error) == (calls, None)
    assert caplog.text.count("more often") == 1


@on(*QUEUED)
def test_more_tries_do_not_run_a_step_whose_fallback_was_interrupted(jobs):
    gateway, tries = Gateway(refusals=2), [2]

    def invoice():
        if tries == [2]:
            tries.append(3)
            raise JobInterrupted

    @jobs.task("collect")
    def collect():
        if not try_to_charge(gateway, tries[-1]):
            current_job.step("invoice", invoice)

    jobs.dispatch(collect())
    drain(jobs)[-1].assert_done()

    assert gateway.calls == 2


@on("sqlite")
@pytest.mark.parametrize("pause", [None, 0])
def test_more_tries_do_not_run_a_step_after_a_crash_in_its_fallback(jobs, pause):
    gateway, tries = Gateway(refusals=2), [2]

    @jobs.task("collect")
    def collect():
        if not try_to_charge(gateway, tries[-1], pause):
            current_job.step("invoice", tries.append, 3)

    jobs.run(collect(), crash_at="invoice").assert_done()

    assert gateway.calls == 2


@on(*QUEUED)
def test_a_job_that_is_still_in_its_loop_gets_the_added_tries(jobs, travel):
    gateway, tries = Gateway(refusals=4), [2]

    @jobs.task("collect", keep_result=100 * DAY)
    def collect():
        if tries == [2]:
            current_job.step("removed by the deploy", int)
        return try_to_charge(gateway, tries[-1], DAY)

    sent = jobs.dispatch(collect())
    pass_days(jobs, travel, 2)
    tries.append(5)
    pass_days(jobs, travel, 4)

    assert (jobs.find_job(sent).value, gateway.calls) == (True, 5)


@on(*QUEUED)
def test_a_step_is_retried_between_the_tries_of_a_completed_step(jobs):
    gateways = {"a": Gateway(refusals=1), "b": Gateway(refusals=2)}

    @jobs.task("collect", backoff=0)
    def collect():
        left = dict(gateways)
        for name in "abab":
            with suppress(Declined, KeyError):
                current_job.step(name, left[name].charge)
                del left[name]
        assert not left

    jobs.dispatch(collect())
    _, second = drain(jobs)

    second.assert_done()
    assert [each.calls for each in gateways.values()] == [2, 3]


@on(*QUEUED)
@pytest.mark.parametrize("sleeps", [False, True])
def test_an_endless_loop_around_a_given_up_step_fails_the_job(jobs, travel, sleeps):
    gateway, tries = Gateway(refusals=1), [1]

    @jobs.task("collect", timeout=DAY)
    def collect():
        for _ in range(tries[-1]):
            try_to_charge(gateway, 1, 0 if sleeps else None)
            travel(0 if sleeps else 0.25)
        current_job.step("invoice", int)
        current_job.sleep("delivery", DAY)

    sent = jobs.dispatch(collect())
    pass_days(jobs, travel, 1)
    tries.append(200)
    drain(jobs)

    assert (jobs.find_job(sent).outcome, gateway.calls) == ("failed", 1)
    assert "gave it up and went on to 'invoice'" in jobs.find_job(sent).error


@on(*QUEUED)
@pytest.mark.parametrize("adds_sleep", [False, True])
def test_a_loop_with_a_time_limit_may_make_many_extra_tries(jobs, travel, adds_sleep):
    gateway, sleeps = Gateway(), [False]

    def charge():
        travel(50)
        gateway.charge()

    @jobs.task("collect", timeout=DAY)
    def collect():
        deadline = time.time() + 40
        while time.time() < deadline:
            with suppress(Declined):
                current_job.step("charge", charge)
            travel(0.25)
        if sleeps[-1]:
            current_job.sleep("grace period", DAY)
        current_job.wait_until("transfer", bool, timeout=None)

    sent = jobs.dispatch(collect())
    pass_days(jobs, travel, 2)
    sleeps.append(adds_sleep)
    pass_days(jobs, travel, 3)

    assert (jobs.find_job(sent).state, jobs.find_job(sent).error, gateway.calls) == ("waiting", None, 1)


@on(*QUEUED)
def test_a_wait_added_above_a_longer_loop_does_not_revive_its_step(jobs, travel):
    gateway, tries = Gateway(refusals=1), [1]

    @jobs.task("collect")
    def collect():
        if tries[-1] > 1:
            current_job.wait_until("approval", bool, timeout=DAY)
        if not try_to_charge(gateway, tries[-1]):
            current_job.step("invoice", int)
        current_job.sleep("delivery", DAY)

    sent = jobs.dispatch(collect())
    pass_days(jobs, travel, 1)
    tries.append(2)
    pass_days(jobs, travel, 2)

    assert (jobs.find_job(sent).outcome, gateway.calls) == ("succeeded", 1)
