"""A change that dispatches an `until_processing` job is always seen by a run of that job."""

from __future__ import annotations

import logging

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from flask_jobs import Status, job_processing
from flask_jobs.testing.contract.support import pop_one
from tests.support.apps import Order, Ship, note

from .conftest import Stage, UntilRunning


def start_holder(stage: Stage) -> None:
    assert stage.driver.give_back_key(pop_one(stage.driver))


def test_job_is_stored_if_the_key_holder_starts_before_the_commit(queued: Stage) -> None:
    queued.dispatch(UntilRunning("a"))
    queued.shop.session.add(Order())
    second, third = (queued.dispatch(UntilRunning("a")) for _ in range(2))

    start_holder(queued)
    queued.shop.session.commit()

    assert (second.status, third.holder) == (Status.PUSHED, second.id)
    assert queued.driver.find(second.id) is not None


@pytest.mark.parametrize("queued", ["postgresql"], indirect=True)
@pytest.mark.parametrize("chained", [False, True])
def test_job_is_stored_if_the_key_holder_starts_between_insert_and_commit(queued: Stage, chained: bool) -> None:
    session = queued.shop.session
    queued.dispatch(UntilRunning("a"))
    session.add(Order())
    second = queued.chain([UntilRunning("a")]) if chained else queued.dispatch(UntilRunning("a"))
    sa.event.listen(session.connection(), "commit", lambda connection: start_holder(queued))

    session.commit()

    assert second.status is Status.PUSHED
    assert queued.driver.find(second.id) is not None


def test_job_is_a_duplicate_if_the_holder_is_still_queued_after_the_commit(
    queued: Stage, caplog: pytest.LogCaptureFixture
) -> None:
    first = queued.dispatch(UntilRunning("a"))
    queued.shop.session.add(Order())
    with caplog.at_level(logging.INFO, "flask_jobs.lifecycle"):
        second = queued.dispatch(UntilRunning("a"))
        queued.shop.session.commit()

    assert (second.status, second.holder) == (Status.DUPLICATE, first.id)
    assert [record.levelname for record in caplog.records if second.id in record.getMessage()] == ["INFO"]


@pytest.mark.parametrize("queued", ["sqlite", "postgresql", "mariadb"], indirect=True)
def test_a_joined_session_does_not_block_on_a_key_held_by_its_outer_transaction(queued: Stage) -> None:
    results = []
    with queued.shop.engine.connect() as connection, connection.begin(), Session(connection) as session:
        for _ in range(2):
            with queued.shop.jobs.after_commit():
                results.append(queued.dispatch(UntilRunning("a"), session=session))
            session.add(Order())
            session.commit()

    assert [result.status for result in results] == [Status.PUSHED, Status.DUPLICATE]


@pytest.mark.parametrize("queued", ["sqlite", "redis", "postgresql"], indirect=True)
def test_key_holder_sees_a_change_committed_after_its_rows_were_loaded(queued: Stage) -> None:
    @queued.shop.jobs.register("index")
    class Index(Ship):
        unique = "until_processing"

        def handle(self) -> None:
            note(self.order.state)

    def pay(sender: object, **details: object) -> None:
        with queued.shop.engine.begin() as connection:
            connection.execute(sa.update(Order).values(state="paid"))

    queued.dispatch(Index(queued.shop.add_order()))
    with job_processing.connected_to(pay):
        queued.work()

    assert queued.noted == ["paid"]
