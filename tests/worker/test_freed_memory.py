"""A job's memory is freed by reference counting once it has been reported, and a kept error stays intact."""

from __future__ import annotations

import gc
import logging
import signal
import traceback
import weakref
from collections.abc import Callable, Iterator
from contextvars import copy_context
from functools import partial
from typing import Any

import pytest
import sentry_sdk
from flask import g
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from sentry_sdk.integrations.dedupe import DedupeIntegration
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.transport import Transport

import flask_jobs
from flask_jobs import Job, JobInterrupted, JobStopped, Skip, current_job
from flask_jobs.worker.context import WorkerContext
from flask_jobs.worker.settings import WorkerSettings
from flask_jobs.worker.threads import WorkerThreads
from flask_jobs.worker.worker import Worker
from tests.support import holding_jobs
from tests.support.apps import InProcessShop, Order
from tests.support.holding_jobs import INTERRUPTED, SCENARIOS, Ballast, Holding
from tests.support.processes import wait_until

ALL = SCENARIOS | INTERRUPTED


class Watch:
    """Runs jobs on a real worker, and notes what they have reported and what is left of them when it becomes idle."""

    def __init__(self, shop: InProcessShop) -> None:
        self.shop = shop
        self.references: list[weakref.ref[object]] = []
        self.signals: list[str] = []
        self.contexts: list[WorkerContext] = []
        self.workers: list[Worker] = []
        self.handler: logging.Handler = logging.StreamHandler()
        self.kept: list[str] | None = None

    def hold(self, job: Job) -> Ballast:
        ballast = Ballast(1)
        if self.workers:
            self.references += [weakref.ref(job), weakref.ref(ballast)]
        return ballast

    def find_alive(self) -> list[str]:
        return [type(each).__name__ for reference in self.references if (each := reference()) is not None]

    def run(self, job: Job, *, threads: int = 1) -> None:
        g.is_dispatching = True
        self.shop.jobs.dispatch(job)
        state = self.shop.state
        name = state.connections.settings(None).name
        settings = WorkerSettings(queues=("default",), stop_when_empty=True, sleep=0.05)
        self.contexts = [WorkerContext() for _ in range(threads)]
        group = WorkerThreads(
            partial(Worker, self.shop.driver(), state.executor(name), settings=settings), self.contexts
        )
        self.workers = list(group.workers)
        with flask_jobs.worker_stopping.connected_to(self._on_stopping), pytest.MonkeyPatch.context() as patch:
            # pytest's handlers keep each log record, with its error.
            patch.setattr(logging.getLogger("flask_jobs"), "propagate", False)
            patch.setattr(logging.getLogger("flask_jobs"), "handlers", [self.handler])
            group.run("worker")

    def stop_job(self) -> None:
        for context in self.contexts:
            context.stop_requests[current_job.run.reservation.receipt] = "ada"
        if len(self.contexts) == 1:
            signal.raise_signal(signal.SIGALRM)

    def stop_workers(self) -> None:
        for worker in self.workers:
            worker.stop()

    def on_signal(self, name: str, sender: object, **details: object) -> None:
        self.signals.append(name)

    def _on_stopping(self, sender: object, **details: object) -> None:
        # The worker's loop is still on the stack, and its event loop is open.
        self.kept = self.find_alive()


@pytest.fixture
def watch(open_shop: Callable[..., InProcessShop], monkeypatch: pytest.MonkeyPatch) -> Iterator[Watch]:
    shop = open_shop()
    holding_jobs.register(shop.jobs)
    watch = Watch(shop)
    monkeypatch.setattr(Holding, "hold", watch.hold, raising=False)
    monkeypatch.setattr(Holding, "stop", watch.stop_job, raising=False)
    monkeypatch.setattr(Holding, "stop_worker", watch.stop_workers, raising=False)
    with (
        shop.context(),
        flask_jobs.job_processed.connected_to(partial(watch.on_signal, "processed")),
        flask_jobs.job_released.connected_to(partial(watch.on_signal, "released")),
        flask_jobs.job_failed.connected_to(partial(watch.on_signal, "failed")),
    ):
        gc.disable()
        try:
            yield watch
        finally:
            gc.enable()


@pytest.fixture
def monitoring(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[object]]:
    """Turns on Sentry and tracing, and returns Sentry's events."""
    events: list[object] = []

    class InMemory(Transport):
        def capture_envelope(self, envelope: Any) -> None:
            if event := envelope.get_event():
                events.append(event)

    monkeypatch.setattr(trace, "_TRACER_PROVIDER", TracerProvider())  # the public API sets it once per process
    sentry_sdk.init(
        transport=InMemory(),
        integrations=[DedupeIntegration(), LoggingIntegration()],
        default_integrations=False,
        attach_stacktrace=True,
        enable_backpressure_handling=False,
    )
    with sentry_sdk.isolation_scope():
        yield events
    sentry_sdk.get_client().close()
    sentry_sdk.Scope.get_global_scope().set_client(None)


@pytest.mark.parametrize("name", ALL)
def test_a_reported_job_is_freed_without_the_collector(watch: Watch, name: str) -> None:
    watch.run(ALL[name].job("key"))

    assert watch.signals == [ALL[name].signal]
    assert watch.references
    assert watch.kept == []


@pytest.mark.ci
@pytest.mark.parametrize("name", ALL)
def test_a_job_in_a_thread_is_freed_without_the_collector(watch: Watch, name: str) -> None:
    watch.run(ALL[name].job("key"), threads=2)

    assert watch.signals == [ALL[name].signal]
    assert watch.references
    # After an interruption, a timer briefly holds the thread's frame to see whether it is blocked.
    wait_until(lambda: not watch.find_alive(), within=10)


@pytest.mark.ci
@pytest.mark.parametrize("name", ALL)
def test_a_job_is_freed_with_sentry_and_tracing(monitoring: list[object], watch: Watch, name: str) -> None:
    watch.run(ALL[name].job("key"))

    assert watch.signals == [ALL[name].signal]
    assert monitoring or ALL[name].signal != "failed"
    assert watch.kept == []


@pytest.mark.parametrize("raises", [False, True])
def test_a_job_with_a_row_is_freed(watch: Watch, raises: bool) -> None:
    @watch.shop.jobs.register("with-row")
    class WithRow(Holding):
        def __init__(self, order: Order) -> None:
            self.order = order

        def end(self, ballast: Ballast) -> None:
            session = watch.shop.session()
            self.order.state = "paid"
            try:
                holding_jobs.upload()
            except RuntimeError:
                watch.shop.jobs.dispatch(SCENARIOS["success"].job("key"), delay=3600)
                if raises:
                    raise
            session.commit()

    watch.run(WithRow(watch.shop.add_order()))

    assert watch.signals == ["released" if raises else "processed"]
    assert watch.kept == []


@pytest.mark.parametrize("keeper", ["receiver", "hook", "handler"])
def test_a_kept_error_is_intact(watch: Watch, keeper: str) -> None:
    kept: dict[str, Any] = {}

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.exc_info:
                kept["handler"] = record.exc_info[1]

    @watch.shop.jobs.register("kept")
    class Kept(Holding):
        max_attempts = 1
        middleware = holding_jobs.lock
        end = holding_jobs.raise_in_step

        def failed(self, error: BaseException) -> None:
            kept["hook"] = error

    watch.handler = Handler()
    with flask_jobs.job_failed.connected_to(lambda sender, error, **details: kept.update(receiver=error)):
        watch.run(Kept("key"))
    error = kept[keeper]
    kept.clear()

    variables = {frame.f_code.co_name: frame.f_locals for frame, _ in traceback.walk_tb(error.__traceback__)}
    assert variables["raise_in_step"]["ballast"].data == b"x"
    assert variables["raise_in_step"]["job"].ballast.data == b"x"
    assert variables["raise_in_step"]["cursor"].value == 1
    assert 'raise OSError("no route")' in "".join(traceback.format_exception(error.__cause__))
    del error, variables
    assert watch.find_alive() == []


def test_the_error_of_a_result_is_intact(watch: Watch) -> None:
    error = watch.shop.jobs.run(SCENARIOS["retry"].job("key")).error

    *_, (frame, _) = traceback.walk_tb(error.__traceback__)
    assert frame.f_locals["ballast"][0].data == b"x"
    assert isinstance(error.__cause__, OSError)


def test_a_thread_that_outlives_its_job_cannot_go_on(watch: Watch) -> None:
    left: dict[str, Any] = {}

    @watch.shop.jobs.register("outlived")
    class Outlived(Holding):
        def end(self, ballast: Ballast) -> None:
            left.update(context=copy_context(), cursor=current_job.cursor("page", start=0))
            current_job.wait("cool off", 3600)

    watch.run(Outlived("key"))

    assert watch.kept == []
    with pytest.raises(JobInterrupted):
        left["context"].run(lambda: current_job.step("late", pytest.fail))
    with pytest.raises(JobStopped):
        left["context"].run(lambda: current_job.rate_limit("wide"))
    with pytest.raises(JobInterrupted):
        left["context"].run(left["cursor"].commit, 1)


@pytest.mark.parametrize("has_read", [False, True])
def test_a_thread_that_outlives_its_job_can_read_the_metadata(watch: Watch, has_read: bool) -> None:
    contexts = []

    @watch.shop.jobs.register("outlived")
    class Outlived(Holding):
        def middleware(self) -> list[Any]:
            return [Skip.when(False)]

        def end(self, ballast: Ballast) -> None:
            assert not has_read or current_job.meta == {}
            contexts.append(copy_context())

    watch.run(Outlived("key"))

    assert contexts[0].run(lambda: current_job.meta) == {}


def test_a_suspended_generator_in_a_traceback_is_not_closed(watch: Watch) -> None:
    def pages() -> Iterator[object]:
        try:
            holding_jobs.upload()
        except RuntimeError as error:
            yield error
        yield "next page"

    reader = pages()

    @watch.shop.jobs.task("read", max_attempts=1)
    def read() -> None:
        raise next(reader)

    watch.run(read())

    assert next(reader) == "next page"


@pytest.mark.parametrize("is_enabled", [True, False])
def test_the_apps_own_cycles_are_collected_after_growth_unless_it_disables_that(watch: Watch, is_enabled: bool) -> None:
    @watch.shop.jobs.task("cycle", max_attempts=1)
    def make_cycle() -> None:
        ballast: Any = Ballast(64 << 20)
        ballast.itself = ballast
        watch.references.append(weakref.ref(ballast))
        raise RuntimeError

    thresholds = gc.get_threshold()
    gc.set_threshold(0)  # no automatic collections
    if is_enabled:
        gc.enable()
    try:
        watch.run(make_cycle())
    finally:
        gc.set_threshold(*thresholds)

    assert bool(watch.kept) is not is_enabled
