"""Repeating a dispatch whose store gave no answer."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from flask import Flask

from flask_jobs import ConnectionLost, InvalidArgument, Jobs, Status, StoreRefused
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.errors import Stored
from tests.support.apps import Note, noted, worker


class Faulty(MemoryDriver):
    """Loses the answers to pushes, of which some have reached the store."""

    outage: str | None = None

    def push(self, pushes: Any) -> Any:
        return self._answer(super().push, pushes)

    def push_chain(self, chain: Any) -> Any:
        return self._answer(super().push_chain, chain)

    def push_batch(self, batch: Any) -> Any:
        return self._answer(super().push_batch, batch)

    def _answer(self, push: Callable[[Any], Any], package: Any) -> Any:
        answer = None if self.outage == "before" else push(package)
        if self.outage is not None:
            raise ConnectionLost("No answer came.", stored=Stored.UNKNOWN)
        return answer


class FaultyFactory:
    keys: frozenset[str] = frozenset()

    def __call__(self, settings: Any, surroundings: Any) -> Faulty:
        return Faulty()


@pytest.fixture
def app(tmp_path: Any) -> Iterator[Flask]:
    app = Flask("repeating")
    app.config.update(
        SECRET_KEY="x",
        LEDGER=str(tmp_path / "ledger"),
        JOBS_CONNECTIONS={"first": {"driver": "faulty"}, "second": {"driver": "faulty"}},
    )
    with app.app_context():
        yield app


@pytest.fixture
def jobs(app: Flask) -> Jobs:
    jobs = Jobs()
    jobs.extend("faulty", FaultyFactory())
    jobs.register("note")(Note)
    jobs.init_app(app)
    return jobs


DISPATCHES: dict[str, Callable[[Jobs], object]] = {
    "dispatch": lambda jobs: jobs.dispatch(Note("1"), connection="first"),
    "dispatch_many": lambda jobs: jobs.dispatch_many([Note("1"), Note("2")], connection="first"),
    "chain": lambda jobs: jobs.chain([Note("1"), Note("2")], connection="first"),
    "batch": lambda jobs: jobs.batch([Note("1")], then=Note("2"), connection="first"),
}


@pytest.mark.parametrize("outage", ["before", "after"])
@pytest.mark.parametrize("dispatch", DISPATCHES.values(), ids=DISPATCHES)
def test_the_error_repeats_any_dispatch_without_a_second_copy(
    app: Flask, jobs: Jobs, dispatch: Callable[[Jobs], object], outage: str
) -> None:
    store: Any = jobs.driver("first")
    store.outage = outage
    with pytest.raises(ConnectionLost) as caught:
        dispatch(jobs)
    store.outage = None

    answers = [jobs.push_again(caught.value) for _ in range(2)]
    worker(app, "first").run()

    assert [answer.id for answer in answers[0]] == list(caught.value.ids)
    assert answers[0] == answers[1]
    assert noted(app) == (["1"] if dispatch is DISPATCHES["dispatch"] else ["1", "2"])


def test_the_error_has_only_what_is_left_and_each_job_goes_to_its_own_connection(app: Flask, jobs: Jobs) -> None:
    there, elsewhere = Note("there"), Note("elsewhere")
    there.connection, elsewhere.connection = "first", "second"
    second: Any = jobs.driver("second")
    second.outage = "before"

    with pytest.raises(ConnectionLost) as caught:
        jobs.dispatch_many([there, elsewhere])
    with pytest.raises(ConnectionLost) as again:
        jobs.push_again(caught.value)
    second.outage = None
    [answer] = jobs.push_again(again.value)

    assert caught.value.ids == again.value.ids == (answer.id,)
    assert answer.id in caught.value.__notes__[0]
    assert (answer.status, answer.connection) == (Status.PUSHED, "second")
    assert [jobs.driver(name).size("default").ready for name in ("first", "second")] == [1, 1]


def test_an_error_without_jobs_is_refused(jobs: Jobs) -> None:
    for error in (StoreRefused("It is full."), ValueError("no error of a store")):
        with pytest.raises(InvalidArgument, match=r"has no jobs to push again.* Repeat the call"):
            jobs.push_again(error)  # type: ignore[arg-type]
