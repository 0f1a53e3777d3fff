"""Every public assertion can pass and can fail, and every member works on the class."""

import inspect

import pytest

from flask_jobs import ConfigurationError, FakeQueue, UnreliableTestWarning, current_job
from flask_jobs.testing import Result
from tests.support.apps import Burst, Note, Order, Ship


class Once(Note):
    unique = True


def dispatch(word, *, times=1, cls=Note, **options):
    return lambda shop: [shop.jobs.dispatch(cls(word), **options) for _ in range(times)]


def cancel(word):
    return lambda shop: shop.jobs.cancel(shop.jobs.dispatch(Note(word)))


def dispatch_and_commit(shop):
    shop.session.add(Order())
    shop.jobs.dispatch(Note("a"))
    shop.session.commit()


def workflow(kind, words):
    return lambda shop: getattr(shop.jobs, kind)([Note(word) for word in words])


# The arguments of each assertion, what makes it pass, and what makes it fail.
ASSERTIONS = {
    "assert_pushed": ([Note("a")], dispatch("a"), dispatch("b")),
    "assert_not_pushed": ([Note("a")], dispatch("b"), dispatch("a")),
    "assert_pushed_once": ([Note("a")], dispatch("a"), dispatch("a", times=2)),
    "assert_pushed_times": ([Note("a"), 2], dispatch("a", times=2), dispatch("b", times=2)),
    "assert_pushed_on": (["mail", Note("a")], dispatch("a", queue="mail"), dispatch("a")),
    "assert_pushed_in": ([Note("a"), 60], dispatch("a", delay=60), dispatch("a", delay=62)),
    "assert_pushed_after_commit": ([Note("a")], dispatch_and_commit, dispatch("a")),
    "assert_duplicate": ([Once("a")], dispatch("a", cls=Once, times=2), dispatch("a", cls=Once)),
    "assert_cancelled": ([Note("a")], cancel("a"), cancel("b")),
    "assert_chained": ([[Note("a"), Note("b")]], workflow("chain", "ab"), workflow("chain", "ba")),
    "assert_batched": ([[Note("a"), Note("b")]], workflow("batch", "ba"), workflow("batch", "aa")),
    "assert_nothing_pushed": ([], dispatch("a", times=0), dispatch("a")),
    "assert_count": ([1], dispatch("a"), dispatch("a", times=2)),
}

RESULT_ASSERTIONS = {
    "assert_done": ([], lambda: None, lambda: 1 / 0),
    "assert_skipped": ([], lambda: current_job.delete(), lambda: None),
    "assert_released": ([5], lambda: current_job.release(5), lambda: current_job.release(7)),
    "assert_failed": ([], lambda: current_job.fail("declined"), lambda: 1 / 0),
    "assert_failed_with": ([KeyError], lambda: current_job.fail(KeyError()), lambda: current_job.fail(OSError())),
}


def assertions_of(cls):
    return [name for name in dir(cls) if name.startswith("assert")]


@pytest.fixture(params=["class", "instance"])
def fake(request, jobs):
    jobs.register("once")(Once)
    with jobs.fake() as queue:
        yield FakeQueue if request.param == "class" else queue


def test_every_assertion_can_pass(shop, fake):
    for name in assertions_of(FakeQueue):
        arguments, satisfy, _ = ASSERTIONS[name]
        fake.reset()
        satisfy(shop)

        getattr(fake, name)(*arguments)


def test_every_assertion_can_fail(shop, fake):
    for name in assertions_of(FakeQueue):
        arguments, _, violate = ASSERTIONS[name]
        fake.reset()
        violate(shop)

        with pytest.raises(AssertionError):
            getattr(fake, name)(*arguments)


def test_every_assertion_of_a_result_can_pass_and_fail(jobs):
    for name in assertions_of(Result):
        arguments, *bodies = RESULT_ASSERTIONS[name]
        passing, failing = (jobs.run(jobs.task(f"{name}-{index}")(body)()) for index, body in enumerate(bodies))

        getattr(passing, name)(*arguments)
        with pytest.raises(AssertionError):
            getattr(failing, name)(*arguments)


def test_every_other_member_works(jobs, fake):
    assert fake.failed == fake.chains == fake.batches == fake.pushed() == fake.cancelled() == fake.duplicates() == []
    jobs.chain([Burst("a")], delay=60)
    jobs.batch([Note("b")])

    fake.travel(60)
    fake.drain()

    assert fake.has_pushed(Burst("a"))
    assert [len(fake.failed), len(fake.chains), len(fake.batches)] == [1, 1, 1]


def test_every_member_of_the_class_needs_an_active_fake_but_can_be_listed():
    names = {name for name, _ in inspect.getmembers(FakeQueue) if not name.startswith("_")} - {"installed"}

    assert "failed" in names
    for name in names:
        with pytest.raises(ConfigurationError, match="No fake queue is active"):
            getattr(FakeQueue, name)()


@pytest.mark.parametrize("scope", [{"only": [Ship]}, {"connection": "sync"}])
def test_a_negative_assertion_warns_about_a_job_that_is_not_faked(jobs, scope):
    with jobs.fake(**scope) as fake:
        for check in (
            fake.assert_not_pushed,
            fake.pushed,
            fake.has_pushed,
            lambda job: fake.assert_pushed_times(job, 0),
        ):
            with pytest.warns(UnreliableTestWarning, match="does not record note") as caught:
                check(Note)

            assert caught[0].filename == __file__


def test_a_negative_assertion_warns_about_a_dispatch_to_another_connection(jobs):
    with jobs.fake(connection="database") as fake:
        fake.assert_not_pushed(Note)
        jobs.dispatch(Note("a"), connection="sync")

        with pytest.warns(UnreliableTestWarning, match="does not record note"):
            fake.assert_not_pushed(Note)
