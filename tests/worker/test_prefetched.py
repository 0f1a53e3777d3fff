"""A supervised worker prefetches short jobs without withholding them from other workers."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace

import pytest

from flask_jobs import job_processed
from flask_jobs.control import current_job
from flask_jobs.driver.envelope import Counters
from flask_jobs.driver.stored import Sizes
from flask_jobs.scoreboard.layout import HEADER_SIZE, SECTION_SIZE, JobStage
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.worker.context import WorkerContext
from flask_jobs.worker.fetcher import MAX_PREFETCH, RunTimes
from flask_jobs.worker.stopping import StopReason
from flask_jobs.worker.worker import Worker
from tests.support.in_memory.worker_harness import WorkerHarness, connection_lost
from tests.support.processes import wait_until


@pytest.fixture
def scoreboard() -> Scoreboard:
    return Scoreboard(bytearray(HEADER_SIZE + SECTION_SIZE), 1)


@pytest.fixture
def supervised(harness: WorkerHarness, scoreboard: Scoreboard) -> Callable[..., Worker]:
    """A factory for workers that write to the scoreboard."""

    def make(**settings: object) -> Worker:
        return harness.worker(context=WorkerContext(scoreboard=scoreboard.writer(0)), **settings)

    return make


WorkerFactory = Callable[..., Worker]


@pytest.fixture
def short_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat every job as short once one of its name has run, however busy the machine is."""
    note = RunTimes.record
    monkeypatch.setattr(RunTimes, "record", lambda self, spans: note(self, [(name, 0.0001) for name, _ in spans]))


@pytest.fixture
def no_prefetch_timeout(short_jobs: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Never return prefetched jobs because the current job is slow."""
    monkeypatch.setattr("flask_jobs.worker.prefetched._RETURN_AFTER", 60.0)


@pytest.fixture
def run_until(short_jobs: None, monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[], bool]], None]:
    """Makes a job run until a condition holds. The watchdog's clock moves only then, so no other job looks slow."""
    clock = SimpleNamespace(seconds=0.0, monotonic=lambda: clock.seconds)
    monkeypatch.setattr("flask_jobs.worker.prefetched.clock", clock)

    def tick(condition: Callable[[], bool]) -> bool:
        clock.seconds += 0.05
        return condition()

    return lambda condition: wait_until(lambda: tick(condition))


class Script:
    """A job body that calls `at[n]` for the n-th job to run, and otherwise does nothing."""

    def __init__(self, harness: WorkerHarness, **members: object) -> None:
        self.ran: list[str] = []
        self.at: dict[int, Callable[[], object]] = {}
        harness.register("demo", lambda job: self._run(), **members)

    def _run(self) -> None:
        self.ran.append(current_job.id)
        self.at.get(len(self.ran), lambda: None)()


@pytest.mark.usefixtures("no_prefetch_timeout")
def test_jobs_are_prefetched_once_known_to_be_short(harness: WorkerHarness, supervised: WorkerFactory) -> None:
    script = Script(harness)
    ids = [harness.store.add("demo") for _ in range(MAX_PREFETCH)]

    reason = supervised().run()

    assert reason is StopReason.EMPTY
    assert script.ran == ids
    assert harness.store.calls == ["pop", "exchange", "exchange"]
    assert harness.store.size("default") == Sizes()
    assert harness.signals().count("job-processed") == MAX_PREFETCH


def test_long_jobs_are_not_prefetched(harness: WorkerHarness, supervised: WorkerFactory) -> None:
    harness.register("demo", lambda self: time.sleep(0.03))
    for _ in range(3):
        harness.store.add("demo")

    supervised().run()

    assert harness.store.calls == ["pop", "exchange", "exchange", "exchange"]


@pytest.mark.usefixtures("no_prefetch_timeout")
@pytest.mark.parametrize("settings", [{"prefetch": 1}, {"once": True, "stop_when_empty": False}])
def test_prefetching_is_disabled_in_once_mode_or_if_prefetch_is_1(
    harness: WorkerHarness, supervised: WorkerFactory, settings: dict[str, object]
) -> None:
    script = Script(harness)
    for _ in range(3):
        harness.store.add("demo")

    supervised(**settings).run()

    taken = [call for call in harness.store.calls if call in ("pop", "exchange")]
    assert len(taken) == len(script.ran) + ("once" not in settings)


def test_time_spent_in_receivers_counts_as_run_time(harness: WorkerHarness, supervised: WorkerFactory) -> None:
    Script(harness)
    for _ in range(12 * MAX_PREFETCH):
        harness.store.add("demo")

    with job_processed.connected_to(lambda sender, **_: time.sleep(0.003), sender=harness.app):
        supervised().run()

    # The run time is unknown at first, so some prefetched jobs are returned.
    assert harness.store.calls.count("recover") * 10 < len(harness.store.calls)


@pytest.mark.usefixtures("no_prefetch_timeout")
def test_job_can_opt_out_of_prefetching(harness: WorkerHarness, supervised: WorkerFactory) -> None:
    Script(harness, prefetch=1)
    for _ in range(3):
        harness.store.add("demo")

    supervised().run()

    assert harness.store.calls == ["pop", "exchange", "exchange", "exchange"]


def test_a_worker_without_a_supervisor_fetches_one_job_at_a_time(harness: WorkerHarness) -> None:
    Script(harness)
    for _ in range(3):
        harness.store.add("demo")

    harness.work()

    assert harness.store.calls == ["pop", "exchange", "exchange", "exchange"]


@pytest.mark.usefixtures("no_prefetch_timeout")
def test_failure_is_settled_immediately_along_with_earlier_results(
    harness: WorkerHarness, supervised: WorkerFactory
) -> None:
    script = Script(harness, backoff=30)
    ids = [harness.store.add("demo") for _ in range(5)]
    sizes: list[Sizes] = []

    def fail() -> None:
        raise ValueError

    script.at[3] = fail
    script.at[4] = lambda: sizes.append(harness.store.size("default"))

    supervised().run()

    assert script.ran == ids
    assert harness.store.calls == ["pop", "exchange", "settle", "exchange"]
    assert sizes == [Sizes(reserved=2, delayed=1)]
    assert harness.store.size("default") == Sizes(delayed=1)


def add_jobs_around_a_slow_one(harness: WorkerHarness, script: Script, slow: Callable[[], None]) -> list[str]:
    """Add six jobs: one that establishes the mean run time, a short one, a slow one, and three behind it."""
    script.at[3] = slow
    return [harness.store.add("demo") for _ in range(6)]


def test_waiting_jobs_are_requeued_and_finished_jobs_are_acked_while_a_slow_job_runs(
    harness: WorkerHarness, supervised: WorkerFactory, run_until
) -> None:
    script = Script(harness)
    ids = add_jobs_around_a_slow_one(
        harness, script, partial(run_until, lambda: harness.store.size("default") == Sizes(ready=3, reserved=1))
    )

    supervised().run()

    assert script.ran == ids
    assert harness.store.size("default") == Sizes()
    assert harness.signals().count("job-processed") == 6
    assert "recover" in harness.store.calls


def test_requeued_jobs_lose_no_attempt_and_are_available_to_other_workers(
    harness: WorkerHarness, supervised: WorkerFactory, run_until
) -> None:
    script = Script(harness)
    elsewhere: list[tuple[str, Counters]] = []

    def all_three() -> bool:
        while harness.store.size("default").ready and len(elsewhere) < 3:
            (held,) = harness.store.pop(["default"], f"other-{len(elsewhere)}", RunTimes().room(1)).reservations
            elsewhere.append((held.envelope.id, held.counters))
        return len(elsewhere) == 3

    ids = add_jobs_around_a_slow_one(harness, script, partial(run_until, all_three))

    supervised().run()

    assert script.ran == ids[:3]
    assert elsewhere == [(job_id, Counters(attempts=1)) for job_id in ids[3:]]
    assert harness.store.size("default") == Sizes(reserved=3)


def test_returned_jobs_are_not_run_when_the_recover_reply_is_lost(
    harness: WorkerHarness, scoreboard: Scoreboard, supervised: WorkerFactory, run_until
) -> None:
    script = Script(harness)
    harness.store.after["recover"] = [connection_lost()]
    taken: list[str] = []

    def another_has_one() -> bool:
        if harness.store.size("default").ready and not taken:
            (held,) = harness.store.pop(["default"], "other", RunTimes().room(1)).reservations
            taken.append(held.envelope.id)
        return bool(taken)

    ids = add_jobs_around_a_slow_one(harness, script, partial(run_until, another_has_one))

    supervised().run()

    assert taken == [ids[3]]
    assert script.ran == [*ids[:3], *ids[4:]]
    assert harness.store.calls.count("recover") == 2
    assert harness.store.size("default") == Sizes(reserved=1)


def test_finished_jobs_are_settled_once_when_the_reply_is_lost(
    harness: WorkerHarness, supervised: WorkerFactory, run_until
) -> None:
    script = Script(harness)
    harness.store.after["settle"] = [connection_lost()]
    ids = add_jobs_around_a_slow_one(
        harness, script, partial(run_until, lambda: harness.store.calls.count("settle") == 2)
    )

    supervised().run()

    assert script.ran == ids
    assert harness.signals().count("job-processed") == 6
    assert "settlement-lost" not in harness.signals()


def test_finished_jobs_are_acked_while_a_slow_last_job_runs(
    harness: WorkerHarness, supervised: WorkerFactory, run_until
) -> None:
    script = Script(harness)
    ids = [harness.store.add("demo") for _ in range(4)]
    script.at[4] = lambda: run_until(lambda: harness.store.size("default") == Sizes(reserved=1))

    supervised().run()

    assert script.ran == ids
    assert "recover" not in harness.store.calls
    assert harness.signals().count("job-processed") == 4


def test_failure_is_settled_before_earlier_successes_are_reported(
    harness: WorkerHarness, scoreboard: Scoreboard, supervised: WorkerFactory, run_until
) -> None:
    script = Script(harness, backoff=30)
    ids = [harness.store.add("demo") for _ in range(3)]
    received: list[tuple[str, Sizes, JobStage]] = []

    def fail_late() -> None:
        run_until(lambda: harness.store.size("default") == Sizes(reserved=1))
        raise ValueError

    def receive(sender: object, job_id: str, **_: object) -> None:
        received.append((job_id, harness.store.size("default"), scoreboard.view(0).held[-1].stage))

    script.at[3] = fail_late
    with job_processed.connected_to(receive, sender=harness.app):
        supervised().run()

    # This way, a receiver that kills the process costs no job an attempt.
    assert received[-1] == (ids[1], Sizes(delayed=1), JobStage.SETTLED)


@pytest.mark.usefixtures("no_prefetch_timeout")
def test_stopping_requeues_unstarted_jobs(harness: WorkerHarness, supervised: WorkerFactory) -> None:
    script = Script(harness)
    ids = [harness.store.add("demo") for _ in range(6)]
    worker = supervised(stop_when_empty=False)
    script.at[3] = worker.stop

    reason = worker.run()

    assert reason is StopReason.SIGNAL
    assert script.ran == ids[:3]
    assert harness.store.size("default") == Sizes(ready=3)
    assert [harness.store.find(job_id).counters for job_id in ids[3:]] == [Counters()] * 3  # type: ignore[union-attr]


@pytest.mark.usefixtures("no_prefetch_timeout")
@pytest.mark.parametrize("limit", [1, 2, 4])
@pytest.mark.parametrize("name", ["max_jobs", "recycle_after"])
def test_prefetch_does_not_exceed_the_job_limit(
    harness: WorkerHarness, supervised: WorkerFactory, name: str, limit: int
) -> None:
    script = Script(harness)
    ids = [harness.store.add("demo") for _ in range(6)]

    supervised(**{name: limit}).run()

    assert script.ran == ids[:limit]
    assert harness.store.size("default") == Sizes(ready=6 - limit)
    assert "recover" not in harness.store.calls


class Pausing(WorkerContext):
    """Lets no prefetched job start during a pause, as a supervisor does."""

    def must_not_start(self) -> bool:
        return self.is_paused()


@pytest.mark.usefixtures("no_prefetch_timeout")
def test_pausing_requeues_unstarted_jobs(harness: WorkerHarness, scoreboard: Scoreboard) -> None:
    script, is_paused = Script(harness), threading.Event()
    ids = [harness.store.add("demo") for _ in range(5)]
    context = Pausing(scoreboard.writer(0), is_paused=is_paused.is_set)
    script.at[2] = is_paused.set

    harness.work_until(
        lambda: is_paused.is_set() and not harness.store.size("default").reserved, context=context, sleep=0.05
    )

    assert script.ran == ids[:2]
    assert harness.store.size("default") == Sizes(ready=3)


@pytest.mark.usefixtures("no_prefetch_timeout")
def test_scoreboard_distinguishes_finished_running_and_waiting_jobs(
    harness: WorkerHarness, scoreboard: Scoreboard, supervised: WorkerFactory
) -> None:
    script, seen = Script(harness), []
    for _ in range(5):
        harness.store.add("demo")
    script.at[3] = lambda: seen.append([held.stage for held in scoreboard.view(0).held])

    supervised().run()

    assert seen == [[JobStage.DONE, JobStage.STARTED, JobStage.HELD, JobStage.HELD]]


@pytest.mark.usefixtures("no_prefetch_timeout")
def test_internal_error_between_prefetched_jobs_runs_none_twice(
    harness: WorkerHarness, supervised: WorkerFactory
) -> None:
    script = Script(harness)
    ids = [harness.store.add("demo") for _ in range(5)]
    worker = supervised()
    run = worker._processor.run

    def broken(delivery: object) -> object:
        finished = run(delivery)  # type: ignore[arg-type]
        if len(script.ran) == 3:
            raise KeyError("a bug")
        return finished

    worker._processor.run = broken  # type: ignore[method-assign,assignment]

    worker.run()

    assert script.ran == ids
    assert harness.store.size("default") == Sizes(reserved=1)


def test_prefetch_limit_follows_the_mean_run_time() -> None:
    means = RunTimes()
    rooms = []
    for seconds in (0.001, 0.5, 0.001, *[0.001] * 20):
        means.record([("demo", seconds)])
        rooms.append(means.room(10).limit)

    assert rooms[0] == 10
    assert rooms[1:5] == [1] * 4
    assert rooms[-1] == 10
