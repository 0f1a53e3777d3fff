"""The status of a dispatch or cancellation that repeats an id."""

from __future__ import annotations

import pytest

from flask_jobs import ConnectionLost, Status
from flask_jobs.errors import Stored
from tests.support.apps import Order

from .conftest import Stage, Step


@pytest.mark.parametrize("cleared", [False, True])
def test_reusing_the_id_of_a_cancelled_job_returns_a_falsy_result(queued: Stage, cleared: bool) -> None:
    first = queued.dispatch(Step("a"), delay=60)
    assert queued.driver.clear("default") if cleared else queued.shop.jobs.cancel(first)

    again = queued.dispatch(Step("a"), id=first.id)

    assert not again
    assert again.status is Status.CANCELLED
    assert queued.driver.find(first.id) is None


def test_reusing_an_id_cancelled_in_the_same_transaction_is_reported_on_commit(
    queued: Stage, caplog: pytest.LogCaptureFixture
) -> None:
    first = queued.dispatch(Step("a"), delay=60)
    queued.shop.session.add(Order())
    queued.shop.jobs.cancel(first)
    again = queued.dispatch(Step("a"), id=first.id)

    queued.shop.session.commit()

    assert again.status is Status.CANCELLED
    assert "the id belongs to a cancelled job" in caplog.text


def test_reusing_the_id_of_a_finished_job_returns_the_pushed_status(queued: Stage) -> None:
    ids = [queued.dispatch(Step("a", does)).id for does in ("", "fail")]
    queued.work()

    assert [queued.dispatch(Step("a"), id=id_).status for id_ in ids] == [Status.PUSHED] * 2


def test_repeated_id_is_a_duplicate_if_the_cancellation_lookup_fails(
    queued: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unavailable(job_id: str) -> bool:
        raise ConnectionLost("The store is unavailable.", stored=Stored.NO)

    first = queued.dispatch(Step("a"))
    monkeypatch.setattr(queued.driver, "was_cancelled", unavailable)

    again = queued.dispatch(Step("a"), id=first.id)

    assert (again.status, again.holder) == (Status.DUPLICATE, first.id)


def test_a_job_cancelled_twice_in_one_transaction_is_reported_once(queued: Stage) -> None:
    job = queued.dispatch(Step("a"))
    queued.shop.session.add(Order())
    results = [queued.shop.jobs.cancel(job) for _ in range(2)]

    queued.shop.session.commit()

    assert list(map(bool, results)) == [True, False]
