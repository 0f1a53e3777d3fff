"""Rate limits, locks and the circuit breaker, with workers on each store."""

from __future__ import annotations

import threading
import time

import pytest

from flask_jobs import (
    ConcurrencyLimit,
    Job,
    Limit,
    RateLimited,
    Skip,
    ThrottlesExceptions,
    WithoutOverlapping,
    current_job,
)
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import Event
from tests.support.apps import Draft, note, worker
from tests.support.processes import wait_until
from tests.support.stores import STORES, on

pytestmark = pytest.mark.ci

# A rate limit window, in seconds, that is unlikely to roll over during a test.
DAYS = 200_000


def register(shop, name="mail", *, layers=(), body=lambda job: note(job.word), **options):
    """Register and return a job class that takes a `word` argument."""

    class Mail(Job):
        def __init__(self, word="x"):
            self.word = word

        def middleware(self):
            return layers(self) if callable(layers) else list(layers)

        def handle(self):
            body(self)

    for option, value in options.items():
        setattr(Mail, option, value)
    return shop.jobs.register(name)(Mail)


def stored(shop):
    return sorted(shop.driver().jobs("default"), key=lambda job: job.envelope.id)


def work_in_threads(shop, count):
    """Start concurrent workers that each run until no job is due."""
    threads = [threading.Thread(target=worker(shop.app).run) for _ in range(count)]
    for thread in threads:
        thread.start()
    return threads


@on(*STORES)
def test_rate_limited_jobs_are_rescheduled_to_their_own_slots_with_a_reason(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS, 2))
    mail = register(shop, layers=[RateLimited("emails")])
    shop.jobs.dispatch_many(mail(str(number)) for number in range(5))

    shop.work()

    waiting = stored(shop)
    entries = [job.history[-1] for job in waiting]
    assert shop.noted == ["0", "1"] or len(shop.noted) == 2
    assert [entry.event for entry in entries] == [Event.RELEASED] * 3
    assert all(
        "the limit 'emails' of 2 in 200000 s is exhausted; the job is rescheduled for" in e.reason for e in entries
    )
    windows = [round(job.due // DAYS) for job in waiting]
    assert [window - windows[0] for window in windows] == [0, 0, 1]
    assert [job.counters.attempts for job in waiting] == [0, 0, 0]
    assert [job.counters.releases for job in waiting] == [1, 1, 1]
    output = shop.app.test_cli_runner().invoke(jobs_cli, ["explain", waiting[0].envelope.id]).output
    assert "the limit 'emails' of 2 in 200000 s is exhausted" in " ".join(output.split())


@on(*STORES)
@pytest.mark.usefixtures("server_clock")
def test_rate_limited_job_runs_when_its_slot_is_due(shop):
    shop.jobs.limiter("emails", lambda job: [Limit.per_second(1), Limit.per_minute(50).by("all")])
    mail = register(shop, layers=[RateLimited("emails")])
    shop.jobs.dispatch_many(mail(str(number)) for number in range(4))

    wait_until(lambda: shop.work() and len(shop.noted) == 4, what="all turns", within=60)

    assert sorted(shop.noted) == ["0", "1", "2", "3"]
    assert shop.driver().size("default").delayed == 0
    assert shop.driver().count_failed() == 0


@on(*STORES)
def test_each_key_has_a_separate_limit(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS).by(job.word))
    mail = register(shop, layers=[RateLimited("emails")])
    shop.jobs.dispatch_many(mail(word) for word in ("a", "b", "a", "b", "A"))

    shop.work()

    assert sorted(shop.noted) == ["A", "a", "b"]
    assert len(stored(shop)) == 2


@on(*STORES)
def test_job_released_by_inner_middleware_does_not_consume_the_limit(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS))
    seen = []

    class Stop:
        def handle(self, job, call_next):
            seen.append(job.word)
            if job.word != "c":
                current_job.release(100)
            call_next()

    mail = register(shop, layers=[RateLimited("emails"), Stop()])
    shop.jobs.dispatch_many(mail(word) for word in "abc")

    shop.work()

    assert sorted(seen) == ["a", "b", "c"]
    assert shop.noted == ["c"]


@on(*STORES)
def test_job_that_exceeds_max_releases_frees_its_slot(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS))
    mail = register(shop, layers=[RateLimited("emails")])
    no_releases = register(shop, "hasty", layers=[RateLimited("emails")], max_releases=0)
    shop.jobs.dispatch(mail("first"))
    shop.work()
    shop.jobs.dispatch(no_releases("failed"))
    shop.work()
    shop.jobs.dispatch(mail("next"))
    shop.work()

    (waiting,) = stored(shop)
    (failed,) = shop.driver().failed()
    assert failed.envelope.name == "hasty"
    assert "the limit 'emails'" in failed.history[-1].reason
    assert waiting.due - time.time() <= DAYS


@on(*STORES)
def test_job_that_exceeds_max_releases_frees_its_slot_in_another_store(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS))
    no_releases = register(shop, layers=[RateLimited("emails", store="other")], max_releases=0)
    ran, failed = (shop.jobs.dispatch(no_releases(word)) for word in "ab")

    shop.work()

    assert shop.noted == ["a"]
    assert [job.envelope.id for job in shop.driver().failed()] == [failed.id]
    assert not shop.driver("other").store.give_back(failed.id)
    assert not shop.driver("other").store.give_back(ran.id)


@on(*STORES)
@pytest.mark.usefixtures("server_clock")
def test_job_skipped_by_outer_middleware_frees_its_slot(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(2))
    skipped = []
    mail = register(shop, layers=[Skip.when(lambda job: job.word in skipped), RateLimited("emails")])
    wait_until(lambda: time.time() % 2 < 0.8, what="the beginning of a window")
    _, second = (shop.jobs.dispatch(mail(word)) for word in "ab")
    shop.work()
    waiting = shop.driver().find(second.id)

    skipped.append("b")
    wait_until(lambda: shop.work() and shop.driver().find(second.id) is None, what="its turn", within=30)

    assert "the job is rescheduled for" in waiting.history[0].reason
    assert shop.noted == ["a"]
    assert not shop.driver().store.give_back(second.id)


@on(*STORES)
@pytest.mark.usefixtures("server_clock")
def test_overlapping_job_is_released_with_a_reason_naming_the_lock_holder(shop):
    inside, gate = threading.Event(), threading.Event()

    def body(job):
        inside.set()
        gate.wait(20)
        note(job.word)

    slow = register(shop, layers=[WithoutOverlapping("k", release_after=0.2)], body=body)
    first = shop.jobs.dispatch(slow("first"))
    threads = work_in_threads(shop, 1)
    assert inside.wait(20)
    shop.jobs.dispatch(slow("second"))
    shop.work()

    (waiting,) = (job for job in stored(shop) if job.envelope.id != first.id)
    gate.set()
    for thread in threads:
        thread.join(30)
    wait_until(lambda: shop.work() and len(shop.noted) == 2, what="the second job", within=30)

    assert f"the key 'k' is held by job {first.id} until it ends, or until" in waiting.history[0].reason
    assert waiting.counters.attempts == 0
    assert shop.noted == ["first", "second"]


@on(*STORES)
def test_dropped_overlapping_job_is_deleted_without_running(shop):
    inside, gate = threading.Event(), threading.Event()

    def body(job):
        inside.set()
        gate.wait(20)
        note(job.word)

    slow = register(shop, layers=[WithoutOverlapping("k").dont_release()], body=body)
    shop.jobs.dispatch(slow("first"))
    threads = work_in_threads(shop, 1)
    assert inside.wait(20)
    dropped = shop.jobs.dispatch(slow("second"))

    shop.work()
    found = shop.driver().find(dropped.id)
    gate.set()
    for thread in threads:
        thread.join(30)

    assert found is None
    assert shop.driver().count_failed() == 0
    assert shop.noted == ["first"]


@on(*STORES)
@pytest.mark.usefixtures("server_clock")
def test_lock_is_held_while_a_job_outlasts_its_initial_lease(shop):
    """The lock is renewed together with the 3 s lease."""
    inside, gate = threading.Event(), threading.Event()

    def body(job):
        inside.set()
        gate.wait(20)
        note(job.word)

    slow = register(shop, layers=[WithoutOverlapping("k", release_after=0.3)], body=body)
    shop.jobs.dispatch(slow("first"))
    threads = work_in_threads(shop, 1)
    assert inside.wait(20)
    start = time.monotonic()
    shop.jobs.dispatch(slow("second"))
    while time.monotonic() - start < 4:
        shop.work()
        time.sleep(0.1)

    before = list(shop.noted)
    gate.set()
    for thread in threads:
        thread.join(30)
    wait_until(lambda: shop.work() and len(shop.noted) == 2, what="the second job", within=30)

    assert before == []
    assert shop.noted == ["first", "second"]


@on(*STORES)
@pytest.mark.usefixtures("server_clock")
def test_concurrency_limit_caps_running_jobs_per_key(shop):
    running, concurrency = [], []
    lock = threading.Lock()

    def body(job):
        with lock:
            running.append(job.word)
            concurrency.append(len(running))
        time.sleep(0.3)
        with lock:
            running.remove(job.word)
        note(job.word)

    slow = register(shop, layers=[ConcurrencyLimit("k", 2, release_after=0.1)], body=body)
    shop.jobs.dispatch_many(slow(str(number)) for number in range(8))

    threads = work_in_threads(shop, 4)
    for thread in threads:
        thread.join(60)
    wait_until(lambda: shop.work() and len(shop.noted) == 8, what="all jobs", within=60)

    assert max(concurrency) == 2
    assert sorted(shop.noted) == [str(number) for number in range(8)]


@on(*STORES)
def test_errors_fail_jobs_until_the_circuit_opens_and_delays_the_rest(shop):
    reported = []

    def body(job):
        note(job.word)
        raise ConnectionError("the bank does not answer")

    layer = ThrottlesExceptions("bank", max_exceptions=2, decay=100, report=reported.append)
    charge = register(shop, layers=[layer], body=body, max_attempts=1)
    shop.jobs.dispatch_many(charge(str(number)) for number in range(4))

    shop.work()

    waiting = stored(shop)
    assert len(shop.noted) == 2
    assert [str(error) for error in reported] == ["the bank does not answer"]
    assert shop.driver().count_failed() == 2
    assert all("the circuit 'bank' is open until" in job.history[0].reason for job in waiting)
    assert all("after 2 errors" in job.history[0].reason for job in waiting)
    assert all(0 < job.due - time.time() <= 100 for job in waiting)


@on(*STORES)
def test_success_resets_the_error_count(shop):
    def body(job):
        note(job.word)
        if job.word == "bad":
            raise ConnectionError

    charge = register(
        shop, layers=[ThrottlesExceptions("bank", max_exceptions=2, decay=100)], body=body, max_attempts=1
    )
    for word in ("bad", "good", "bad", "good", "bad", "bad", "good"):
        shop.jobs.dispatch(charge(word))
        shop.work()

    assert shop.noted == ["bad", "good", "bad", "good", "bad", "bad"]


@on(*STORES)
def test_middleware_can_use_the_store_of_another_connection(shop):
    held = []

    def body(job):
        other = shop.driver("other").store
        held.append(other.tally("errors/x", 0, seconds=1).count)
        note(job.word)

    layers = [
        WithoutOverlapping("k", store="other", expire_after=60),
        ThrottlesExceptions("x", store="other"),
    ]
    guarded = register(shop, layers=layers, body=body)
    shop.driver("other").store.tally("errors/x", 3, seconds=60)
    shop.jobs.dispatch(guarded("a"))

    shop.work()

    assert shop.noted == ["a"]
    assert held == [3]
    assert shop.driver("other").store.tally("errors/x", 0, seconds=1).count == 0


@on(*STORES)
@pytest.mark.usefixtures("server_clock")
def test_lock_in_another_store_is_renewed_while_the_job_runs(shop):
    inside, gate = threading.Event(), threading.Event()

    def body(job):
        inside.set()
        gate.wait(20)
        note(job.word)

    layers = [WithoutOverlapping("k", store="other", expire_after=3, release_after=0.3)]
    slow = register(shop, layers=layers, body=body)
    shop.jobs.dispatch(slow("first"))
    threads = work_in_threads(shop, 1)
    assert inside.wait(20)
    start = time.monotonic()
    shop.jobs.dispatch(slow("second"))
    while time.monotonic() - start < 5:
        shop.work()
        time.sleep(0.1)

    before = list(shop.noted)
    gate.set()
    for thread in threads:
        thread.join(30)
    wait_until(lambda: shop.work() and len(shop.noted) == 2, what="the second job", within=30)

    assert before == []
    assert shop.noted == ["first", "second"]


@on(*STORES)
@pytest.mark.usefixtures("server_clock")
def test_waiting_job_frees_its_slot_when_its_batch_is_cancelled(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(5))
    mail = register(shop, layers=[RateLimited("emails")])
    wait_until(lambda: time.time() % 5 < 2, what="the beginning of a window")
    batch = shop.jobs.batch([mail("a"), mail("b")])
    shop.work()
    (waiting,) = stored(shop)

    batch.cancel()
    wait_until(lambda: shop.work() and batch.is_finished, what="the end of the batch", within=30)

    assert "the job is rescheduled for" in waiting.history[0].reason
    assert len(shop.noted) == 1
    assert not shop.driver().store.give_back(waiting.envelope.id)


@on(*STORES)
@pytest.mark.usefixtures("server_clock")
def test_job_discarded_for_a_missing_row_frees_its_slot(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(5))
    mail = register(shop, layers=[RateLimited("emails")])

    class Publish(Job):
        def __init__(self, draft):
            self.draft = draft

        def middleware(self):
            return [RateLimited("emails")]

        def handle(self):
            note("published")

    shop.jobs.register("publish")(Publish)
    draft = Draft()
    shop.session.add(draft)
    shop.session.commit()
    wait_until(lambda: time.time() % 5 < 2, what="the beginning of a window")
    shop.jobs.dispatch(mail("a"))
    publish = shop.jobs.dispatch(Publish(draft))
    shop.work()
    waiting = shop.driver().find(publish.id)

    shop.session.delete(draft)
    shop.session.commit()
    wait_until(lambda: shop.work() and shop.driver().find(publish.id) is None, what="its end", within=30)

    assert "the job is rescheduled for" in waiting.history[0].reason
    assert shop.noted == ["a"]
    assert shop.driver().count_failed() == 0
    assert not shop.driver().store.give_back(publish.id)
