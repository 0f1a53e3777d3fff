from __future__ import annotations

import datetime as dt
import logging
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from flask_jobs import InvalidArgument, Job, KeyHeld, Status, current_job, job_discarded
from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, Order, Ship, note

from .conftest import Once, Stage, UntilRunning


def test_duplicate_result_is_falsy_and_identifies_the_queued_job(queued: Stage) -> None:
    first, again, other = (queued.dispatch(Once(word)) for word in ("a", "a", "b"))

    assert first
    assert other
    assert not again
    assert (again.status, again.holder) == (Status.DUPLICATE, first.id)
    queued.work()
    assert sorted(queued.noted) == ["a", "b"]


def test_key_is_freed_when_the_job_finishes(stage: Stage) -> None:
    stage.dispatch(Once("a"))
    stage.work()
    stage.dispatch(Once("b", does="fail"))
    stage.work()

    again = [stage.dispatch(Once("a")), stage.dispatch(Once("b"))]
    stage.work()

    assert all(again)
    assert stage.noted == ["a", "b", "a", "b"]


def test_a_unique_job_that_dispatches_itself_while_it_runs_is_a_duplicate(stage: Stage) -> None:
    results: list[Any] = []

    class Self(Job):
        unique = True

        def handle(self) -> None:
            note("ran")
            results.append(stage.dispatch(Self()))

    stage.shop.jobs.register("self")(Self)
    stage.dispatch(Self())
    stage.work()

    assert [result.status for result in results] == [Status.DUPLICATE]
    assert stage.noted == ["ran"]


def test_until_processing_allows_a_new_dispatch_once_the_job_starts(stage: Stage) -> None:
    results: list[Any] = []

    class Follow(Job):
        unique = "until_processing"

        def __init__(self, left: int) -> None:
            self.left = left

        def handle(self) -> None:
            note(f"ran {self.left}")
            if self.left:
                results.append(stage.dispatch(Follow(self.left - 1)))

    stage.shop.jobs.register("follow")(Follow)
    stage.dispatch(Follow(1))
    stage.work()

    assert [bool(result) for result in results] == [True]
    assert stage.noted == ["ran 1", "ran 0"]


def test_unique_job_does_not_block_its_own_retry(queued: Stage) -> None:
    class Flaky(Job):
        unique = True
        unique_for = 3_600
        backoff = 0

        def handle(self) -> None:
            note(f"attempt {current_job.attempt}")
            if current_job.attempt == 1:
                raise ValueError

    queued.shop.jobs.register("flaky")(Flaky)
    queued.dispatch(Flaky())
    queued.work()

    assert queued.noted == ["attempt 1", "attempt 2"]
    assert queued.dispatch(Flaky())


def test_delayed_job_holds_its_key(queued: Stage) -> None:
    first = queued.dispatch(Once("a"), delay=dt.timedelta(days=30))

    assert queued.dispatch(Once("a")).holder == first.id


def test_rollback_releases_the_unique_key(queued: Stage) -> None:
    session = queued.shop.session
    session.add(Order())
    session.flush()
    discarded = queued.dispatch(Once("a"))
    session.rollback()

    session.add(Order())
    session.flush()
    kept = queued.dispatch(Once("a"))
    session.commit()
    queued.work()

    assert (discarded.status, kept.status) == (Status.DISCARDED, Status.PUSHED)
    assert queued.noted == ["a"]
    assert queued.dispatch(Once("a"))


def test_exception_in_a_request_releases_the_unique_key(queued: Stage) -> None:
    @queued.shop.app.post("/")
    def order() -> str:
        queued.shop.session.add(Order())
        queued.shop.session.flush()
        queued.dispatch(Once("a"))
        raise RuntimeError

    with ThreadPoolExecutor(1) as server:  # so that the request gets its own context and session
        response = server.submit(queued.shop.app.test_client().post, "/").result(timeout=30)

    assert response.status_code == 500
    assert queued.dispatch(Once("a")).status is Status.PUSHED


def test_deferred_dispatch_detects_duplicates_of_deferred_and_stored_jobs(queued: Stage) -> None:
    stored = queued.dispatch(Once("stored"))
    session = queued.shop.session
    session.add(Order())
    session.flush()
    first = queued.dispatch(Once("a"))
    results = [queued.dispatch(Once("a")), queued.dispatch(Once("stored"))]
    session.commit()

    assert [(result.status, result.holder) for result in results] == [
        (Status.DUPLICATE, first.id),
        (Status.DUPLICATE, stored.id),
    ]
    assert first.status is Status.PUSHED


def test_savepoint_rollback_frees_a_deferred_key(queued: Stage) -> None:
    session = queued.shop.session
    session.add(Order())
    session.flush()
    savepoint = session.begin_nested()
    dropped = queued.dispatch(Once("a"))
    savepoint.rollback()
    kept = queued.dispatch(Once("a"))
    session.commit()
    queued.work()

    assert (dropped.status, kept.status) == (Status.DISCARDED, Status.PUSHED)
    assert queued.noted == ["a"]


def test_deferred_job_is_dropped_if_its_key_is_taken_before_the_commit(
    queued: Stage, caplog: pytest.LogCaptureFixture
) -> None:
    session = queued.shop.session
    session.add(Order())  # not flushed, so other connections can still write to the SQLite file
    late = queued.dispatch(Once("a"))
    quick = queued.dispatch(Once("a"), after_commit=False)
    discarded_ids: list[str] = []

    def discarded(sender: object, **details: Any) -> None:
        discarded_ids.append(details["job_id"])

    with caplog.at_level(logging.WARNING, "flask_jobs.lifecycle"), job_discarded.connected_to(discarded):
        session.commit()

    assert (late.status, late.holder) == (Status.DUPLICATE, quick.id)
    assert discarded_ids == [late.id]
    assert [quick.id in record.getMessage() for record in caplog.records] == [True]


def test_key_derived_from_a_row_is_freed_when_the_row_is_deleted(queued: Stage) -> None:
    class ShipOnce(Ship):
        unique = True

        def unique_id(self) -> int:
            return self.order.id

    queued.shop.jobs.register("ship-once")(ShipOnce)
    order = queued.shop.add_order()
    queued.dispatch(ShipOnce(order))
    queued.shop.session.delete(order)
    queued.shop.session.commit()
    queued.work()

    again = queued.shop.add_order()
    again_id = again.id
    assert queued.dispatch(ShipOnce(again))
    assert again_id is not None


def test_failed_job_is_not_retried_while_a_different_job_holds_its_key(queued: Stage) -> None:
    failed = queued.dispatch(Once("a", does="fail"))
    queued.work()
    holder = queued.dispatch(Once("a"))

    with pytest.raises(KeyHeld, match="once:a") as raised:
        queued.driver.retry(failed.id, new_id())

    assert raised.value.holder == holder.id


def test_dispatch_many_skips_duplicates_and_stores_the_rest(queued: Stage) -> None:
    results = queued.shop.jobs.dispatch_many([Once(word) for word in "abac"], connection=queued.connection)

    assert [bool(result) for result in results] == [True, True, False, True]
    assert results[2].holder == results[0].id
    queued.work()
    assert sorted(queued.noted) == ["a", "b", "c"]


def test_task_unique_id_can_be_a_function_of_its_arguments(queued: Stage) -> None:
    @queued.shop.jobs.task("report", unique=True, unique_id=lambda day, copies: day)
    def report(day: str, copies: int) -> None:
        note(f"{day} {copies}")

    results = [queued.dispatch(report(day, copies)) for day, copies in (("monday", 1), ("monday", 2), ("tuesday", 1))]

    assert [bool(result) for result in results] == [True, False, True]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"unique": "for ever"}, "unique must be True"),
        ({"unique": True, "unique_for": 0}, "unique_for must be more than 0"),
        ({"unique": True, "unique_id": lambda self: 1.5}, "unique_id.* not float"),
        ({"unique": True, "unique_id": lambda self: None}, "unique_id.* not NoneType"),
    ],
)
@pytest.mark.filterwarnings("ignore:Job 'odd'")
def test_invalid_unique_options_are_rejected_at_dispatch(stage: Stage, options: Any, message: str) -> None:
    cls = type("Odd", (Job,), {**options, "handle": lambda self: None})

    def register_and_dispatch() -> None:
        stage.shop.jobs.register("odd")(cls)
        stage.shop.jobs.dispatch(cls(), connection=stage.connection)

    with pytest.raises(InvalidArgument, match=message):
        register_and_dispatch()


def test_keys_are_scoped_by_job_name(queued: Stage) -> None:
    assert queued.dispatch(Once("a"))
    assert queued.dispatch(UntilRunning("a"))


def test_each_connection_has_its_own_keys(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.register("once")(Once)

    results = [jobs_shop.jobs.dispatch(Once("a"), connection=name) for name in ("database", "fake") * 2]

    assert list(map(bool, results)) == [True, True, False, False]


def test_explain_points_to_the_log_line_that_names_the_holder(queued: Stage, caplog: Any) -> None:
    caplog.set_level(logging.INFO, "flask_jobs.lifecycle")
    first, again = (queued.dispatch(Once("a")) for _ in range(2))

    result = queued.shop.app.test_cli_runner().invoke(
        jobs_cli, ["explain", again.id, "--connection", queued.connection]
    )

    assert result.exit_code == 1
    assert f"search it for [job:{again.id}]" in " ".join(result.stderr.split())
    assert [line for line in caplog.messages if line.startswith(f"[job:{again.id}]") and first.id in line]


def test_fake_records_the_holder_of_each_duplicate(open_shop: Any) -> None:
    shop = open_shop()
    shop.jobs.register("once")(Once)
    with shop.context(), shop.jobs.fake() as queue:
        first, again = (shop.jobs.dispatch(Once("a")) for _ in range(2))
        with pytest.raises(AssertionError, match=f"dropped as a duplicate of {first.id}"):
            queue.assert_duplicate(Once, lambda job: job.word == "b")

        assert [(job.id, job.holder) for job in queue.duplicates(Once)] == [(again.id, first.id)]
        assert [job.holder for job in queue.pushed(Once)] == [None]
