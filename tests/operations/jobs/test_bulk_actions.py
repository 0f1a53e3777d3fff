"""Bulk actions on all matching jobs. Each request handles one chunk, and any web process can handle the next."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from flask import Flask

from flask_jobs import Job, Jobs
from flask_jobs._internal.ids import new_id
from flask_jobs.app_state import BoundConnection
from flask_jobs.driver import Inspectable, StoresFailedJobs
from flask_jobs.driver.envelope import Ack, Counters, ErrorRecord, Fail, Room
from flask_jobs.errors import InvalidArgument
from flask_jobs.operations.jobs.bulk import cancel_selected, forget_selected, once, retry_selected
from flask_jobs.operations.jobs.selection import Selection, select_failed, select_waiting
from flask_jobs.operations.notes.audit_log import read_actions
from flask_jobs.operations.notes.kinds import store_time
from tests.support.servers import own_prefix, required_redis

jobs = Jobs()


@jobs.register("bills.send")
class Send(Job):
    def handle(self) -> None: ...


@jobs.register("bills.charge")
class Charge(Job):
    def handle(self) -> None: ...


class Harness:
    """An app with a store, and helpers to fill and inspect it."""

    def __init__(self, app: Flask) -> None:
        self.state: Any = app.extensions["flask_jobs"]
        self.driver: Any = self.state.connections.driver("database")
        self.bound = BoundConnection(self.state, self.state.connections.settings("database"), self.driver)

    def wait_until_after(self, selection: Selection) -> None:
        """Wait until the store's clock, which may have millisecond resolution, is past the selection's timestamp."""
        while store_time(self.driver) <= selection.asked_at:
            pass

    def push(self, job: Job, count: int, **options: Any) -> list[str]:
        return [pushed.id for pushed in jobs.dispatch_many([job] * count, **options)]

    def fail(self, job: Job, count: int, **options: Any) -> list[str]:
        ids = self.push(job, count, **options)
        error = ErrorRecord("builtins.ValueError", "broken", "")
        queue = options.get("queue", "default")
        room = Room(limit=100, box=1.0, means={"bills.send": 0.0, "bills.charge": 0.0})
        while reserved := self.driver.pop([queue], new_id(), room).reservations:
            self.driver.settle([Fail(each, error, Counters(attempts=1)) for each in reserved])
        return ids

    @property
    def failed(self) -> set[str]:
        return {job.envelope.id for job in self.driver.failed(limit=10_000)}

    def waiting(self, queue: str = "default") -> list[Any]:
        return list(self.driver.jobs(queue, limit=10_000))


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    with open_harness(url=f"sqlite:///{tmp_path / 'jobs.sqlite'}") as harness:
        yield harness


@pytest.fixture
def redis_harness() -> Iterator[Harness]:
    url = required_redis()
    with own_prefix(url) as prefix, open_harness(driver="redis", url=url, prefix=prefix) as harness:
        yield harness


@contextmanager
def open_harness(**settings: str) -> Iterator[Harness]:
    app = Flask("desk")
    app.config.update(SECRET_KEY="not a secret", JOBS_CONNECTIONS={"database": {"driver": "database", **settings}})
    jobs.init_app(app)
    with app.app_context():
        harness = Harness(app)
        assert isinstance(harness.driver, StoresFailedJobs)
        assert isinstance(harness.driver, Inspectable)
        harness.driver.prepare()
        yield harness
        harness.state.connections.close()


def test_bulk_retry_resumes_where_it_stopped(harness: Harness) -> None:
    old = harness.fail(Send(), 2_300)
    selection = select_failed(harness.driver)
    selection, first = retry_selected(harness.bound, selection, should_continue=once, by="anna")
    (late,) = harness.fail(Charge(), 1, queue="late")

    selection = Selection.parse(str(selection))  # round trip through the browser
    rest: list[tuple[str, str]] = []
    while not selection.is_over:
        selection, chunk = retry_selected(harness.bound, selection, should_continue=once, by="anna")
        rest += chunk

    assert (len(first), selection.done, selection.total) == (1_000, 2_300, 2_300)
    assert [old_id for old_id, _ in first + rest] == old
    assert sorted(job.envelope.retried_from for job in harness.waiting()) == sorted(old)
    assert harness.failed == {late}
    (entry,) = read_actions(harness.driver)
    assert (entry.who, entry.what, entry.subject, entry.count) == ("anna", "retry", "failed jobs", 2_300)


def test_bulk_retry_finishes_a_small_selection_in_one_call_by_default(harness: Harness) -> None:
    harness.fail(Send(), 30)

    selection, pairs = retry_selected(harness.bound, select_failed(harness.driver))

    assert (selection.is_over, len(pairs), harness.failed) == (True, 30, set())


def test_bulk_retry_and_forget_apply_filters(harness: Harness) -> None:
    sent, charged = harness.fail(Send(), 120), harness.fail(Charge(), 130)
    (elsewhere,) = harness.fail(Charge(), 1, queue="mail")

    charges = select_failed(harness.driver, text="charge queue:default")
    while not charges.is_over:
        charges, _ = retry_selected(harness.bound, charges, should_continue=once)
    others = select_failed(harness.driver, name="bills.send")
    while not others.is_over:
        others = forget_selected(harness.bound, others, should_continue=once, by="anna")

    assert (charges.done, others.done, harness.failed) == (130, 120, {elsewhere})
    assert sorted(job.envelope.retried_from for job in harness.waiting()) == sorted(charged)
    assert read_actions(harness.driver)[0].subject == "failed jobs with the name bills.send"
    assert len(sent) == read_actions(harness.driver)[0].count


def test_bulk_forget_keeps_jobs_that_fail_after_the_selection(harness: Harness) -> None:
    harness.fail(Send(), 3)
    selection = select_failed(harness.driver)
    new = harness.fail(Charge(), 2)

    selection = forget_selected(harness.bound, selection)

    assert (selection.done, harness.failed) == (3, set(new))


def test_bulk_cancel_applies_filters_and_keeps_newer_jobs(harness: Harness) -> None:
    harness.push(Charge(), 150)
    kept = harness.push(Send(), 2)
    selection = select_waiting(harness.driver, text="charge")
    harness.wait_until_after(selection)
    kept += harness.push(Charge(), 1)

    while not selection.is_over:
        selection = cancel_selected(harness.bound, selection, should_continue=once)

    assert selection.done == 150
    assert [job.envelope.id for job in harness.waiting()] == kept


def test_bulk_cancel_applies_filters_across_queues_on_redis(redis_harness: Harness) -> None:
    harness, kept = redis_harness, list[str]()
    for queue in ("default", "mail"):
        for delay in (0.0, 60.0, 0.3):
            kept += harness.push(Send(), 120, queue=queue, delay=delay)
            harness.push(Charge(), 230, queue=queue, delay=delay)
    selection = select_waiting(harness.driver, text="charge")

    while not selection.is_over:  # some jobs become due meanwhile
        selection = cancel_selected(harness.bound, Selection.parse(str(selection)), should_continue=once)

    assert selection.done == 6 * 230
    assert sorted(job.envelope.id for queue in ("default", "mail") for job in harness.waiting(queue)) == sorted(kept)


def test_bulk_cancel_keeps_newer_jobs_even_if_submitted_twice(harness: Harness) -> None:
    harness.push(Charge(), 1_200)
    selection = select_waiting(harness.driver, text="queue:default")
    for _ in range(10):  # workers take jobs meanwhile
        harness.driver.settle(
            [Ack(each) for each in harness.driver.pop(["default"], new_id(), Room(limit=1)).reservations]
        )
    harness.wait_until_after(selection)
    kept = harness.push(Charge(), 20)

    for remaining in (selection, selection):
        while not remaining.is_over:
            remaining = cancel_selected(harness.bound, Selection.parse(str(remaining)), should_continue=once)

    assert [job.envelope.id for job in harness.waiting()] == kept


def test_bulk_cancel_covers_all_queues(harness: Harness) -> None:
    harness.push(Charge(), 2)
    harness.push(Charge(), 2, queue="mail", delay=60)

    selection = cancel_selected(harness.bound, select_waiting(harness.driver))

    assert (selection.total, selection.done) == (4, 4)
    assert (harness.waiting(), harness.waiting("mail")) == ([], [])


@pytest.mark.parametrize("text", ["", "{}", "[]", "null", "9" * 5_000, "[" * 100_000, '{"asked_at": NaN}'])
def test_malformed_selection_is_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument, match="Select the jobs again"):
        Selection.parse(text)


def test_bulk_retry_with_a_since_filter_stops_at_the_first_older_job(harness: Harness) -> None:
    harness.fail(Send(), 250)

    rest, pairs = retry_selected(
        harness.bound, select_failed(harness.driver, text="since:9998-01-01"), should_continue=once
    )

    assert (rest.is_over, pairs) == (True, [])
