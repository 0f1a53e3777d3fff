"""Releases that use no attempt: `release(spend_attempt=False)`, and a circuit that obeys Retry-After."""

import json
import time
from datetime import UTC, datetime, timedelta, timezone

import httpx
import pytest
from werkzeug.http import http_date

from flask_jobs import FailOnException, ReleaseJob, ThrottlesExceptions, WithoutOverlapping, current_job
from tests.docs.pages import ROOT, python_blocks
from tests.support.apps import note
from tests.support.stores import DAY, QUEUED, SQL, add, command, committed, drain, on


class Busy(Exception):
    """A 429, whose argument is its Retry-After header."""


def circuit(**options):
    return ThrottlesExceptions("api", when=Busy, retry_after=lambda error: error.args[0], **options)


def release():
    current_job.release(30, spend_attempt=False)


def refuse(retry_after=30):
    raise Busy(retry_after)


each_way = pytest.mark.parametrize("give_way", [release, refuse])


def work_for(rounds, jobs, travel):
    for _ in range(rounds):
        drain(jobs)
        travel(31)


@on(*QUEUED)
@each_way
def test_a_job_keeps_its_only_attempt_and_its_completed_steps(shop, jobs, travel, give_way):
    def call():
        note("call")
        add(shop, "saved")
        shop.session.flush()
        if len(shop.noted) <= 22:  # more releases than a history keeps
            give_way()

    @jobs.task("sync", max_attempts=1, middleware=[circuit()])
    def sync():
        current_job.step("prepare", note, "prepare")
        current_job.step("call", call)

    sent = jobs.dispatch(sync())
    work_for(22, jobs, travel)

    assert jobs.find_job(sent).outcome == "succeeded"
    assert (shop.noted.count("prepare"), committed(shop)) == (1, ["saved"])


@on(*SQL)
@each_way
def test_an_atomic_job_rolls_back_and_frees_its_lock(shop, jobs, give_way):
    lock = WithoutOverlapping("account", shared=True)
    other = jobs.task("other", middleware=[lock])(lambda: None)

    @jobs.task("charge", atomic=True, max_attempts=1, middleware=[lock, circuit()])
    def charge():
        add(shop, "charged")
        shop.session.flush()
        give_way()

    jobs.dispatch_many([charge(), other()])

    jobs.work_one().assert_released(30)
    jobs.work_one().assert_done()
    assert committed(shop) == []


@each_way
@pytest.mark.parametrize(
    ("options", "outcome"),
    [({"retry_until": 100}, "failed"), ({"max_releases": 2}, "failed"), ({"expires": 100}, "expired"), ({}, None)],
)
def test_only_deadlines_and_max_releases_bound_the_releases(jobs, travel, give_way, options, outcome):
    sent = jobs.dispatch(jobs.task("call", middleware=[circuit()], **options)(lambda: give_way())())

    work_for(6, jobs, travel)

    assert jobs.find_job(sent).outcome == outcome


@on(*QUEUED)
@each_way
def test_a_job_that_has_committed_work_does_not_expire(shop, jobs, travel, give_way):
    @jobs.task("call", expires=10, middleware=[circuit()])
    def call():
        note("call")
        if len(shop.noted) == 1:
            shop.add_order("begun")
        if len(shop.noted) < 23:
            give_way()

    sent = jobs.dispatch(call())
    work_for(23, jobs, travel)

    assert jobs.find_job(sent).outcome == "succeeded"


@pytest.mark.parametrize(("give_way", "cause"), [(release, "keeps releasing itself"), (refuse, "breaker is open")])
def test_a_job_that_is_released_forever_raises_a_finding(shop, jobs, travel, give_way, cause):
    jobs.dispatch(jobs.task("call", middleware=[circuit()])(lambda: give_way())())

    work_for(25, jobs, travel)
    drain(jobs)

    (finding,) = json.loads(command(shop, "status", "--json"))["findings"]
    assert cause in finding["problem"]


def test_raising_release_job_in_the_body_still_uses_an_attempt(jobs):
    @jobs.task("call", max_attempts=1)
    def call():
        raise ReleaseJob(30, spend_attempt=False)

    jobs.run(call()).assert_failed()


@pytest.mark.parametrize(
    ("value", "delay"),
    [
        ("120", 120),
        (" 1.5 ", 1.5),
        ("0", 1),
        (timedelta(minutes=1), 60),
        ("in five minutes, as a date", 300),
        ("Wed, 21 Oct 2015 07:28:00 GMT", 1),
        ("Fri, 31 Dec 9999 23:59:59 GMT", DAY),
        ("9" * 30, DAY),
        (30 * DAY, DAY),
        (1e9, DAY),
        pytest.param(10**400, DAY, id="too large for a float"),
        ("Dec 31, 2999 11:00:00 GMT", DAY),
        ("120, 120", 120),
        ("5,120", 120),
        (1_445_412_480, 1),
        *((unreadable, 7) for unreadable in (None, "", "soon", "nan", "inf", -1, [30], "30, soon")),
        (datetime.fromisoformat("2100-01-01 12:00"), 7),
    ],
)
def test_retry_after_is_bounded_and_an_unreadable_value_is_an_ordinary_error(jobs, value, delay):
    value = http_date(time.time() + 300) if delay == 300 else value

    result = jobs.run(jobs.task("call", backoff=7, middleware=[circuit()])(lambda: refuse(value))())

    result.assert_released(delay, delta=0.1)
    assert isinstance(result.error, Busy) == (delay == 7)


@pytest.mark.parametrize(
    "spell",
    [
        int,
        float,
        str,
        lambda end: datetime.fromtimestamp(end, UTC),
        lambda end: datetime.fromtimestamp(end, timezone(timedelta(hours=-5))),
        lambda end: f"{end}, {end}",
        lambda end: f"{http_date(end - 100)}, {http_date(end)}",
        lambda end: f"30, {http_date(end)}",
    ],
)
def test_retry_after_can_name_the_moment_at_which_the_pause_ends(jobs, spell):
    value = spell(int(time.time()) + 300)

    result = jobs.run(jobs.task("call", backoff=7, middleware=[circuit()])(lambda: refuse(value))())

    result.assert_released(300, delta=1)


def test_the_recipe_of_the_guide_stops_calling_an_api_that_hangs(shop, jobs, travel):
    (recipe,) = (block for block in python_blocks(ROOT / "docs/guides/calling-apis.md") if "guards = " in block)
    names = {"httpx": httpx, "ThrottlesExceptions": ThrottlesExceptions, "FailOnException": FailOnException}
    exec(recipe, names)

    @jobs.task("translate", middleware=names["guards"], backoff=DAY)
    def translate():
        note("call")
        travel(10)
        raise httpx.ReadTimeout("timed out")

    jobs.dispatch_many([translate() for _ in range(20)])
    drain(jobs)

    assert len(shop.noted) == 3


@on(*QUEUED)
def test_one_refusal_holds_back_all_jobs_with_the_key_and_is_reported_once(shop, jobs, travel):
    reported = []
    refused = jobs.task("refused", middleware=[circuit(report=reported.append)])(lambda: shop.noted or refuse(600))
    other = jobs.task("other", middleware=[ThrottlesExceptions("api")])(lambda: note("other"))
    jobs.dispatch_many([refused(), refused(), other()])

    delays = [result.delay for result in drain(jobs)]
    note("the service is back")
    travel(601)
    drain(jobs)

    assert (delays, len(reported)) == (pytest.approx([600] * 3), 1)
    assert shop.noted == ["the service is back", "other"]


@pytest.mark.parametrize(("own_pause", "delay"), [(0, 600), (5, 600), (900, 900)])
def test_a_job_that_was_already_running_can_only_extend_a_pause(jobs, own_pause, delay):
    call = jobs.task("call", backoff=DAY, middleware=[circuit()])(lambda retry_after: refuse(retry_after))

    @jobs.task("slow", middleware=[circuit()])
    def slow():
        jobs.work_one()  # another worker's job is refused meanwhile
        if own_pause:
            refuse(own_pause)

    jobs.dispatch_many([call(None), slow(), call(600), call(1)])

    drain(jobs)[-1].assert_released(delay)


def test_a_job_that_cannot_outwait_its_own_refusal_is_not_said_to_have_never_run(shop, jobs):
    sent = jobs.dispatch(jobs.task("call", retry_until=60, middleware=[circuit()])(lambda: refuse(7_200))())
    drain(jobs)

    assert "without using an attempt" in command(shop, "explain", sent.id)
