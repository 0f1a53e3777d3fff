from __future__ import annotations

from typing import Any

import pytest

from flask_jobs import InvalidArgument, Job, Status, current_job
from flask_jobs._internal.ids import new_id
from tests.support.apps import Draft, InProcessShop, Note, Order, Ship, Tidy, note

from .conftest import Once, Stage, Step


def steps(*words: str, at: int = 0, **does: Any) -> list[Step]:
    """Return a step for each word. The step at index `at` is constructed with the `does` options."""
    return [Step(word, **(does if index == at else {})) for index, word in enumerate(words)]


def test_links_run_in_order(stage: Stage) -> None:
    result = stage.chain(steps("1", "2", "3"))
    stage.work()

    assert result
    assert result.chain is not None
    assert stage.noted == ["1", "2", "3"]
    assert stage.shop.jobs.find_chain(result.chain, connection=stage.connection) is None


def test_find_chain_reports_progress(queued: Stage) -> None:
    result = queued.chain([Step("1"), Step("2"), Once("3")], catch=Step("sorry"))

    stored = queued.shop.jobs.find_chain(result.chain, connection=queued.connection)
    assert stored is not None
    assert (stored.link, stored.total, stored.job_id) == (1, 3, result.id)
    assert [envelope.name for envelope in stored.waiting] == ["step", "once"]
    assert stored.catch is not None


@pytest.mark.parametrize("does", ["delete"])
def test_chain_continues_after_a_link_deletes_itself(stage: Stage, does: str) -> None:
    stage.chain(steps("1", "2", "3", at=1, does=does), catch=Step("sorry"))
    stage.work()

    assert stage.noted == ["1", "2", "3"]


def test_chain_continues_after_a_link_is_discarded_for_a_missing_row(queued: Stage) -> None:
    draft = Draft()
    queued.shop.session.add(draft)
    queued.shop.session.commit()
    queued.chain([Step("1"), Tidy(draft), Step("3")])
    queued.shop.session.delete(draft)
    queued.shop.session.commit()
    queued.work()

    assert queued.noted == ["1", "3"]


def test_a_failure_stops_the_chain_and_runs_the_catch_job_once(stage: Stage) -> None:
    stage.chain(steps("1", "2", "3", at=1, does="fail"), catch=Step("sorry"))
    stage.work()

    assert stage.noted == ["1", "2", "sorry"]


def test_chain_continues_after_a_link_succeeds_on_retry(queued: Stage) -> None:
    flaky = Step("2", failures=1)
    flaky.max_attempts = 2
    queued.chain([Step("1"), flaky, Step("3")], catch=Step("sorry"))
    queued.work()

    assert queued.noted == ["1", "2", "2", "3"]


def test_chain_waits_for_a_released_link(queued: Stage) -> None:
    releasing = Step("2", does="release")
    releasing.max_attempts = 3
    queued.chain([Step("1"), releasing, Step("3")])
    queued.work()

    assert queued.noted == ["1", "2", "2", "2", "3"]


def test_retrying_the_failed_link_resumes_the_chain(queued: Stage) -> None:
    queued.chain([Step("1"), Step("2", failures=1), Step("3")], catch=Step("sorry"))
    queued.work()
    failed = queued.driver.failed()[0].envelope.id

    assert queued.noted == ["1", "2", "sorry"]
    queued.driver.retry(failed, new_id())
    # A retry restarts at attempt 1, where this step fails, so swap in a `handle` that succeeds.
    Step.handle, original = (lambda self: note(f"{self.word} again")), Step.handle  # type: ignore[method-assign]
    try:
        queued.work()
    finally:
        Step.handle = original  # type: ignore[method-assign]

    assert queued.noted == ["1", "2", "sorry", "2 again", "3 again"]


def test_link_uses_its_own_queue_or_falls_back_to_the_chains(queued: Stage) -> None:
    class Mail(Step):
        queue = "mail"

    class Where(Step):
        def handle(self) -> None:
            note(f"{self.word} on {current_job.queue}")

    class Letter(Where, Mail):
        pass

    queued.shop.jobs.register("where")(Where)
    queued.shop.jobs.register("letter")(Letter)
    queued.chain([Where("1"), Letter("2"), Where("3")], queue="default")
    queued.work()

    assert queued.noted == ["1 on default", "2 on mail", "3 on default"]


def test_job_can_read_its_position_in_the_chain(stage: Stage) -> None:
    class Where(Job):
        def handle(self) -> None:
            assert current_job.chain is not None
            note(f"{current_job.chain.link} of {current_job.chain.id}")

    stage.shop.jobs.register("where")(Where)
    result = stage.chain([Where(), Where()])
    stage.work()

    assert stage.noted == [f"1 of {result.chain}", f"2 of {result.chain}"]


class AtOnce(Step):
    connection = "sync"


@pytest.mark.parametrize(
    "dispatch",
    [
        lambda jobs: jobs.chain([Step("1"), AtOnce("2")]),
        lambda jobs: jobs.chain([Step("1")], catch=AtOnce("2")),
        lambda jobs: jobs.chain([AtOnce("1")], connection="database"),
        lambda jobs: jobs.batch([Step("1"), AtOnce("2")]),
        lambda jobs: jobs.batch([Step("1")], then=AtOnce("2")),
    ],
)
def test_job_on_a_different_connection_than_its_workflow_is_rejected(jobs_shop: InProcessShop, dispatch: Any) -> None:
    jobs_shop.jobs.register("step")(Step)
    jobs_shop.jobs.register("at-once")(AtOnce)

    with pytest.raises(InvalidArgument, match=r"AtOnce is for the connection 'sync', .* is on 'database'"):
        dispatch(jobs_shop.jobs)

    assert (jobs_shop.noted, jobs_shop.stored()) == ([], [])


def test_chain_uses_the_connection_of_its_first_link(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.register("step")(Step)
    jobs_shop.jobs.register("at-once")(AtOnce)

    jobs_shop.jobs.chain([AtOnce("1"), Step("2")], catch=Step("sorry"))

    assert jobs_shop.noted == ["1", "2"]


def test_empty_chain_finishes_immediately(jobs_shop: InProcessShop) -> None:
    result = jobs_shop.jobs.chain([], catch=Note("sorry"))

    assert result.status is Status.RAN
    assert jobs_shop.jobs.find_chain(str(result.chain)) is None
    assert jobs_shop.stored() == []


def test_whole_chain_is_deferred_until_commit(stage: Stage) -> None:
    session = stage.shop.session
    order = Order(state="new")
    session.add(order)
    session.flush()
    discarded = stage.chain([Ship(order), Step("2")])
    session.rollback()
    order = Order(state="paid")
    session.add(order)
    session.flush()
    kept = stage.chain([Ship(order), Step("2")])
    before = list(stage.noted)
    session.commit()
    stage.work()

    assert before == []
    assert discarded.status is Status.DISCARDED
    assert kept.status in (Status.PUSHED, Status.RAN)
    assert stage.noted == ["ship paid", "2"]


def test_duplicate_link_drops_the_rest_of_the_chain_and_is_logged(
    queued: Stage, caplog: pytest.LogCaptureFixture
) -> None:
    holder = queued.dispatch(Once("a"), delay=3_600)
    queued.chain([Step("1"), Once("a"), Step("3")], catch=Step("sorry"))

    with caplog.at_level("WARNING", "flask_jobs.lifecycle"):
        queued.work()

    assert queued.noted == ["1"]
    assert any(holder.id in record.getMessage() for record in caplog.records)


@pytest.mark.parametrize("how", ["cancel", "clear"])
def test_cancelling_or_clearing_a_link_ends_its_chain(queued: Stage, how: str) -> None:
    result = queued.chain([Step("1"), Step("2")], catch=Step("sorry"))
    if how == "cancel":
        queued.driver.cancel(result.id)
    else:
        queued.driver.clear("default")
    queued.work()

    assert queued.noted == []
    assert queued.shop.jobs.find_chain(result.chain, connection=queued.connection) is None
