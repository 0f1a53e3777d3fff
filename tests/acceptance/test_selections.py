"""What a page does with "all that match": in portions, of which each request takes one, and from any web process."""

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


class Desk:
    """An app with a store, and the jobs in it."""

    def __init__(self, app: Flask) -> None:
        self.state: Any = app.extensions["flask_jobs"]
        self.driver: Any = self.state.connections.driver("database")
        self.bound = BoundConnection(self.state, self.state.connections.settings("database"), self.driver)

    def pass_instant(self, selection: Selection) -> None:
        """Return when the store's clock, which may count in milliseconds, has left the instant of the question."""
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
def desk(tmp_path: Path) -> Iterator[Desk]:
    with opened_desk(url=f"sqlite:///{tmp_path / 'jobs.sqlite'}") as desk:
        yield desk


@pytest.fixture
def redis_desk() -> Iterator[Desk]:
    url = required_redis()
    with own_prefix(url) as prefix, opened_desk(driver="redis", url=url, prefix=prefix) as desk:
        yield desk


@contextmanager
def opened_desk(**settings: str) -> Iterator[Desk]:
    app = Flask("desk")
    app.config.update(SECRET_KEY="not a secret", JOBS_CONNECTIONS={"database": {"driver": "database", **settings}})
    jobs.init_app(app)
    with app.app_context():
        desk = Desk(app)
        assert isinstance(desk.driver, StoresFailedJobs)
        assert isinstance(desk.driver, Inspectable)
        desk.driver.prepare()
        yield desk
        desk.state.connections.close()


def test_a_retry_of_all_that_is_left_half_way_is_continued_with_the_rest(desk: Desk) -> None:
    old = desk.fail(Send(), 2_300)
    selection = select_failed(desk.driver)
    selection, first = retry_selected(desk.bound, selection, should_continue=once, by="anna")
    (late,) = desk.fail(Charge(), 1, queue="late")

    selection = Selection.parse(str(selection))  # the page in the browser has kept it
    rest: list[tuple[str, str]] = []
    while not selection.is_over:
        selection, portion = retry_selected(desk.bound, selection, should_continue=once, by="anna")
        rest += portion

    assert (len(first), selection.done, selection.total) == (1_000, 2_300, 2_300)
    assert [old_id for old_id, _ in first + rest] == old
    assert sorted(job.envelope.retried_from for job in desk.waiting()) == sorted(old)
    assert desk.failed == {late}
    (entry,) = read_actions(desk.driver)
    assert (entry.who, entry.what, entry.subject, entry.count) == ("anna", "retry", "failed jobs", 2_300)


def test_a_retry_without_more_words_takes_a_second_of_steps(desk: Desk) -> None:
    desk.fail(Send(), 30)

    selection, pairs = retry_selected(desk.bound, select_failed(desk.driver))

    assert (selection.is_over, len(pairs), desk.failed) == (True, 30, set())


def test_words_choose_among_failed_jobs_for_retry_and_forget(desk: Desk) -> None:
    sent, charged = desk.fail(Send(), 120), desk.fail(Charge(), 130)
    (elsewhere,) = desk.fail(Charge(), 1, queue="mail")

    charges = select_failed(desk.driver, text="charge queue:default")
    while not charges.is_over:
        charges, _ = retry_selected(desk.bound, charges, should_continue=once)
    others = select_failed(desk.driver, name="bills.send")
    while not others.is_over:
        others = forget_selected(desk.bound, others, should_continue=once, by="anna")

    assert (charges.done, others.done, desk.failed) == (130, 120, {elsewhere})
    assert sorted(job.envelope.retried_from for job in desk.waiting()) == sorted(charged)
    assert read_actions(desk.driver)[0].subject == "failed jobs with the name bills.send"
    assert len(sent) == read_actions(desk.driver)[0].count


def test_what_fails_after_the_question_is_not_forgotten(desk: Desk) -> None:
    desk.fail(Send(), 3)
    selection = select_failed(desk.driver)
    new = desk.fail(Charge(), 2)

    selection = forget_selected(desk.bound, selection)

    assert (selection.done, desk.failed) == (3, set(new))


def test_words_choose_among_waiting_jobs_and_new_ones_stay(desk: Desk) -> None:
    desk.push(Charge(), 150)
    kept = desk.push(Send(), 2)
    selection = select_waiting(desk.driver, text="charge")
    desk.pass_instant(selection)
    kept += desk.push(Charge(), 1)

    while not selection.is_over:
        selection = cancel_selected(desk.bound, selection, should_continue=once)

    assert selection.done == 150
    assert [job.envelope.id for job in desk.waiting()] == kept


def test_words_choose_among_many_waiting_jobs_of_all_queues_on_redis(redis_desk: Desk) -> None:
    desk, kept = redis_desk, list[str]()
    for queue in ("default", "mail"):
        for delay in (0.0, 60.0, 0.3):
            kept += desk.push(Send(), 120, queue=queue, delay=delay)
            desk.push(Charge(), 230, queue=queue, delay=delay)
    selection = select_waiting(desk.driver, text="charge")

    while not selection.is_over:  # some jobs become due meanwhile
        selection = cancel_selected(desk.bound, Selection.parse(str(selection)), should_continue=once)

    assert selection.done == 6 * 230
    assert sorted(job.envelope.id for queue in ("default", "mail") for job in desk.waiting(queue)) == sorted(kept)


def test_jobs_that_came_after_the_question_stay_also_if_the_form_is_sent_twice(desk: Desk) -> None:
    desk.push(Charge(), 1_200)
    selection = select_waiting(desk.driver, text="queue:default")
    for _ in range(10):  # workers take jobs meanwhile
        desk.driver.settle([Ack(each) for each in desk.driver.pop(["default"], new_id(), Room(limit=1)).reservations])
    desk.pass_instant(selection)
    kept = desk.push(Charge(), 20)

    for now in (selection, selection):
        while not now.is_over:
            now = cancel_selected(desk.bound, Selection.parse(str(now)), should_continue=once)

    assert [job.envelope.id for job in desk.waiting()] == kept


def test_all_waiting_jobs_of_all_queues_can_be_cancelled(desk: Desk) -> None:
    desk.push(Charge(), 2)
    desk.push(Charge(), 2, queue="mail", delay=60)

    selection = cancel_selected(desk.bound, select_waiting(desk.driver))

    assert (selection.total, selection.done) == (4, 4)
    assert (desk.waiting(), desk.waiting("mail")) == ([], [])


@pytest.mark.parametrize("text", ["", "{}", "[]", "null", "9" * 5_000, "[" * 100_000, '{"asked_at": NaN}'])
def test_what_is_no_selection_is_refused_with_a_sentence(text: str) -> None:
    with pytest.raises(InvalidArgument, match="Select the jobs again"):
        Selection.parse(text)


def test_a_retry_since_a_time_ends_with_the_first_older_jobs(desk: Desk) -> None:
    desk.fail(Send(), 250)

    rest, pairs = retry_selected(desk.bound, select_failed(desk.driver, text="since:9998-01-01"), should_continue=once)

    assert (rest.is_over, pairs) == (True, [])
