"""Findings for jobs that should have run and have not, on a simulated clock."""

from __future__ import annotations

import json
import random
import uuid
from dataclasses import asdict

import pytest

from flask_jobs import (
    ConcurrencyLimit,
    Limit,
    RateLimited,
    ReleaseJob,
    ThrottlesExceptions,
    WithoutOverlapping,
    current_job,
)
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.driver.locks import Holder
from flask_jobs.driver.notes import Note
from flask_jobs.operations.notes.heartbeats import RunningJob, SupervisorReport, WorkerReport
from tests.support.stores import STORES, command, drain, on


class Releases:
    def __init__(self, delay):
        self.delay = delay

    def handle(self, job, call_next):
        raise ReleaseJob(self.delay, "for customer@example.org")


def findings(shop):
    return json.loads(command(shop, "status", "--json"))["findings"]


def reserve(jobs, queue):
    (reservation,) = jobs.driver().pop([queue], uuid.uuid4().hex, Room(1)).reservations
    return reservation


def work_for(jobs, travel, seconds, *, step=5):
    for _ in range(seconds // step):
        drain(jobs)
        travel(step)
    drain(jobs)


@on(*STORES)
def test_a_job_that_polls_a_lock_is_late_from_its_first_release(shop, jobs, travel):
    lock, holder = WithoutOverlapping("customer@example.org", release_after=5), str(uuid.uuid4())
    jobs.driver().store.acquire(lock.lock_key("blocked"), Holder(holder, "receipt"), seconds=400)
    jobs.dispatch(jobs.task("blocked", middleware=[lock])(lambda: None)(), delay=60)

    work_for(jobs, travel, 300)
    assert findings(shop) == []
    work_for(jobs, travel, 70)
    (finding,) = findings(shop)
    assert (finding["kind"], finding["subject"]) == ("stalled-jobs", "default")
    assert f"job {holder} holds its lock" in finding["problem"]
    assert "customer" not in json.dumps(finding)
    work_for(jobs, travel, 40)
    assert findings(shop) == []


def test_a_job_that_loses_its_lock_to_one_job_after_another_is_told_to_wait_in_line(shop, jobs, travel):
    lock = WithoutOverlapping("key", release_after=200)
    jobs.dispatch(jobs.task("blocked", middleware=[lock])(lambda: None)())
    for _ in range(3):
        travel(201)
        jobs.driver().store.acquire(lock.lock_key("blocked"), Holder(str(uuid.uuid4()), "receipt"), seconds=100)
        drain(jobs)

    assert "Remove release_after" in findings(shop)[0]["advice"]


@on(*STORES)
def test_held_jobs_are_listed_as_retries_and_can_be_run_now(shop, jobs, travel):
    task = jobs.task("sms", backoff=600, middleware=[ThrottlesExceptions(max_exceptions=1, decay=600)])(lambda: 1 / 0)
    jobs.dispatch_many([task(), task(), task()])
    drain(jobs)
    travel(1)

    causes = json.loads(command(shop, "retries", "--by-cause", "--json"))["causes"]
    assert [(cause["count"], cause["next"]["error"]["type"]) for cause in causes] == [
        (2, "Held back (circuit)"),
        (1, "ZeroDivisionError"),
    ]
    assert "2 jobs" in command(shop, "retries", "--run-now", "--cause", causes[0]["cause"])


def test_one_release_by_the_apps_middleware_is_a_delay_but_a_second_is_a_stall(shop, jobs, travel):
    jobs.dispatch(jobs.task("quiet", middleware=[Releases(3600)])(lambda: None)())

    work_for(jobs, travel, 3000, step=1000)
    assert findings(shop) == []
    assert "No matching jobs" in command(shop, "retries")
    work_for(jobs, travel, 1000, step=1000)
    assert "middleware keeps releasing it" in findings(shop)[0]["problem"]


def test_one_release_by_the_apps_middleware_is_a_delay_even_after_a_wait_for_a_lock(shop, jobs, travel):
    lock = WithoutOverlapping("key", release_after=5)
    jobs.driver().store.acquire(lock.lock_key("quiet"), Holder(str(uuid.uuid4()), "receipt"), seconds=12)
    jobs.dispatch(jobs.task("quiet", middleware=[lock, Releases(36_000)])(lambda: None)())
    work_for(jobs, travel, 20)

    travel(3600)
    assert findings(shop) == []
    assert "No matching jobs" in command(shop, "retries")


def test_a_stalled_job_is_not_reported_while_its_queue_is_paused_or_after_it_is_cancelled(shop, jobs, travel):
    sent = jobs.dispatch(jobs.task("held", middleware=[Releases(200)])(lambda: None)())
    work_for(jobs, travel, 410, step=205)
    assert findings(shop)

    command(shop, "pause", "default")
    assert findings(shop) == []
    command(shop, "resume", "default")
    jobs.cancel(sent)
    assert findings(shop) == []


@on(*STORES)
@pytest.mark.parametrize("delay", ["sleep", "rate limit", "error"])
def test_jobs_behind_the_first_of_a_partition_are_late_only_if_its_delay_is_not_deliberate(shop, jobs, travel, delay):
    jobs.limiter("daily", lambda job: Limit.per_day(1) if delay == "rate limit" else None)

    @jobs.task("ordered", backoff=86_400, partition_key=lambda: "one", middleware=[RateLimited("daily")])
    def ordered():
        assert delay != "error"
        current_job.sleep("nap", 86_400 if delay == "sleep" else 0)

    first, *_ = jobs.dispatch_many([ordered() for _ in range(4)])
    work_for(jobs, travel, 3600, step=3600)

    expected = [("stalled-partition", first.id)] if delay == "error" else []
    assert [(finding["kind"], finding["subject"]) for finding in findings(shop)] == expected


@on(*STORES)
@pytest.mark.parametrize("head", ["running", "failed once"])
def test_a_backlog_in_a_partition_that_advances_raises_no_finding(shop, jobs, travel, head):
    ordered = jobs.task("ordered", backoff=600, partition_key=lambda: "one")(lambda: 1 / 0)
    jobs.dispatch_many([ordered() for _ in range(3)])
    travel(3600)

    if head == "running":
        reserve(jobs, "default")
    else:
        drain(jobs)
    assert findings(shop) == []


@on(*STORES)
def test_a_job_with_a_long_release_after_is_late_only_while_the_holder_runs(shop, jobs, travel):
    lock, driver = WithoutOverlapping("key", release_after=3600), jobs.driver()
    blocked = jobs.task("blocked", middleware=[lock])(lambda: None)
    holder = jobs.dispatch(blocked(), queue="other")
    driver.store.acquire(lock.lock_key("blocked"), Holder(holder.id, "receipt"), seconds=10)
    jobs.dispatch(blocked())
    drain(jobs)
    travel(400)

    reservation = reserve(jobs, "other")
    assert f"job {holder.id} holds its lock" in findings(shop)[0]["problem"]
    driver.settle([Ack(reservation)])
    assert findings(shop) == []


@on("sqlite", "redis")
def test_a_job_with_a_long_retry_after_is_late_only_while_its_circuit_is_open(shop, jobs, travel):
    circuit = ThrottlesExceptions(max_exceptions=1, decay=600, retry_after=3600)
    jobs.dispatch(jobs.task("sms", backoff=0, middleware=[circuit])(lambda: 1 / 0)())
    drain(jobs)

    travel(400)
    assert "circuit breaker is open" in findings(shop)[0]["problem"]
    travel(400)
    assert findings(shop) == []


@on("sqlite", "redis")
def test_a_replaced_supervisor_is_reported_while_a_late_job_is_still_leased_to_it(open_store, travel):
    shop = open_store(JOBS_LATE_AFTER=60)
    jobs = shop.jobs

    def report(pid, up_seconds, *running):
        workers = (WorkerReport(1, 2, jobs=running),)
        heartbeat = SupervisorReport("web-1", pid, ("default",), up_seconds, workers=workers)
        jobs.driver().write_notes([Note("roster", f"web-1:{pid}", json.dumps(asdict(heartbeat)), 3600)])

    sent = jobs.dispatch(jobs.task("long")(lambda: None)())
    reservation = reserve(jobs, "default")
    report(7, 100, RunningJob(sent.id, "long", "default", 1, 0.0))
    travel(50)
    report(8, 10)
    assert findings(shop) == []

    travel(20)
    assert [finding["kind"] for finding in findings(shop)] == ["silent-host"]
    jobs.driver().settle([Ack(reservation)])
    assert findings(shop) == []


@on("sqlite", "redis")
@pytest.mark.ci
def test_an_hour_of_ordinary_load_raises_no_finding(shop, jobs, travel):
    chance = random.Random(1)
    jobs.limiter("slow", lambda job: Limit.per_hour(5))

    def work(name, **options):
        return jobs.task(name, **options)(lambda: 1 / (current_job.attempt > 1 or chance.random() > 0.1))

    tasks = [
        work("plain"),
        jobs.task("limited", middleware=[RateLimited("slow")])(lambda: None),
        work("locked", middleware=[ConcurrencyLimit("key", 2), ThrottlesExceptions()]),
        work("ordered", partition_key=lambda: "one"),
        jobs.task("sleeping")(lambda: current_job.sleep("nap", 1000)),
        jobs.task("polling")(lambda: current_job.wait_until("never", bool, timeout=900)),
    ]
    for _ in range(60):
        jobs.dispatch_many(chance.choice(tasks)() for _ in range(3))
        jobs.dispatch(tasks[0](), delay=chance.randrange(7200))
        drain(jobs)
        travel(30)
        assert findings(shop) == []
        drain(jobs)
        travel(30)


def test_a_job_is_late_while_a_holder_that_has_yielded_keeps_the_lock(shop, jobs, travel, use_half_the_timeout):
    @jobs.task("locked", timeout=60, middleware=[WithoutOverlapping("key", release_after=3600)])
    def locked():
        current_job.step("read", use_half_the_timeout)
        current_job.step("write", int)

    holder = jobs.dispatch(locked(), queue="other")
    jobs.work_one("other").assert_released()
    jobs.dispatch(locked())
    drain(jobs)
    travel(400)

    assert any(f"job {holder.id} holds its lock" in finding["problem"] for finding in findings(shop))
