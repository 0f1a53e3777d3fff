"""`jobs.work_one()` runs one job from code, as a worker would."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

from flask_jobs import ConnectionLost, InvalidArgument, Job, current_job, lease_expired
from flask_jobs.driver.envelope import Room
from flask_jobs.driver.stored import State
from tests.support.apps import Burst, InProcessShop, Note, note

Open = Callable[..., InProcessShop]


def test_work_one_runs_the_highest_priority_due_job_and_returns_its_result(jobs_shop: InProcessShop) -> None:
    jobs = jobs_shop.jobs
    jobs.dispatch(Note("low"), queue="low")
    jobs.dispatch(Note("later"), queue="high", delay=3_600)
    dispatched = jobs.dispatch(Note("high"), queue="high")

    first, second = jobs.work_one("high", "low"), jobs.work_one("high", "low")

    assert first is not None
    assert second is not None
    first.assert_done()
    assert (first.id, first.name) == (dispatched.id, "note")
    assert jobs_shop.noted == ["high", "low"]
    assert jobs.work_one("high", "low") is None


def test_queue_defaults_to_the_connections_queue(open_shop: Open) -> None:
    shop = open_shop(JOBS_CONNECTIONS={"database": {"queue": "own"}})
    with shop.context():
        assert shop.jobs.work_one() is None  # works before any job has been stored
        shop.jobs.dispatch(Note("elsewhere"), queue="default")
        shop.jobs.dispatch(Note("own"))
        assert shop.jobs.work_one()
        assert not shop.jobs.work_one()

    assert shop.noted == ["own"]


def test_failing_job_is_retried_and_finally_stored_as_failed(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.dispatch(Burst("x"))

    results = list(iter(jobs_shop.jobs.work_one, None))

    results[0].assert_released(0)
    results[2].assert_failed_with(ValueError, "burst x")
    assert len(results) == 3
    assert [failed.name for failed in jobs_shop.driver().failed()] == ["burst"]


def test_recorded_jobs_can_be_run_one_at_a_time(jobs_shop: InProcessShop) -> None:
    with jobs_shop.jobs.fake():
        jobs_shop.jobs.dispatch_many([Note("1"), Note("2")])
        assert jobs_shop.jobs.work_one()
        assert jobs_shop.noted == ["1"]

    assert jobs_shop.jobs.work_one() is None


def test_a_lease_is_renewed_while_the_job_runs(open_shop: Open) -> None:
    class Long(Job):
        def handle(self) -> None:
            driver = shop.driver()
            first = driver.find(current_job.id).leased_until
            while driver.find(current_job.id).leased_until == first:
                threading.Event().wait(0.01)
            note("renewed")

    shop = open_shop(JOBS_CONNECTIONS={"database": {"retry_after": 1}})
    shop.jobs.register("long")(Long)
    with shop.context():
        shop.jobs.dispatch(Long())
        shop.jobs.work_one().assert_done()  # type: ignore[union-attr]

    assert shop.noted == ["renewed"]


def test_no_job_runs_in_maintenance_mode(open_shop: Open) -> None:
    is_on = [True]
    shop = open_shop(JOBS_MAINTENANCE=lambda: is_on[0])
    with shop.context():
        shop.jobs.dispatch(Note("x"))
        assert shop.jobs.work_one() is None
        is_on[0] = False
        assert shop.jobs.work_one()


def test_ctrl_c_interrupts_the_job_and_reaches_the_caller(jobs_shop: InProcessShop) -> None:
    class Stopped(Job):
        def handle(self) -> None:
            raise KeyboardInterrupt

    jobs_shop.jobs.register("stopped")(Stopped)
    jobs_shop.jobs.dispatch(Stopped())

    with pytest.raises(KeyboardInterrupt):
        jobs_shop.jobs.work_one()
    with pytest.raises(KeyboardInterrupt):
        jobs_shop.jobs.run(Stopped())

    (waiting,) = jobs_shop.driver().jobs("default")
    assert (waiting.state, waiting.counters.attempts, waiting.counters.interruptions) == (State.READY, 0, 1)


def test_job_is_released_if_the_pop_reply_is_lost(jobs_shop: InProcessShop, monkeypatch: pytest.MonkeyPatch) -> None:
    driver = jobs_shop.driver()
    jobs_shop.jobs.dispatch(Note("x"))

    def pop(queues: Any, token: str, room: Room) -> Any:
        type(driver).pop(driver, queues, token, room)
        raise ConnectionLost("no answer")

    with monkeypatch.context() as patch:
        patch.setattr(driver, "pop", pop)
        with pytest.raises(ConnectionLost):
            jobs_shop.jobs.work_one()

    (waiting,) = driver.jobs("default")
    assert (waiting.state, waiting.counters.attempts) == (State.READY, 0)


def test_job_of_a_dead_worker_is_reclaimed_and_reported(open_shop: Open) -> None:
    shop = open_shop(JOBS_CONNECTIONS={"database": {"retry_after": 0.05}}, TESTING=True)
    received: list[str] = []
    with shop.context(), lease_expired.connected_to(lambda sender, **payload: received.append(payload["job_name"])):
        shop.jobs.dispatch(Note("x"))
        shop.driver().pop(["default"], "dead", Room())
        while not shop.jobs.work_one():
            pass

    assert (received, shop.noted) == (["note"], ["x"])


def test_invalid_queue_name_is_rejected(jobs_shop: InProcessShop) -> None:
    with pytest.raises(InvalidArgument, match="high,low"):
        jobs_shop.jobs.work_one("high,low")
