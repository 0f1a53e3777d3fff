from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from blinker import NamedSignal
from werkzeug.local import LocalProxy

from flask_jobs import events
from flask_jobs.control import JobTimeout
from flask_jobs.driver.envelope import Reclaimed
from flask_jobs.events import ConnectionEvents, JobEvents
from flask_jobs.job import Job
from tests.support.in_memory.app import job
from tests.support.in_memory.values import envelope, reservation

LIFECYCLE = "flask_jobs.lifecycle"
HELD = reservation(attempts=2)
BOOM = ValueError("boom")


class App:
    pass


def capture(signal: NamedSignal, sender: object, emit: Callable[[], None]) -> list[dict[str, Any]]:
    """Return the keyword arguments that a receiver of the signal gets while `emit` runs."""
    received: list[dict[str, Any]] = []

    def receive(sender: object, **facts: Any) -> None:
        received.append(facts)

    with signal.connected_to(receive, sender=sender):
        emit()
    return received


JOB = job(lambda self: None)
FACTS = {"job_id": "0190", "job_name": "demo", "queue": "default", "connection": "main"}
TRANSITIONS = [
    (events.job_dispatched, lambda e: e.dispatched(envelope(), delay=5), 0, {"delay": 5}, "DEBUG"),
    (
        events.job_processing,
        lambda e: e.processing(HELD, job=JOB, now=HELD.pushed_at + 1.5),
        2,
        {"job": JOB, "waited": 1.5},
        "DEBUG",
    ),
    (
        events.job_processed,
        lambda e: e.processed(HELD, job=JOB, seconds=0.5),
        2,
        {"job": JOB, "seconds": 0.5, "reason": None},
        "INFO",
    ),
    (
        events.job_released,
        lambda e: e.released(HELD, job=JOB, delay=5, reason="full"),
        2,
        {"job": JOB, "delay": 5, "reason": "full", "error": None},
        "INFO",
    ),
    (
        events.job_released,
        lambda e: e.released(HELD, job=None, delay=5, reason="unknown", error=BOOM),
        2,
        {"job": None, "delay": 5, "reason": "unknown", "error": BOOM},
        "WARNING",
    ),
    (events.job_failed, lambda e: e.failed(HELD, job=JOB, error=BOOM), 2, {"job": JOB, "error": BOOM}, "ERROR"),
    (
        events.settlement_lost,
        lambda e: e.settlement_lost(HELD, job=JOB, reason="late", operation="ack"),
        2,
        {"job": JOB, "reason": "late", "operation": "ack", "error": None},
        "WARNING",
    ),
    (
        events.settlement_lost,
        lambda e: e.settlement_lost(HELD, job=JOB, reason="away", operation="fail", error=BOOM, known=False),
        2,
        {"job": JOB, "reason": "away", "operation": "fail", "error": BOOM},
        "ERROR",
    ),
    (
        events.lease_expired,
        lambda e: e.lease_expired(Reclaimed(envelope(), 3, charged=True), retry_after=90.0),
        3,
        {"charged": True, "retry_after": 90.0},
        "WARNING",
    ),
]


@pytest.mark.parametrize(("signal", "emit", "attempt", "specifics", "level"), TRANSITIONS)
def test_every_transition_sends_a_signal_and_logs_one_line(
    signal: NamedSignal,
    emit: Callable[[JobEvents], None],
    attempt: int,
    specifics: dict[str, Any],
    level: str,
    caplog: pytest.LogCaptureFixture,
):
    app = App()
    caplog.set_level(logging.DEBUG, LIFECYCLE)

    received = capture(signal, app, lambda: emit(JobEvents(app, "main")))

    assert received == [FACTS | {"attempt": attempt} | specifics]
    (record,) = caplog.records
    assert (record.name, record.levelname) == (LIFECYCLE, level)
    context = f"queue default, attempt {attempt}" if attempt else "queue default"
    assert record.getMessage().startswith(f"[job:0190] demo ({context}) ")
    assert "\n" not in record.getMessage()
    assert {name: vars(record)[name] for name in FACTS} == FACTS
    assert vars(record)["attempt"] == attempt


@pytest.mark.parametrize(
    ("signal", "emit", "specifics"),
    [
        (
            events.job_timed_out,
            lambda e: e.timed_out(HELD, job=JOB, seconds=9, error=BOOM),
            {"job": JOB, "seconds": 9, "error": BOOM},
        ),
        (
            events.job_interrupted,
            lambda e: e.interrupted(HELD, job=JOB, reason="stop"),
            {"job": JOB, "reason": "stop"},
        ),
    ],
)
def test_timeout_and_interruption_send_a_signal_without_logging(
    signal: NamedSignal, emit: Callable[[JobEvents], None], specifics: dict[str, Any], caplog: pytest.LogCaptureFixture
):
    app = App()
    caplog.set_level(logging.DEBUG, LIFECYCLE)

    received = capture(signal, app, lambda: emit(JobEvents(app, "main")))

    assert received == [FACTS | {"attempt": 2} | specifics]
    assert caplog.records == []


def test_jobs_discarded_together_log_one_line_and_send_one_signal_each(caplog: pytest.LogCaptureFixture):
    app = App()

    received = capture(
        events.job_discarded,
        app,
        lambda: JobEvents(app, "main").discarded([envelope(), envelope()], reason="rolled back"),
    )

    assert received == [FACTS | {"attempt": 0, "reason": "rolled back"}] * 2
    (record,) = caplog.records
    assert record.getMessage() == "discarded, because rolled back: [job:0190] demo, [job:0190] demo"


def test_signal_names_are_kebab_case():
    named = {name: value for name, value in vars(events).items() if isinstance(value, NamedSignal)}

    assert named
    assert all(signal.name == name.replace("_", "-") for name, signal in named.items())


def test_failure_is_logged_with_its_traceback(caplog: pytest.LogCaptureFixture):
    with pytest.raises(ZeroDivisionError) as caught:
        1 / 0  # noqa: B018

    JobEvents(App()).failed(HELD, job=None, error=caught.value)

    assert caplog.records[0].exc_info is not None
    assert caplog.records[0].exc_info[1] is caught.value


def test_only_receivers_for_this_app_are_called():
    app, other = App(), App()

    assert capture(events.job_dispatched, other, lambda: JobEvents(app).dispatched(envelope())) == []


def test_sender_is_the_real_app_even_when_given_a_proxy():
    app = App()
    senders: list[object] = []

    def receive(sender: object, **facts: object) -> None:
        senders.append(sender)

    with events.job_dispatched.connected_to(receive, sender=app):
        JobEvents(LocalProxy(lambda: app)).dispatched(envelope())

    assert type(senders[0]) is App


@pytest.mark.parametrize("error", [RuntimeError("bad receiver"), SystemExit(1)])
def test_receiver_error_is_logged_and_other_receivers_still_run(error: BaseException, caplog: pytest.LogCaptureFixture):
    app = App()
    called: list[str] = []

    def bad(sender: object, **facts: object) -> None:
        called.append("bad")
        raise error

    def also_bad(sender: object, **facts: object) -> None:
        called.append("also bad")
        raise error

    with events.job_failed.connected_to(bad, sender=app), events.job_failed.connected_to(also_bad, sender=app):
        JobEvents(app).failed(HELD, job=None, error=BOOM)

    assert sorted(called) == ["also bad", "bad"]
    records = [record for record in caplog.records if record.name == "flask_jobs.events"]
    frames = [record.exc_info[2] for record in records if record.exc_info is not None]
    assert [frame.tb_frame.f_code.co_filename for frame in frames if frame is not None] == [__file__] * 2
    assert [record.getMessage() for record in records] == ["A receiver of job-failed raised."] * 2


def test_a_receiver_that_is_a_coroutine_function_is_reported(caplog: pytest.LogCaptureFixture):
    app = App()

    async def receive(sender: object, **facts: object) -> None: ...

    with events.job_dispatched.connected_to(receive, sender=app):
        JobEvents(app).dispatched(envelope())

    assert "coroutine function" in caplog.text


def test_job_timeout_inside_a_receiver_propagates():
    app = App()

    def receive(sender: object, **facts: object) -> None:
        raise JobTimeout

    with events.job_dispatched.connected_to(receive, sender=app), pytest.raises(JobTimeout):
        JobEvents(app).dispatched(envelope())


def test_a_muted_signal_is_not_sent():
    app = App()

    def emit() -> None:
        with events.job_dispatched.muted():
            JobEvents(app).dispatched(envelope())

    assert capture(events.job_dispatched, app, emit) == []


def test_log_handler_error_does_not_prevent_receivers_from_running(capsys: pytest.CaptureFixture[str]):
    class Broken(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            raise RuntimeError("log server away")

    app, broken = App(), Broken()
    logging.getLogger(LIFECYCLE).addHandler(broken)
    try:
        received = capture(events.job_failed, app, lambda: JobEvents(app).failed(HELD, job=None, error=BOOM))
    finally:
        logging.getLogger(LIFECYCLE).removeHandler(broken)

    assert len(received) == 1
    assert "log server away" in capsys.readouterr().err


@pytest.mark.parametrize(
    "report",
    [
        # A receiver or the log would need the timestamps of this reservation, and the fields of this envelope.
        pytest.param(lambda reporter, unread: reporter.processing(unread, job=JOB, now=0), id="processing"),
        pytest.param(
            lambda reporter, unread: reporter.processed(replace(HELD, envelope=unread), job=JOB, seconds=1),
            id="processed",
        ),
    ],
)
def test_nothing_is_formatted_without_a_listener(
    report: Callable[[JobEvents, Any], None], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
):
    class Unreadable:
        def __getattr__(self, name: str) -> None:
            pytest.fail(f"{name} was read although nothing listens")

    caplog.set_level(logging.CRITICAL, LIFECYCLE)
    for signal in (events.job_processing, events.job_processed):
        monkeypatch.setattr(signal, "receivers", {})  # apps of other tests may still be connected

    report(JobEvents(App()), Unreadable())


def test_job_arguments_are_never_logged(caplog: pytest.LogCaptureFixture):
    class Secret(Job):
        def __init__(self) -> None:
            self.token = "hunter2"

        def __repr__(self) -> str:
            return self.token

    caplog.set_level(logging.DEBUG)
    reporter, secret = JobEvents(App()), Secret()

    reporter.processing(HELD, job=secret, now=0)
    reporter.processed(HELD, job=secret, seconds=1)
    reporter.failed(HELD, job=secret, error=BOOM)
    reporter.released(HELD, job=secret, delay=1, reason="x")

    assert "hunter2" not in caplog.text


@pytest.mark.parametrize(
    ("signal", "emit", "facts"),
    [
        (events.worker_started, lambda e: e.started(["a"]), {"queues": ("a",)}),
        (events.worker_idle, lambda e: e.idle(["a"]), {"queues": ("a",)}),
        (
            events.worker_stopping,
            lambda e: e.stopping(["a"], reason="told"),
            {"queues": ("a",), "reason": "told"},
        ),
        (events.queue_paused, lambda e: e.paused("a", seconds=5), {"queue": "a", "seconds": 5}),
        (events.queue_resumed, lambda e: e.resumed("a"), {"queue": "a"}),
        (events.job_retried, lambda e: e.retried("b", retried_from="a"), {"job_id": "b", "retried_from": "a"}),
        (
            events.jobs_discarded,
            lambda e: e.discarded(3, reason="cleared", queue="a"),
            {"count": 3, "reason": "cleared", "queue": "a"},
        ),
        (events.batch_cancelled, lambda e: e.batch_cancelled("b"), {"batch_id": "b"}),
    ],
)
def test_worker_and_queue_events_send_signals(
    signal: NamedSignal, emit: Callable[[ConnectionEvents], None], facts: dict[str, Any]
):
    app = App()

    assert capture(signal, app, lambda: emit(ConnectionEvents(app, "main"))) == [{"connection": "main"} | facts]
