"""What a job, its `failed` hook and the log know about the job's end."""

import datetime as dt
import logging
from contextlib import suppress
from dataclasses import replace

import pytest

from flask_jobs import Job, NoCurrentJob, current_job
from flask_jobs.driver.envelope import Room
from flask_jobs.execution.processor import HeldJob, ReservationProcessor
from flask_jobs.execution.runtime import WorkerRuntime
from flask_jobs.scoreboard.layout import HeldEntry, JobStage
from tests.supervisor.test_rescuer import Hooks, dead_with, start_rescuer
from tests.support.apps import Order
from tests.support.processes import wait_until
from tests.support.stores import on

pytestmark = on("fake")


class Doomed(Job):
    max_attempts = 1

    def handle(self):
        current_job.update_meta(page=2)
        raise ValueError("declined")


@pytest.mark.parametrize("connection", ["fake", "sync", "database"])
def test_a_hook_reads_the_current_job(shop, connection):
    seen = []

    @shop.jobs.register("doomed")
    class Reading(Doomed):
        def failed(self, error):
            seen.append((current_job.name, current_job.attempt, dict(current_job.meta), current_job.is_last_attempt))

    with suppress(ValueError):  # raised by a `sync` dispatch
        shop.jobs.dispatch(Reading(), meta={"owner": 7}, connection=connection)
        shop.jobs.work_one(connection=connection)

    assert seen == [("doomed", 1, {"owner": 7, "page": 2}, True)]


def test_an_async_hook_reads_the_tick(shop):
    seen, tick = [], dt.datetime(2026, 1, 1, tzinfo=dt.UTC)

    @shop.jobs.register("doomed")
    class Reading(Doomed):
        async def failed(self, error):
            seen.append((current_job.id, current_job.scheduled_for, bool(current_job)))

    result = shop.jobs.run(Reading(), scheduled_for=tick)

    assert seen == [(result.id, tick, False)]


@pytest.mark.parametrize(
    ("method", "args"),
    [("release", ()), ("delete", ()), ("fail", ("no",)), ("progress", (1,)), ("update_meta", ()), ("step", ("a", int))],
)
def test_a_hook_cannot_act_on_the_job(shop, method, args):
    errors = []

    @shop.jobs.register("doomed")
    class Acting(Doomed):
        def failed(self, error):
            try:
                getattr(current_job, method)(*args)
            except NoCurrentJob as refusal:
                errors.append(str(refusal))

    shop.jobs.run(Acting()).assert_failed()

    assert "has already failed" in errors[0]


@pytest.mark.parametrize(
    ("options", "is_last"),
    [
        ({"max_attempts": 3}, False),
        ({"max_attempts": 2}, True),
        ({"max_attempts": 9, "max_exceptions": 2}, True),
        ({"retry_until": dt.timedelta(hours=1)}, False),
        ({"retry_until": dt.timedelta(hours=1), "backoff": 7200}, True),
    ],
)
def test_is_last_attempt_predicts_the_failure(shop, options, is_last):
    @shop.jobs.task("predict", **options)
    def predict():
        raise ValueError(current_job.is_last_attempt)

    result = shop.jobs.run(predict(), attempt=2)

    assert result.error.args == (is_last,)
    assert (result.delay is None) == is_last


def test_a_sync_job_is_always_in_its_last_attempt(shop):
    @shop.jobs.task("predict", max_attempts=3)
    def predict():
        raise ValueError(current_job.is_last_attempt)

    with pytest.raises(ValueError, match="True"):
        shop.jobs.dispatch(predict(), connection="sync")


def test_the_log_names_the_first_rows_that_are_not_sensitive(shop, caplog):
    @shop.jobs.task("merge", sensitive=("secret",))
    def merge(secret: Order, orders: list[Order]): ...

    secret, *orders = rows = [Order() for _ in range(8)]
    shop.session.add_all(rows)
    shop.session.commit()
    labels = " ".join(f"[row:order:{order.id}]" for order in orders[:5])

    with caplog.at_level(logging.INFO, "flask_jobs.lifecycle"):
        shop.jobs.run(merge(secret, orders)).assert_done()

    assert caplog.messages[-1].endswith(f" s {labels} and 2 more")


@pytest.mark.parametrize(
    ("outcome", "stage"), [("returned", JobStage.DONE), ("skipped", JobStage.SKIPPED), ("expired", JobStage.SKIPPED)]
)
def test_the_outcome_is_kept_if_the_worker_dies_before_settling(shop, outcome, stage):
    @shop.jobs.task("quote", keep_result=60, expires=3600)
    def quote():
        if outcome == "skipped":
            current_job.delete()

    job_id, driver = shop.jobs.dispatch(quote()).id, shop.driver()
    (held,) = driver.pop(["default"], "a", Room()).reservations
    held = replace(held, now=held.now + 7200) if outcome == "expired" else held
    ReservationProcessor(WorkerRuntime(driver), shop.state.executor("fake"), jitter=lambda: 0).run_attempt(
        HeldJob(held)
    )

    start_rescuer(driver, Hooks()).rescue(dead_with(HeldEntry(job_id, held.receipt, "default", "quote", 1, stage)))
    wait_until(lambda: driver.find_outcome(job_id))

    assert driver.find_outcome(job_id).outcome == outcome
