"""What an application's middleware can see of the library's middleware through `current_job.run`."""

from flask_jobs import Limit, RateLimited, WithoutOverlapping, current_job
from tests.support.stores import command


def test_the_attempt_shows_its_locks_and_calls(jobs):
    seen = []
    jobs.limiter("api", lambda job: Limit.per_day(5))

    def look():
        attempt = current_job.run
        seen.append((bool(attempt.held_locks), [name for _, name in attempt.prepaid_calls], attempt.has_made_calls))

    @jobs.task("guarded", middleware=[WithoutOverlapping("account"), RateLimited("api")])
    def guarded():
        look()
        with current_job.rate_limit("api"):
            look()

    jobs.dispatch(guarded())
    jobs.dispatch(jobs.task("plain")(look)())
    jobs.work_one().assert_done()
    jobs.work_one().assert_done()

    assert seen == [(True, ["api"], False), (True, [], True), (False, [], False)]


def test_middleware_can_assign_the_attempts_locks_and_calls(jobs):
    seen = []

    @jobs.task("assigning")
    def assigning():
        attempt = current_job.run
        attempt.held_locks += [("store", "key")]
        attempt.prepaid_calls |= {("store", "api")}
        attempt.has_made_calls = True
        seen.extend([attempt.held_locks, attempt.prepaid_calls, attempt.has_made_calls])

    jobs.dispatch(assigning())
    jobs.work_one().assert_done()

    assert seen == [[("store", "key")], {("store", "api")}, True]


def test_an_attempt_that_has_ended_still_shows_them(shop, jobs):
    attempts = []
    jobs.limiter("api", lambda job: Limit.per_day(5))

    @jobs.task("guarded", middleware=[WithoutOverlapping("account")])
    def guarded():
        with current_job.rate_limit("api"):
            attempts.append(current_job.run)

    jobs.dispatch(guarded())
    command(shop, "work", "--in-process", "--stop-when-empty")

    assert [(bool(each.held_locks), each.has_made_calls) for each in attempts] == [(True, True)]
