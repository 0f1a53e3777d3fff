"""Retrying a dispatch after the store did not respond."""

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
    """Loses the responses to pushes, either before or after storing them."""

    outage: str | None = None

    def push(self, pushes: Any) -> Any:
        return self._push_with_outage(super().push, pushes)

    def push_chain(self, chain: Any) -> Any:
        return self._push_with_outage(super().push_chain, chain)

    def push_batch(self, batch: Any) -> Any:
        return self._push_with_outage(super().push_batch, batch)

    def _push_with_outage(self, push: Callable[[Any], Any], package: Any) -> Any:
        result = None if self.outage == "before" else push(package)
        if self.outage is not None:
            raise ConnectionLost("No answer came.", stored=Stored.UNKNOWN)
        return result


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
def test_push_again_retries_any_dispatch_without_duplicates(
    app: Flask, jobs: Jobs, dispatch: Callable[[Jobs], object], outage: str
) -> None:
    store: Any = jobs.driver("first")
    store.outage = outage
    with pytest.raises(ConnectionLost) as caught:
        dispatch(jobs)
    store.outage = None

    results = [jobs.push_again(caught.value) for _ in range(2)]
    worker(app, "first").run()

    assert [result.id for result in results[0]] == list(caught.value.ids)
    assert results[0] == results[1]
    assert noted(app) == (["1"] if dispatch is DISPATCHES["dispatch"] else ["1", "2"])


def test_push_again_sends_only_the_remaining_jobs_to_their_own_connections(app: Flask, jobs: Jobs) -> None:
    there, elsewhere = Note("there"), Note("elsewhere")
    there.connection, elsewhere.connection = "first", "second"
    second: Any = jobs.driver("second")
    second.outage = "before"

    with pytest.raises(ConnectionLost) as caught:
        jobs.dispatch_many([there, elsewhere])
    with pytest.raises(ConnectionLost) as again:
        jobs.push_again(caught.value)
    second.outage = None
    [result] = jobs.push_again(again.value)

    assert caught.value.ids == again.value.ids == (result.id,)
    assert result.id in caught.value.__notes__[0]
    assert (result.status, result.connection) == (Status.PUSHED, "second")
    assert [jobs.driver(name).size("default").ready for name in ("first", "second")] == [1, 1]


def test_push_again_rejects_an_error_without_jobs(jobs: Jobs) -> None:
    for error in (StoreRefused("It is full."), ValueError("no error of a store")):
        with pytest.raises(InvalidArgument, match=r"has no jobs to push again.* Repeat the call"):
            jobs.push_again(error)  # type: ignore[arg-type]
