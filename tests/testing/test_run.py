from __future__ import annotations

import datetime as dt
import signal
import threading
import traceback
from dataclasses import replace
from typing import Any

import pytest

from flask_jobs import ConfigurationError, InvalidArgument, Job, UnserializableJob, current_job, job_failed
from flask_jobs.driver.envelope import Counters, Envelope, ErrorRecord, Fail, Reservation
from flask_jobs.execution.outcome import Done, Raised, Released, TimedOut, Unretryable
from tests.support.apps import Burst, Draft, InProcessShop, Note, Order, Ship, Tidy, note


class Acting(Job):
    """Performs the action named by `word`."""

    max_attempts = 3
    backoff = (10, 20)

    def __init__(self, word: str) -> None:
        self.word = word

    def handle(self) -> None:
        note(f"attempt {current_job.attempt}")
        match self.word:
            case "release":
                current_job.release(30)
            case "fail":
                current_job.fail("no use")
            case "delete":
                current_job.delete()
            case "raise":
                raise ValueError("bad luck")
            case "hang":
                threading.Event().wait(30)

    def failed(self, error: BaseException) -> None:
        note(f"failed {type(error).__name__}")


class Awaiting(Job):
    max_attempts = 1

    def __init__(self, word: str) -> None:
        self.word = word

    async def handle(self) -> None:
        raise ValueError(self.word)


@pytest.fixture
def shop(jobs_shop: InProcessShop) -> InProcessShop:
    jobs_shop.jobs.register("acting")(Acting)
    jobs_shop.jobs.register("awaiting")(Awaiting)
    return jobs_shop


def test_job_that_returns_is_reported_as_done(shop: InProcessShop) -> None:
    result = shop.jobs.run(Note("x"))

    result.assert_done()
    assert (result.name, result.outcome, result.error, result.delay, str(result)) == (
        "note",
        Done(),
        None,
        None,
        "done",
    )
    assert (shop.noted, shop.stored()) == (["x"], [])


def test_job_that_raises_is_released_with_its_backoff(shop: InProcessShop) -> None:
    result = shop.jobs.run(Acting("raise"))

    result.assert_released()
    result.assert_released(10)
    result.assert_released(dt.timedelta(seconds=10), delta=0)
    assert isinstance(result.outcome, Raised)
    assert isinstance(result.error, ValueError)
    assert str(result) == "released for 10 s (error: ValueError: bad luck)"


def test_run_accepts_an_attempt_number(shop: InProcessShop) -> None:
    shop.jobs.run(Acting("raise"), attempt=2).assert_released(20)
    shop.jobs.run(Acting("raise"), attempt=3).assert_failed_with(ValueError, "bad luck")

    assert shop.noted == ["attempt 2", "attempt 3", "failed ValueError"]


def test_attempt_beyond_the_limit_does_not_call_handle(shop: InProcessShop) -> None:
    from flask_jobs import MaxAttemptsExceeded

    shop.jobs.run(Acting(""), attempt=4).assert_failed_with(MaxAttemptsExceeded)

    assert shop.noted == ["failed MaxAttemptsExceeded"]


@pytest.mark.parametrize("attempt", [0, -1, 1.5, True, "1"])
def test_attempt_must_be_a_positive_integer(shop: InProcessShop, attempt: Any) -> None:
    with pytest.raises(InvalidArgument, match="attempt"):
        shop.jobs.run(Note("x"), attempt=attempt)


def test_job_can_release_itself(shop: InProcessShop) -> None:
    result = shop.jobs.run(Acting("release"))

    result.assert_released(30)
    assert isinstance(result.outcome, Released)


def test_job_can_fail_itself(shop: InProcessShop) -> None:
    result = shop.jobs.run(Acting("fail"))

    result.assert_failed()
    assert isinstance(result.outcome, Unretryable)
    assert "no use" in str(result)
    assert shop.noted == ["attempt 1", "failed JobFailed"]


def test_a_job_that_deletes_itself_is_skipped(shop: InProcessShop) -> None:
    result = shop.jobs.run(Acting("delete"))

    result.assert_skipped()
    result.assert_done()
    assert str(result) == "skipped (deleted by the job)"


def test_missing_row_skips_or_fails_the_job_depending_on_the_model(shop: InProcessShop) -> None:
    from flask_jobs import ModelNotFound

    order, draft = shop.add_order(), Draft()
    shop.session.add(draft)
    shop.session.commit()
    jobs = [Ship(order), Tidy(draft)]
    for row in (order, draft):
        shop.session.delete(row)
        shop.session.commit()
    # Dispatch rejects a row that the current session knows to be deleted.
    shop.session.expunge_all()
    jobs = [Ship(detached(Order, 1)), Tidy(detached(Draft, 1))]

    shop.jobs.run(jobs[0]).assert_failed_with(ModelNotFound, "order")
    shop.jobs.run(jobs[1]).assert_skipped()


def detached(cls: type[Any], key: int) -> Any:
    """Return a detached row, as if another session had loaded it."""
    from sqlalchemy.orm import make_transient_to_detached

    row = cls(id=key)
    make_transient_to_detached(row)
    return row


def test_run_enforces_the_job_timeout(shop: InProcessShop) -> None:
    job = Acting("hang")
    job.timeout = 0.05
    before = signal.getsignal(signal.SIGALRM)

    result = shop.jobs.run(job)

    result.assert_released(10)
    assert isinstance(result.outcome, TimedOut)
    assert signal.getsignal(signal.SIGALRM) is before


def test_run_preserves_the_test_runners_alarm(shop: InProcessShop) -> None:
    before = signal.getitimer(signal.ITIMER_REAL)[0]  # set by pytest-timeout

    shop.jobs.run(Note("x"))

    after = signal.getitimer(signal.ITIMER_REAL)[0]
    assert before - 60 < after <= before
    assert before > 0


def test_run_does_not_affect_the_callers_session(each_shop: InProcessShop) -> None:
    order = each_shop.add_order("new")
    order.state = "half-way"

    each_shop.jobs.run(Ship(order)).assert_done()

    assert each_shop.noted == ["ship new"]
    assert order in each_shop.session.dirty


def test_run_rejects_what_production_rejects(shop: InProcessShop) -> None:
    misconfigured = Note("x")
    misconfigured.backoff = -1

    with pytest.raises(UnserializableJob):
        shop.jobs.run(Note(object()))  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match=r"Note\.backoff"):
        shop.jobs.run(misconfigured)
    with pytest.raises(InvalidArgument, match="the class Note"):
        shop.jobs.run(Note)  # type: ignore[arg-type]


def test_run_needs_no_store_or_secret_key(tmp_path: Any) -> None:
    shop = InProcessShop("flask_sqlalchemy", tmp_path, url="sqlite://", SECRET_KEY=None)
    with shop.context():
        shop.jobs.run(Note("x")).assert_done()

    shop.close()


def test_jobs_dispatched_during_run_are_routed_normally(shop: InProcessShop) -> None:
    class Parent(Job):
        def handle(self) -> None:
            shop.jobs.dispatch(Note("child"))

    shop.jobs.register("parent")(Parent)
    with shop.jobs.fake() as queue:
        shop.jobs.run(Parent()).assert_done()

    queue.assert_pushed_once(Note)


def test_queued_listeners_are_not_stored_during_run(shop: InProcessShop) -> None:
    page = add_page_listener(shop)

    shop.jobs.run(Acting("fail")).assert_failed()
    with shop.jobs.fake() as queue:
        shop.jobs.run(Acting("fail"))

    assert shop.stored() == []
    queue.assert_pushed_once(page)


def test_listeners_on_a_sync_connection_are_called_during_run(open_shop: Any) -> None:
    shop = open_shop(JOBS_DEFAULT="sync")
    shop.jobs.register("acting")(Acting)
    add_page_listener(shop)

    with shop.context():
        shop.jobs.run(Acting("fail"))

    assert shop.noted[-1] == "page acting"


def add_page_listener(shop: InProcessShop) -> Any:
    @shop.jobs.listen(job_failed, "page")
    def page(app: None, job_name: str) -> None:
        note(f"page {job_name}")

    return page


@pytest.mark.parametrize(
    ("word", "assertion", "message"),
    [
        ("", lambda r: r.assert_released(), "acting was not released: done"),
        ("", lambda r: r.assert_failed(), "acting has not failed permanently: done"),
        ("", lambda r: r.assert_skipped(), "acting was not skipped: done"),
        ("raise", lambda r: r.assert_done(), "acting is not done: released for 10 s (error: ValueError: bad luck)"),
        ("raise", lambda r: r.assert_released(11), "acting was released for 10 s, not 11: released"),
        ("fail", lambda r: r.assert_failed_with(ValueError), "acting has not failed with ValueError: failed with"),
        ("fail", lambda r: r.assert_failed_with(Exception, "luck"), "not failed with Exception with 'luck'"),
        ("fail", lambda r: r.assert_done(), "acting is not done: failed with"),
    ],
)
def test_failed_assertion_reports_the_job_outcome(shop: InProcessShop, word: str, assertion: Any, message: str) -> None:
    result = shop.jobs.run(Acting(word))

    with pytest.raises(AssertionError) as caught:
        assertion(result)

    assert message in str(caught.value)
    assert caught.value.__cause__ is result.error
    if result.error is not None and word == "raise":
        assert traceback.extract_tb(result.error.__traceback__)[0].name == "handle"


def test_traceback_of_an_async_job_starts_in_the_job(shop: InProcessShop) -> None:
    result = shop.jobs.run(Awaiting("x"))

    assert isinstance(result.settlement, Fail)
    lines = result.settlement.error.traceback.splitlines()
    assert "test_run.py" in lines[1]
    assert "in handle" in lines[1]
    assert lines[-1] == "ValueError: x"


def test_failure_before_the_job_starts_has_a_traceback(shop: InProcessShop) -> None:
    result = shop.jobs.run(Acting("x"), attempt=4)

    assert isinstance(result.settlement, Fail)
    assert "MaxAttemptsExceeded" in result.settlement.error.traceback


def test_result_has_a_short_one_line_repr(shop: InProcessShop) -> None:
    result = shop.jobs.run(Acting("raise"))

    assert repr(result) == "<Result acting: released for 10 s (error: ValueError: bad luck)>"
    assert len(repr(replace(result, name="x" * 10, settlement=failure("y" * 10_000)))) < 250


def failure(message: str) -> Fail:
    envelope = Envelope("1", "acting", "default", "{}")
    reservation = Reservation(envelope, Counters(), receipt="", now=0.0, pushed_at=0.0)
    return Fail(reservation, ErrorRecord("ValueError", message), Counters())


def test_run_leaves_no_current_job_behind(shop: InProcessShop) -> None:
    shop.jobs.run(Burst("x"))

    with pytest.raises(RuntimeError, match="No job is running"):
        _ = current_job.id


def test_fake_and_run_reject_a_timeout_longer_than_a_non_renewing_lease(open_shop):
    shop = open_shop(JOBS_CONNECTIONS={"database": {"renew": False, "retry_after": 30}})
    slow, default = shop.jobs.task("slow", timeout=60)(lambda: None), shop.jobs.task("default")(lambda: None)

    with shop.context(), shop.jobs.fake() as queue:
        shop.jobs.dispatch(slow())
        for result in (*queue.drain(), shop.jobs.run(slow())):
            result.assert_failed_with(ConfigurationError, "renew is off")
        shop.jobs.run(default()).assert_done()
