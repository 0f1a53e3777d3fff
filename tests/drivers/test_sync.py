from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import threading
import time
from typing import Any

import pytest
import sqlalchemy as sa

from flask_jobs import Job, Limit, RateLimited, Status, WithoutOverlapping, current_job, job_released
from flask_jobs.execution.outcome import TimedOut
from tests.support.apps import Burst, InProcessShop, Note, Order, Ship, note


class Sleep(Job):
    """Sleeps on the event loop past its timeout."""

    timeout = 0.05

    async def handle(self) -> None:
        await asyncio.sleep(30)


class Inner(Job):
    def handle(self) -> None:
        note(f"inner {current_job.name}")


class Hang(Job):
    def handle(self) -> None:
        threading.Event().wait(30)


class Stuck(Hang):
    """Blocks past its timeout."""

    timeout = 0.05


class Patient(Hang):
    """Blocks, with a timeout longer than any test."""

    timeout = 60


class Slow(Job):
    timeout = 0.05

    def handle(self) -> None:
        threading.Event().wait(0.2)
        note("ran to its end")


class StopsTwice(Job):
    """Sends its worker SIGTERM twice to force a shutdown."""

    timeout = 60

    def handle(self) -> None:
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGTERM)
        threading.Event().wait(30)


_JOBS: dict[str, type[Job]] = {
    cls.__name__.lower(): cls for cls in (Sleep, Inner, Hang, Stuck, Patient, Slow, StopsTwice)
}


@pytest.fixture
def shop(jobs_shop: InProcessShop) -> InProcessShop:
    for name, cls in _JOBS.items():
        jobs_shop.jobs.register(name)(cls)
    return jobs_shop


def nest(shop: InProcessShop, inner: Job, *, timeout: float = 30) -> Any:
    """Run a job that dispatches `inner` on the sync connection, and return the outer job's result."""

    class Outer(Job):
        max_attempts = 1

        def handle(self) -> None:
            shop.jobs.dispatch(inner, connection="sync")
            note(f"outer {current_job.name}")

    shop.jobs.register("outer")(Outer)
    job = Outer()
    job.timeout = timeout
    return shop.jobs.run(job)


def test_job_runs_before_dispatch_returns(shop: InProcessShop) -> None:
    dispatched = shop.jobs.dispatch(Note("x"), connection="sync", delay=3_600)

    assert (dispatched.status, shop.noted) == (Status.RAN, ["x"])


def test_error_propagates_to_the_caller_after_the_failed_hook(shop: InProcessShop) -> None:
    with pytest.raises(ValueError, match="burst x"):
        shop.jobs.dispatch(Burst("x"), connection="sync")

    assert shop.noted == ["x", "x failed: ValueError"]


def test_failing_job_makes_the_request_return_500(shop: InProcessShop) -> None:
    @shop.app.post("/")
    def index() -> str:
        shop.jobs.dispatch(Burst("x"), connection="sync")
        return "never"

    assert shop.app.test_client().post("/").status_code == 500


@pytest.mark.parametrize("job", [Sleep, Stuck])
def test_timeout_raises_timeout_error_in_the_caller(shop: InProcessShop, job: type[Job]) -> None:
    start = time.monotonic()

    with pytest.raises(TimeoutError, match=r"0\.05 s"):
        shop.jobs.dispatch(job(), connection="sync")

    assert time.monotonic() - start < 10


def test_existing_timer_is_restored_after_a_job_with_a_timeout(shop: InProcessShop) -> None:
    fired: list[int] = []
    handler = signal.signal(signal.SIGALRM, lambda number, frame: fired.append(number))
    timer = signal.setitimer(signal.ITIMER_REAL, 0.5)
    try:
        with pytest.raises(TimeoutError):
            shop.jobs.dispatch(Stuck(), connection="sync")
        deadline = time.monotonic() + 10
        while not fired and time.monotonic() < deadline:
            time.sleep(0.01)
    finally:
        signal.signal(signal.SIGALRM, handler)
        signal.setitimer(signal.ITIMER_REAL, *timer)

    assert fired == [signal.SIGALRM]


def test_timeout_is_not_enforced_in_a_thread_and_warns_once(
    shop: InProcessShop, caplog: pytest.LogCaptureFixture
) -> None:
    def dispatch() -> None:
        with shop.app.app_context():
            shop.jobs.dispatch(Slow(), connection="sync")

    for _ in range(2):
        thread = threading.Thread(target=dispatch)
        thread.start()
        thread.join()

    assert shop.noted == ["ran to its end"] * 2
    assert caplog.text.count("Time limits cannot be enforced in this thread") == 1


def test_job_that_releases_itself_is_dropped(shop: InProcessShop) -> None:
    class Later(Job):
        def handle(self) -> None:
            current_job.release(60)

    shop.jobs.register("later")(Later)
    delays: list[float] = []

    def released(sender: object, **details: Any) -> None:
        delays.append(details["delay"])

    with job_released.connected_to(released):
        dispatched = shop.jobs.dispatch(Later(), connection="sync")

    assert delays == [60]
    assert dispatched.status is Status.DROPPED


class Mail(Note):
    def middleware(self) -> list[Any]:
        return [RateLimited("emails"), WithoutOverlapping("k", release_after=7)]


@pytest.fixture
def mail(shop: InProcessShop) -> type[Mail]:
    shop.jobs.limiter("emails", lambda job: Limit.every(1_000_000))
    shop.jobs.register("mail")(Mail)
    return Mail


def test_job_released_by_middleware_is_reported_as_dropped(
    shop: InProcessShop, mail: type[Mail], caplog: pytest.LogCaptureFixture
) -> None:
    first, second = shop.jobs.dispatch_many([mail("a"), mail("b")], connection="sync")

    assert shop.noted == ["a"]
    assert (first.status, second.status) == (Status.RAN, Status.DROPPED)
    assert first
    assert not second
    (record,) = caplog.records
    assert record.levelname == "WARNING"
    assert "dropped, because the connection sync cannot requeue it: the limit 'emails'" in record.message


def test_deferred_job_is_reported_as_dropped_after_the_commit(shop: InProcessShop, mail: type[Mail]) -> None:
    shop.session.add(Order())
    results = shop.jobs.dispatch_many([mail("a"), mail("b")], connection="sync")
    before = [dispatched.status for dispatched in results]
    shop.session.commit()

    assert before == [Status.DEFERRED] * 2
    assert [dispatched.status for dispatched in results] == [Status.RAN, Status.DROPPED]


def test_chain_with_a_released_link_is_dropped(shop: InProcessShop, mail: type[Mail]) -> None:
    shop.jobs.dispatch(mail("a"), connection="sync")

    dispatched = shop.jobs.chain([Note("1"), mail("2"), Note("3")], connection="sync")

    assert shop.noted == ["a", "1"]
    assert dispatched.status is Status.DROPPED


def test_callers_session_is_restored_unchanged(each_shop: InProcessShop) -> None:
    order = each_shop.add_order("new")
    order.state = "half-way"
    before = each_shop.session.connection() if each_shop.kind != "scoped_session" else None

    each_shop.jobs.dispatch(Ship(order), connection="sync", after_commit=False)

    assert each_shop.noted == ["ship new"]
    assert order in each_shop.session
    assert order in each_shop.session.dirty
    assert before is None or each_shop.session.connection() is before
    each_shop.session.commit()
    assert each_shop.session.scalars(sa.select(Order.state)).all() == ["half-way"]


def test_current_job_is_the_nested_job_while_it_runs(shop: InProcessShop) -> None:
    nest(shop, Inner()).assert_done()

    assert shop.noted == ["inner inner", "outer outer"]


# A timeout that fires inside a garbage collector finalizer is reported as a warning and raised again.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("inner", [Hang, Patient])
def test_outer_timeout_stops_both_jobs(shop: InProcessShop, inner: type[Job]) -> None:
    start = time.monotonic()

    result = nest(shop, inner(), timeout=0.05)

    assert isinstance(result.outcome, TimedOut)
    assert result.outcome.limit == 0.05
    assert shop.noted == []
    assert time.monotonic() - start < 10


@pytest.mark.parametrize("inner", [Sleep, Stuck])
def test_inner_timeout_raises_in_the_outer_job(shop: InProcessShop, inner: type[Job]) -> None:
    nest(shop, inner()).assert_failed_with(TimeoutError, match="0.05 s")


@pytest.mark.parametrize("inner", [Stuck, Inner])
def test_outer_timeout_still_applies_after_an_inner_job(shop: InProcessShop, inner: type[Job]) -> None:
    class Outer(Job):
        timeout = 0.5

        def handle(self) -> None:
            with contextlib.suppress(TimeoutError):
                shop.jobs.dispatch(inner(), connection="sync")
            note("went on")
            threading.Event().wait(30)

    shop.jobs.register("outer")(Outer)

    start = time.monotonic()
    with pytest.raises(TimeoutError, match=r"outer .*limit of 0\.5 s"):
        shop.jobs.dispatch(Outer(), connection="sync")

    assert shop.noted[-1] == "went on"
    assert time.monotonic() - start < 10


@pytest.mark.parametrize("timeout", [None, 60])
def test_second_sigterm_interrupts_both_jobs(
    shop: InProcessShop, timeout: float | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_jobs.worker.signals.SAME_REQUEST_SECONDS", 0)

    class Outer(Job):
        def handle(self) -> None:
            shop.jobs.dispatch(StopsTwice(), connection="sync")
            note("went on")

    Outer.timeout = timeout

    shop.jobs.register("outer")(Outer)
    shop.jobs.dispatch(Outer())

    stop = shop.work()

    assert (stop.exit_code, shop.noted) == (1, [])
    [stored] = shop.driver().jobs("default")
    assert (stored.counters.attempts, stored.counters.interruptions) == (0, 1)
