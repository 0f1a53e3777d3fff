from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import signal
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from types import FrameType

import pytest

from flask_jobs import clock
from flask_jobs.control import JobInterrupted, JobTimeout
from flask_jobs.execution import timeouts as alarm_module
from flask_jobs.execution.timeouts import SignalTimer


@pytest.fixture
def alarm() -> Iterator[SignalTimer]:
    with SignalTimer() as installed:
        yield installed


def spin(seconds: float) -> None:
    deadline = clock.monotonic() + seconds
    while clock.monotonic() < deadline:
        pass


def test_job_is_aborted_at_its_time_limit(alarm: SignalTimer):
    began = clock.monotonic()

    with pytest.raises(JobTimeout, match="time limit"):
        alarm(0.05, lambda: time.sleep(10))

    assert 0.05 <= clock.monotonic() - began < 5


def test_the_grace_period_extends_the_time_limit(alarm: SignalTimer):
    began = clock.monotonic()

    with pytest.raises(JobTimeout):
        alarm(0.01, lambda: time.sleep(10), grace=0.1)

    assert clock.monotonic() - began >= 0.1


def test_a_time_limit_of_0_disables_the_timeout(alarm: SignalTimer):
    alarm(0, lambda: spin(0.02))


def test_timer_is_cancelled_when_the_job_returns(alarm: SignalTimer):
    alarm(0.02, lambda: None)

    spin(0.06)
    assert signal.getitimer(signal.ITIMER_REAL)[0] > 1 or signal.getitimer(signal.ITIMER_REAL)[0] == 0


def test_error_from_the_job_propagates(alarm: SignalTimer):
    with pytest.raises(ZeroDivisionError):
        alarm(10, lambda: print(1 / 0))


def test_error_raised_while_handling_a_timeout_does_not_hide_it(alarm: SignalTimer):
    def body() -> None:
        try:
            time.sleep(10)
        except BaseException:
            raise ValueError("rollback failed") from None

    with pytest.raises(JobTimeout) as caught:
        alarm(0.02, body)

    assert isinstance(caught.value.__cause__, ValueError)


def test_swallowed_timeout_is_raised_again(alarm: SignalTimer, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(alarm_module, "REPEAT_AFTER", 0.05)

    def body() -> None:
        with contextlib.suppress(BaseException):
            time.sleep(10)
        time.sleep(10)

    with pytest.raises(JobTimeout):
        alarm(0.02, body)


def run_a_loop() -> None:
    asyncio.run(asyncio.sleep(10))


@pytest.mark.parametrize("wait", [lambda: time.sleep(10), run_a_loop], ids=["plain", "event loop"])
def test_job_waiting_on_a_greenlet_times_out(alarm: SignalTimer, wait: Callable[[], None]):
    greenlet = pytest.importorskip("greenlet")  # Playwright's sync API runs its event loop in one

    began = clock.monotonic()
    with pytest.raises(JobTimeout):
        alarm(0.05, lambda: greenlet.greenlet(wait).switch())

    assert clock.monotonic() - began < 5


def test_timeout_never_escapes_the_timed_region(alarm: SignalTimer):
    """Repeatedly races the limit against the end of the body, and checks for a late timeout."""
    timed_out = survived = 0
    for turn in range(1_500):
        length = 0.0003 + (turn % 50) * 0.000004
        try:
            try:
                alarm(0.0004, lambda length=length: spin(length))
                survived += 1
            except JobTimeout:
                timed_out += 1
        except JobTimeout:  # pragma: no cover - between the two handlers
            pytest.fail("The timeout came late.")
        spin(0.0001)

    assert timed_out > 20
    assert survived > 20


def test_very_short_timeout_is_still_raised_inside_the_timed_region(alarm: SignalTimer):
    stacks: list[list[str]] = []

    def body() -> None:
        spin(0.0002)

    for _ in range(1_000):
        try:
            alarm(0.00001, body)
        except JobTimeout as error:
            stacks.append([frame.name for frame in traceback.extract_tb(error.__traceback__)])

    assert len(stacks) > 100
    assert all("_inside" in stack for stack in stacks)


def test_alarm_after_the_job_finishes_is_ignored(alarm: SignalTimer):
    with pytest.raises(JobTimeout):
        alarm(0.001, lambda: time.sleep(10))
    before = signal.getitimer(signal.ITIMER_REAL)

    os.kill(os.getpid(), signal.SIGALRM)
    spin(0.01)

    after = signal.getitimer(signal.ITIMER_REAL)
    assert after[1] == before[1]
    assert before[0] - 1 <= after[0] <= before[0]


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_timeout_swallowed_by_a_finalizer_is_raised_again(alarm: SignalTimer, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(alarm_module, "REPEAT_AFTER", 0.4)
    finalized: list[float] = []

    class Slow:
        def __del__(self) -> None:
            finalized.append(clock.monotonic())
            time.sleep(10)

    def body() -> None:
        Slow()
        gc.collect()
        time.sleep(10)

    with pytest.raises(JobTimeout):
        alarm(0.2, body)

    assert finalized


def test_interrupt_aborts_a_job_that_has_no_timeout(alarm: SignalTimer):
    timer = threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGUSR1))
    previous = signal.signal(signal.SIGUSR1, lambda number, frame: alarm.interrupt())
    try:
        timer.start()
        with pytest.raises(JobInterrupted):
            alarm(0, lambda: time.sleep(10))
    finally:
        timer.join()
        signal.signal(signal.SIGUSR1, previous)


def test_no_job_starts_after_an_interrupt(alarm: SignalTimer):
    ran: list[int] = []
    alarm.interrupt()

    with pytest.raises(JobInterrupted):
        alarm(5, lambda: ran.append(1))

    assert ran == []


def test_previous_handler_and_timer_are_restored():
    fired: list[int] = []

    def mine(number: int, frame: FrameType | None) -> None:
        fired.append(number)

    handler = signal.signal(signal.SIGALRM, mine)
    timer = signal.setitimer(signal.ITIMER_REAL, 60)
    try:
        with SignalTimer() as alarm:
            with pytest.raises(JobTimeout):
                alarm(0.02, lambda: time.sleep(10))
            assert 0 < signal.getitimer(signal.ITIMER_REAL)[0] < 60
        assert signal.getsignal(signal.SIGALRM) is mine
        assert signal.getitimer(signal.ITIMER_REAL)[0] > 0
        assert fired == []
    finally:
        signal.signal(signal.SIGALRM, handler)
        signal.setitimer(signal.ITIMER_REAL, *timer)


@pytest.mark.alone
def test_previously_set_alarm_fires_between_jobs():
    fired: list[int] = []
    handler = signal.signal(signal.SIGALRM, lambda number, frame: fired.append(number))
    timer = signal.setitimer(signal.ITIMER_REAL, 0.05)
    try:
        with SignalTimer() as alarm:
            alarm(10, lambda: spin(0.1))
            assert fired == []
            spin(0.02)
            assert fired == [signal.SIGALRM]
    finally:
        signal.signal(signal.SIGALRM, handler)
        signal.setitimer(signal.ITIMER_REAL, *timer)


def test_reinstall_restores_a_handler_that_a_job_replaced(alarm: SignalTimer):
    alarm(5, lambda: signal.signal(signal.SIGALRM, signal.SIG_IGN) and None)
    alarm.reinstall()

    with pytest.raises(JobTimeout):
        alarm(0.02, lambda: time.sleep(10))


def off_the_main_thread(call: Callable[[], None]) -> None:
    thread = threading.Thread(target=call)
    thread.start()
    thread.join()


def test_time_limit_outside_the_main_thread_logs_one_warning(caplog: pytest.LogCaptureFixture):
    ran: list[int] = []

    def work() -> None:
        with SignalTimer() as alarm:
            for _ in range(3):
                alarm(5, lambda: ran.append(1))

    off_the_main_thread(work)

    assert ran == [1, 1, 1]
    assert [record.levelno for record in caplog.records] == [logging.WARNING]
    assert "Time limits cannot be enforced in this thread" in caplog.text


def test_no_warning_is_logged_outside_the_main_thread_if_there_is_no_time_limit(caplog: pytest.LogCaptureFixture):
    def work() -> None:
        with SignalTimer() as alarm:
            alarm(0, lambda: None)

    off_the_main_thread(work)

    assert caplog.records == []
