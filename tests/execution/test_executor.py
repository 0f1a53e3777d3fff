from __future__ import annotations

import asyncio
import contextlib
import decimal
import logging
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextvars import ContextVar
from typing import Any

import pytest

from flask_jobs.control import DiscardJob, FailJob, JobInterrupted, JobTimeout, ReleaseJob, current_job
from flask_jobs.driver.envelope import Hook, Progress
from flask_jobs.errors import (
    InvalidArgument,
    MalformedEnvelope,
    ModelNotFound,
    NewerVersion,
    NoCurrentJob,
    UnknownJob,
    UnrebuildableJob,
)
from flask_jobs.events import job_processing
from flask_jobs.execution.outcome import (
    Done,
    Interrupted,
    NewerThanWorker,
    Outcome,
    Raised,
    Refused,
    Released,
    Skipped,
    TimedOut,
    UnknownJobName,
    Unretryable,
)
from flask_jobs.execution.runtime import StopState
from flask_jobs.job import Job, Task, TaskJob
from flask_jobs.job.tasks import task_job
from flask_jobs.registry.options import WorkerDefaults
from tests.support.in_memory.app import App, job
from tests.support.in_memory.values import NOW, reservation


class Stopping(StopState):
    def is_stopping(self):
        return True


@pytest.fixture
def app() -> App:
    return App()


def raising(error: BaseException) -> Callable[..., Any]:
    def raise_it(*args: object) -> None:
        raise error

    return raise_it


class Around:
    """Middleware that records when it is entered and exited."""

    def __init__(self, calls: list[str], name: str = "around") -> None:
        self.calls, self.name = calls, name

    def handle(self, job: Job, call_next: Callable[[], None]) -> None:
        self.calls.append(f"{self.name} in")
        call_next()
        self.calls.append(f"{self.name} out")


# Call order


def test_teardown_runs_once_after_session_cleanup(app: App):
    def handle(self: Job) -> None:
        app.calls.append("handle")

    attempt = app.run(job(handle, middleware=lambda self: [Around(app.calls)]))

    assert attempt.outcome == Done()
    assert app.calls == ["enter", "decode", "around in", "handle", "around out", "cleanup", "teardown"]


@pytest.mark.parametrize(
    "error", [ValueError(), SystemExit(), ReleaseJob(), FailJob("no"), JobTimeout(), KeyboardInterrupt()]
)
def test_cleanup_and_teardown_run_whatever_the_job_raises(app: App, error: BaseException):
    app.run(job(raising(error)))

    assert app.calls == ["enter", "decode", "cleanup", "teardown"]
    assert app.teardown_errors == [error]


def test_teardown_receives_no_error_after_a_success(app: App):
    app.run(job(lambda self: None))

    assert app.teardown_errors == [None]


@pytest.mark.parametrize("error", [RuntimeError("teardown"), SystemExit(1), ReleaseJob()])
def test_teardown_and_cleanup_errors_are_logged_and_do_not_affect_the_outcome(
    app: App, error: BaseException, caplog: pytest.LogCaptureFixture
):
    app.on_teardown = app.on_cleanup = raising(error)

    attempt = app.run(job(lambda self: None))

    assert attempt.outcome == Done()
    assert app.calls[-2:] == ["cleanup", "teardown"]
    assert len([record for record in caplog.records if record.exc_info]) == 2


def test_an_error_while_entering_the_app_context_fails_the_attempt(app: App):
    error = RuntimeError("no app")
    app.on_enter = raising(error)

    attempt = app.run(job(lambda self: None))

    assert attempt.outcome == Raised(error)
    assert app.calls == []


def test_log_handler_error_does_not_affect_the_outcome(app: App, capsys: pytest.CaptureFixture[str]):
    class Broken(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            raise RuntimeError("log server away")

    app.on_teardown = raising(ValueError("teardown"))
    broken = Broken()
    root = logging.getLogger("flask_jobs")
    root.addHandler(broken)
    try:
        attempt = app.run(job(lambda self: None))
    finally:
        root.removeHandler(broken)

    assert attempt.outcome == Done()
    assert "log server away" in capsys.readouterr().err


# Outcomes


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (UnknownJob("?"), UnknownJobName),
        (NewerVersion("v3"), NewerThanWorker),
        (MalformedEnvelope("cut"), Unretryable),
        (UnrebuildableJob("fields"), Unretryable),
        (ModelNotFound("gone"), Unretryable),
        (ModelNotFound("gone", quietly=True), Skipped),
        (OSError("database away"), Raised),
        (SystemExit(3), Raised),
    ],
)
def test_each_decode_error_maps_to_its_outcome(app: App, error: BaseException, kind: type[Outcome]):
    attempt = app.run(raising(error))

    assert isinstance(attempt.outcome, kind)
    assert attempt.job is None
    assert attempt.options.max_attempts == 3
    assert app.calls[-2:] == ["cleanup", "teardown"]


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (ReleaseJob(5, "not yet"), Released(5, "not yet", started=True)),
        (DiscardJob("nothing to do"), Skipped("nothing to do")),
        (JobInterrupted("a stop"), Interrupted("a stop")),
    ],
)
def test_control_flow_exceptions_map_to_outcomes(app: App, error: BaseException, outcome: Outcome):
    assert app.run(job(raising(error))).outcome == outcome


def test_a_timed_out_outcome_includes_the_time_limit(app: App):
    error = JobTimeout()

    assert app.run(job(raising(error), timeout=7)).outcome == TimedOut(7.0, error)


def test_calling_fail_on_the_current_job_marks_the_error_as_unretryable(app: App):
    error = ValueError("bad order")

    attempt = app.run(job(lambda self: current_job.fail(error)))

    assert attempt.outcome == Unretryable(error)
    assert error.__traceback__ is not None


@pytest.mark.parametrize("error", [ValueError("x"), SystemExit(0), KeyboardInterrupt(), asyncio.CancelledError()])
def test_any_other_exception_is_a_job_error(app: App, error: BaseException):
    assert app.run(job(raising(error))).outcome == Raised(error)


def test_keyboard_interrupt_during_shutdown_interrupts_the_job(app: App):
    attempt = app.run(job(raising(KeyboardInterrupt())), stop_state=Stopping())

    assert isinstance(attempt.outcome, Interrupted)


def test_invalid_options_on_a_stored_job_fail_the_attempt(app: App):
    attempt = app.run(job(lambda self: None, timeout="soon"))

    assert isinstance(attempt.outcome, Raised)
    assert isinstance(attempt.outcome.error, InvalidArgument)


def test_a_handle_method_that_is_a_generator_is_an_error(app: App):
    def handle(self: Job) -> Iterator[int]:
        yield 1

    attempt = app.run(job(handle))

    assert isinstance(attempt.outcome, Raised)
    assert "yield" in str(attempt.outcome.error)


def test_job_with_exhausted_attempts_does_not_run(app: App):
    ran: list[int] = []

    attempt = app.run(job(lambda self: ran.append(1)), held=reservation(attempts=4))

    assert isinstance(attempt.outcome, Refused)
    assert ran == []
    assert app.calls == ["enter", "decode", "cleanup", "teardown"]


def test_deadline_is_checked_against_the_store_clock(app: App):
    held = reservation(attempts=2, retry_until=NOW + 10)

    early = app.run(job(lambda self: None), held=held, now=NOW + 9)
    late = app.run(job(lambda self: None), held=held, now=NOW + 11)

    assert early.outcome == Done()
    assert isinstance(late.outcome, Refused)


def test_attempt_carries_the_job_and_its_options(app: App):
    instance = job(lambda self: None, max_attempts=9)

    attempt = app.run(instance, defaults=WorkerDefaults(timeout=3))

    assert (attempt.options.max_attempts, attempt.options.timeout, attempt.job) == (9, 3.0, instance)
    assert attempt.seconds > 0


def test_backoff_method_is_called_inside_the_app_context(app: App):
    def backoff(self: Job, attempt: int) -> float:
        app.calls.append("backoff")
        return 42.0

    attempt = app.run(job(raising(ValueError()), backoff=backoff))

    assert attempt.options.backoff == (42.0,)
    assert app.calls == ["enter", "decode", "backoff", "cleanup", "teardown"]


@pytest.mark.parametrize("raised", [JobTimeout(), JobInterrupted(), ReleaseJob(5.0), SystemExit(1), GeneratorExit()])
def test_backoff_method_runs_under_the_timeout_and_cannot_change_the_outcome(app: App, raised: BaseException):
    def timer(limit: float, body: Callable[[], None], *, grace: float = 0) -> None:
        app.calls.append(f"timer {limit:g}")
        body()

    def backoff(self: Job, attempt: int) -> float:
        app.calls.append("backoff")
        raise raised

    attempt = app.run(job(raising(ValueError()), backoff=backoff, timeout=7), timer=timer)

    assert isinstance(attempt.outcome, Raised)
    assert attempt.options.backoff is None
    assert app.calls == ["enter", "decode", "timer 7", "timer 7", "backoff", "cleanup", "teardown"]


# Middleware


class Layer:
    """Wraps a function as middleware."""

    def __init__(self, function: Callable[[Callable[[], None]], Any]) -> None:
        self.function = function

    def handle(self, job: Job, call_next: Callable[[], None]) -> Any:
        return self.function(call_next)


def job_with_middleware(
    layer: Callable[[Callable[[], None]], Any], handle: Callable[..., Any] = lambda self: None
) -> Job:
    return job(handle, middleware=lambda self: [Layer(layer)])


def test_the_first_middleware_is_the_outermost(app: App):
    layers = [Around(app.calls, "one"), Around(app.calls, "two")]

    app.run(job(lambda self: app.calls.append("handle"), middleware=lambda self: layers))

    assert app.calls[2:-2] == ["one in", "two in", "handle", "two out", "one out"]


def test_middleware_that_omits_call_next_is_named_in_the_skip_reason(app: App):
    attempt = app.run(job_with_middleware(lambda call_next: None))

    assert attempt.outcome == Skipped("Layer did not call call_next()")


def test_a_job_released_by_middleware_before_handle_is_marked_as_not_started(app: App):
    assert app.run(job_with_middleware(raising(ReleaseJob(5, "full")))).outcome == Released(5, "full", started=False)


def test_a_job_released_by_middleware_after_handle_is_marked_as_started(app: App):
    def layer(call_next: Callable[[], None]) -> None:
        call_next()
        raise ReleaseJob(5, "again")

    assert app.run(job_with_middleware(layer)).outcome == Released(5, "again", started=True)


def test_a_middleware_may_swallow_an_error(app: App):
    def layer(call_next: Callable[[], None]) -> None:
        with contextlib.suppress(ValueError):
            call_next()

    assert app.run(job_with_middleware(layer, raising(ValueError()))).outcome == Done()


@pytest.mark.parametrize(("abort", "kind"), [(JobTimeout(), TimedOut), (JobInterrupted(), Interrupted)])
def test_no_middleware_can_swallow_or_replace_a_timeout_or_an_interruption(
    app: App, abort: BaseException, kind: type[Outcome]
):
    def swallow(call_next: Callable[[], None]) -> None:
        with contextlib.suppress(BaseException):
            call_next()

    def replace(call_next: Callable[[], None]) -> None:
        try:
            call_next()
        except BaseException as error:
            raise ReleaseJob(1) from error

    assert isinstance(app.run(job_with_middleware(swallow, raising(abort))).outcome, kind)
    assert isinstance(app.run(job_with_middleware(replace, raising(abort))).outcome, kind)


def test_handle_runs_once_even_if_middleware_calls_call_next_twice(app: App):
    starts: list[int] = []

    def layer(call_next: Callable[[], None]) -> None:
        call_next()
        call_next()

    attempt = app.run(job_with_middleware(layer, lambda self: starts.append(1)))

    assert isinstance(attempt.outcome, Raised)
    assert "call_next() twice" in str(attempt.outcome.error)
    assert starts == [1]


def test_async_middleware_is_an_error(app: App):
    async def layer(call_next: Callable[[], None]) -> None: ...

    attempt = app.run(job_with_middleware(layer))

    assert isinstance(attempt.outcome, Raised)
    assert "coroutine" in str(attempt.outcome.error)


def test_timeout_covers_only_middleware_and_handle(app: App):
    def timer(limit: float, body: Callable[[], None], *, grace: float = 0) -> None:
        app.calls.append(f"timer {limit:g}")
        body()
        app.calls.append("timer off")

    app.run(job(lambda self: None, middleware=lambda self: [Around(app.calls)]), timer=timer)

    assert app.calls == [
        "enter", "decode", "timer 60", "around in", "around out", "timer off", "cleanup", "teardown",
    ]  # fmt: skip


# current_job


def test_current_job_describes_the_running_job(app: App):
    seen: list[object] = []

    def handle(self: Job) -> None:
        seen.extend([current_job.id, current_job.name, current_job.queue, current_job.attempt, current_job.stopping])

    app.run(job(handle), held=reservation(attempts=2))

    assert seen == ["0190", "demo", "default", 2, False]


def test_there_is_no_current_job_after_the_attempt(app: App):
    app.run(job(lambda self: None))

    with pytest.raises(NoCurrentJob):
        _ = current_job.id


def test_stopping_flag_is_set_while_the_worker_shuts_down(app: App):
    seen: list[bool] = []

    app.run(job(lambda self: seen.append(current_job.stopping)), stop_state=Stopping())

    assert seen == [True]


@pytest.mark.parametrize(
    ("limit", "elapsed", "is_near"), [(10, 8.9, False), (10, 9.1, True), (1000, 994, False), (1000, 996, True)]
)
def test_stopping_flag_is_set_shortly_before_the_timeout(
    app: App, limit: float, elapsed: float, is_near: bool, monkeypatch: pytest.MonkeyPatch
):
    seen: list[bool] = []
    now_holder = [100.0]
    monkeypatch.setattr("flask_jobs.clock.monotonic", lambda: now_holder[0])

    def handle(self: Job) -> None:
        now_holder[0] += elapsed
        seen.append(current_job.stopping)

    app.run(job(handle, timeout=limit))

    assert seen == [is_near]


def test_progress_is_passed_to_the_reporter(app: App):
    reports: list[Progress] = []

    app.run(job(lambda self: current_job.progress(1, 2, "half")), report=reports.append)

    assert reports == [Progress(1, 2, "half")]


# Isolation between jobs

locale: ContextVar[str] = ContextVar("locale")


@pytest.mark.parametrize("end", [None, ValueError(), ReleaseJob(), JobTimeout()])
def test_context_variables_and_decimal_context_do_not_leak_between_jobs(app: App, end: BaseException | None):
    found: list[object] = []

    def write(self: Job) -> None:
        locale.set("de")
        decimal.getcontext().prec = 3
        if end is not None:
            raise end

    def read(self: Job) -> None:
        found.append((locale.get(None), decimal.getcontext().prec))

    for _ in range(20):
        app.run(job(write))
        app.run(job(read))

    assert set(found) == {(None, decimal.DefaultContext.prec)}


def test_job_does_not_inherit_the_workers_context_variables(app: App):
    found: list[object] = []
    token = locale.set("fr")
    try:
        app.run(job(lambda self: found.append(locale.get(None))))
    finally:
        locale.reset(token)

    assert found == [None]


# Signals


def test_the_job_processing_signal_is_sent_inside_the_app_context_before_handle(app: App):
    def receive(sender: App, job: Job, **facts: object) -> None:
        sender.calls.append("processing")

    with job_processing.connected_to(receive, sender=app):
        app.run(job(lambda self: app.calls.append("handle")))

    assert app.calls == ["enter", "decode", "processing", "handle", "cleanup", "teardown"]


def test_receiver_error_does_not_affect_the_outcome(app: App, caplog: pytest.LogCaptureFixture):
    def receive(sender: App, **facts: object) -> None:
        raise SystemExit("receiver")

    with job_processing.connected_to(receive, sender=app):
        attempt = app.run(job(lambda self: None))

    assert attempt.outcome == Done()
    assert "job-processing" in caplog.text


# Coroutines


def test_coroutine_runs_in_the_same_thread_and_job_context(app: App):
    seen: list[object] = []

    async def handle(self: Job) -> None:
        await asyncio.sleep(0)
        seen.extend([threading.current_thread(), current_job.id, locale.get(None)])

    def layer(call_next: Callable[[], None]) -> None:
        locale.set("de")
        call_next()

    attempt = app.run(job_with_middleware(layer, handle))

    assert attempt.outcome == Done()
    assert seen == [threading.current_thread(), "0190", "de"]


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (ReleaseJob(5, "not yet"), Released(5, "not yet", started=True)),
        (DiscardJob("nothing"), Skipped("nothing")),
        (SystemExit(1), Raised),
        (ValueError("x"), Raised),
    ],
)
def test_coroutine_exceptions_map_to_the_same_outcomes(app: App, error: BaseException, outcome: object):
    async def handle(self: Job) -> None:
        await asyncio.sleep(0)
        raise error

    actual = app.run(job(handle)).outcome

    assert actual == (Raised(error) if outcome is Raised else outcome)


@pytest.mark.parametrize(
    ("errors", "outcome"),
    [
        ([ReleaseJob(5, "not yet")], Released(5, "not yet", started=True)),
        ([DiscardJob("nothing")], Skipped("nothing")),
        ([ReleaseJob(5), ValueError("x")], Raised),
        ([ValueError("x")], Raised),
    ],
)
def test_a_control_flow_exception_in_a_task_group_takes_effect_unless_another_task_failed(
    app: App, errors: list[BaseException], outcome: object
):
    async def raise_error(error: BaseException) -> None:
        raise error

    async def handle(self: Job) -> None:
        async with asyncio.TaskGroup() as outer:
            outer.create_task(within())

    async def within() -> None:
        async with asyncio.TaskGroup() as group:
            for error in errors:
                group.create_task(raise_error(error))

    actual = app.run(job(handle)).outcome

    assert isinstance(actual, Raised) if outcome is Raised else actual == outcome


async def wait_long() -> None:
    await asyncio.sleep(30)


async def hide_behind_another_error() -> None:
    try:
        await asyncio.sleep(30)
    except asyncio.CancelledError:
        raise ValueError("rollback failed") from None


async def swallow() -> None:
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(30)


@pytest.mark.parametrize("body", [wait_long, hide_behind_another_error, swallow])
def test_coroutine_times_out_even_if_it_catches_the_cancellation(app: App, body: Callable[[], Any]):
    attempt = app.run(job(lambda self: body(), timeout=0.05))

    assert isinstance(attempt.outcome, TimedOut)
    assert attempt.outcome.limit == 0.05
    assert attempt.seconds < 5


def test_leftover_tasks_and_async_generators_are_closed(app: App):
    closed: list[str] = []

    async def numbers() -> AsyncIterator[int]:
        try:
            yield 1
            yield 2
        finally:
            closed.append("generator")

    async def forgotten() -> None:
        try:
            await asyncio.sleep(30)
        finally:
            closed.append("task")

    kept: list[object] = []

    async def handle(self: Job) -> None:
        stream = numbers()
        kept.extend([stream, asyncio.ensure_future(forgotten())])
        await anext(stream)
        await asyncio.sleep(0)

    attempt = app.run(job(handle))

    assert attempt.outcome == Done()
    assert sorted(closed) == ["generator", "task"]


def test_coroutine_job_can_run_inside_a_running_event_loop(app: App):
    seen: list[object] = []

    async def handle(self: Job) -> None:
        await asyncio.sleep(0)
        seen.append(current_job.id)

    async def view() -> Outcome:
        return app.run(job(handle)).outcome

    assert asyncio.run(view()) == Done()
    assert seen == ["0190"]


def test_a_task_may_be_a_coroutine_function(app: App):
    seen: list[int] = []

    async def nightly(day: int) -> None:
        await asyncio.sleep(0)
        seen.append(day)

    instance: TaskJob = Task(nightly, task_job(nightly, {"timeout": 5}))(3)

    assert app.run(instance).outcome == Done()
    assert seen == [3]


# failed()


def hook(app: App, instance: Job | Callable[[], Job], error: BaseException, **overrides: Any) -> Hook:
    app.jobs["demo"] = (lambda: instance) if isinstance(instance, Job) else instance
    return app.run_hook(error, **overrides)


def test_failed_hook_receives_the_error_in_its_own_app_context(app: App):
    seen: list[object] = []
    error = ValueError("x")

    def failed(self: Job, error: BaseException) -> None:
        seen.append(error)

    assert hook(app, job(lambda self: None, failed=failed), error) is Hook.RAN
    assert seen == [error]
    assert app.calls == ["enter", "decode", "cleanup", "teardown"]


def test_a_hook_may_be_a_coroutine_function(app: App):
    seen: list[object] = []

    async def failed(self: Job, error: BaseException) -> None:
        await asyncio.sleep(0)
        seen.append(error)

    assert hook(app, job(lambda self: None, failed=failed), ValueError()) is Hook.RAN
    assert len(seen) == 1


@pytest.mark.parametrize("error", [RuntimeError(), SystemExit(), ReleaseJob(), KeyboardInterrupt(), JobTimeout()])
def test_hook_error_is_logged(app: App, error: BaseException, caplog: pytest.LogCaptureFixture):
    instance = job(lambda self: None, failed=lambda self, _: raising(error)())

    assert hook(app, instance, ValueError()) is Hook.RAISED
    assert "failed()" in caplog.text
    assert app.calls[-2:] == ["cleanup", "teardown"]


def test_no_hook_runs_for_a_job_without_a_failed_method(app: App):
    assert hook(app, job(lambda self: None), ValueError()) is Hook.NONE


def test_no_hook_runs_for_a_job_that_cannot_be_rebuilt(app: App):
    assert hook(app, raising(ModelNotFound("gone")), ValueError()) is Hook.NONE


def test_an_error_while_entering_the_hooks_app_context_is_logged(app: App, caplog: pytest.LogCaptureFixture):
    app.on_enter = raising(RuntimeError("no app"))

    assert hook(app, job(lambda self: None, failed=lambda self, e: None), ValueError()) is Hook.RAISED
    assert "no app" in caplog.text


def test_a_hook_runs_within_the_time_limit_of_its_job(app: App):
    limits: list[float] = []

    def timer(limit: float, body: Callable[[], None], *, grace: float = 0) -> None:
        limits.append(limit)
        body()

    hook(app, job(lambda self: None, failed=lambda self, e: None), ValueError(), timer=timer, timeout=4)

    assert limits == [4]


def test_executor_keeps_no_reference_to_a_finished_job(app: App):
    instance = job(lambda self: None)

    app.run(instance)
    app.jobs.clear()

    # One reference for the local variable and one for the argument of `getrefcount()`.
    assert sys.getrefcount(instance) <= 2
