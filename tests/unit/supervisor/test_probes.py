"""What health probes are told of the workers of a supervisor."""

from __future__ import annotations

from typing import Any

import pytest

from flask_jobs import clock
from flask_jobs.driver.envelope import Counters, Envelope, Reservation
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.supervisor.probes import Probes
from flask_jobs.supervisor.slots import ProcessSlot
from flask_jobs.supervisor.watchdog import HealthRules

RULES = HealthRules(retry_after=90.0, timeout=60.0)


class OneWorker:
    """A worker process as far as probes look at it, with a real scoreboard."""

    def __init__(self) -> None:
        self.scoreboard, _ = Scoreboard.create(1)
        self.writer = self.scoreboard.writer(0)
        self.has_been_ready = False
        self.is_suspended = False

    def views(self) -> Any:
        return self.scoreboard.views()

    def fetch(self, *reservations: Reservation) -> None:
        self.has_been_ready = True
        self.writer.fetching("token")
        self.writer.fetched("token", reservations)

    def begin(self, *, limit: float) -> None:
        self.fetch(Reservation(Envelope("one", "shop.greet", "default", "{}"), Counters(1), "receipt", 0.0, 0.0))
        self.writer.job_entered(0)
        self.writer.timer_started(limit, "{}")
        self.writer.body_started()


class Watched:
    """A supervisor with one worker, by a clock that the test moves."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 1_000.0
        monkeypatch.setattr(clock, "monotonic", lambda: self.now)
        self.worker = OneWorker()
        self.slot: Any = ProcessSlot(1, self.worker)  # type: ignore[arg-type]
        self.probes = Probes(sleep=3.0)

    def turn(self, seconds: float = 1.0, *, is_stopping: bool = False) -> Watched:
        self.now += seconds
        self.probes.note_round([self.slot], RULES, is_stopping=is_stopping)
        return self


@pytest.fixture
def watched(monkeypatch: pytest.MonkeyPatch) -> Watched:
    return Watched(monkeypatch)


def test_a_supervisor_lives_while_its_loop_turns(watched: Watched) -> None:
    probes = watched.probes
    assert probes.live().is_good, "it waits for the store before its first round"
    watched.turn()

    watched.now += 10
    assert probes.live().is_good
    watched.now += 1
    assert (probes.live().status, probes.live().text) == (503, "The supervisor has been unresponsive for 11 s.")


def test_it_is_ready_when_a_worker_has_started_and_the_store_answers(watched: Watched) -> None:
    watched.probes.store_answered()
    assert watched.turn().probes.ready().text == "No worker has started yet."
    watched.worker.fetch()
    assert watched.turn().probes.ready().is_good

    assert watched.turn(30).probes.ready().text == "The store has not responded for 31 s."
    watched.probes.store_answered()
    assert watched.probes.ready().is_good


def test_an_idle_worker_is_healthy_while_it_fetches(watched: Watched) -> None:
    assert watched.turn().probes.popping().text == "No worker has started yet."
    watched.worker.fetch()

    assert watched.turn(13).probes.popping().is_good
    assert (
        watched.turn(1).probes.popping().text
        == "Worker 1 has fetched no jobs for 14 s, and is not running a job within its time limit."
    )


def test_a_worker_is_healthy_while_its_job_runs_within_its_limit(watched: Watched) -> None:
    watched.worker.begin(limit=600.0)
    assert watched.turn(599).probes.popping().is_good

    assert watched.turn(5).probes.popping().is_good, "it may still fetch the next job in time"
    assert not watched.turn(10).probes.popping().is_good


def test_a_suspended_worker_is_not_healthy_even_amid_a_job(watched: Watched) -> None:
    watched.worker.begin(limit=600.0)
    watched.turn()
    watched.worker.is_suspended = True

    assert not watched.turn(14).probes.popping().is_good


def test_a_worker_that_pauses_is_healthy_and_named_as_long_as_it_says_so(watched: Watched) -> None:
    watched.worker.fetch()
    watched.turn(20)
    watched.worker.writer.not_fetching()

    answer = watched.turn(13).probes.popping()
    assert answer.is_good
    assert answer.text.startswith("Worker 1 fetches no jobs for now")
    assert not watched.turn(1).probes.popping().is_good


def test_a_store_that_is_away_is_a_problem_also_while_jobs_run(watched: Watched) -> None:
    watched.probes.store_answered()
    watched.worker.begin(limit=0.0)

    assert watched.turn(13).probes.popping().is_good
    assert watched.turn(1).probes.popping().text == "The store has not responded for 14 s."


def test_a_worker_has_the_same_time_when_another_one_takes_its_place(watched: Watched) -> None:
    watched.worker.fetch()
    watched.turn()
    watched.slot.process = None
    assert watched.turn(10).probes.popping().is_good

    watched.slot.process = OneWorker()
    assert not watched.turn(5).probes.popping().is_good


def test_a_worker_that_never_starts_is_not_healthy(watched: Watched) -> None:
    watched.worker.fetch()
    watched.turn()
    second: Any = ProcessSlot(2, OneWorker())  # type: ignore[arg-type]

    answers = []
    for _ in range(3):
        watched.now += 7
        watched.worker.fetch()
        watched.probes.note_round([watched.slot, second], RULES, is_stopping=False)
        second.process = OneWorker()  # type: ignore[assignment]  # the one before has died
        answers.append(watched.probes.popping().is_good)

    assert answers == [True, True, False]
    assert watched.probes.popping().text.startswith("Worker 2 has fetched no jobs for 14 s")


def test_a_command_that_needs_no_worker_for_now_is_healthy(watched: Watched) -> None:
    watched.slot.process, watched.slot.is_resting = None, True

    assert watched.turn().probes.popping().text == "No worker is needed for now."
    assert watched.probes.wanted_processes == 0


def test_a_command_that_stops_is_healthy(watched: Watched) -> None:
    assert watched.turn(is_stopping=True).probes.popping().text == "The command is stopping."
