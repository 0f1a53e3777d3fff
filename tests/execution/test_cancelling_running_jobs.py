"""`cancel(running=True)` ends a running job without a failure, and a retry says when it includes stopped jobs."""

from __future__ import annotations

import json
from contextlib import ExitStack
from unittest import mock
from urllib.parse import urljoin

import pytest

from flask_jobs import Access, CancelStatus, ConnectionLost, JobStopped, PushFailed, Status, current_job
from flask_jobs.driver.stop_requests import read_cancel_request
from flask_jobs.operations.jobs.selection import select_failed
from flask_jobs.testing.contract.support import pop_one
from tests.support.apps import Note, note
from tests.support.brokers import own_queues, required_rabbitmq
from tests.support.sqs import own_sqs_queues
from tests.support.stores import EVERYWHERE, QUEUED, STORES, add, command, committed, drain, on, warnings_in


def register_cancelled(jobs, then, **options):
    """Register a job that is cancelled as it starts, and then calls `then`."""

    @jobs.task("cancelled", failed=lambda *args, **kwargs: note("failed"), **options)
    def cancelled():
        note(jobs.cancel(current_job.id, running=True, after_commit=False).status.value)
        then()

    return cancelled


def interrupt():
    raise JobStopped


def lose_connection(patch, jobs, method):
    patch.setattr(jobs.driver(), method, mock.Mock(side_effect=ConnectionLost("The store is down.")))


@on(*EVERYWHERE)
@pytest.mark.parametrize("end", [interrupt, lambda: 1 / 0, lambda: current_job.release(600)])
def test_a_cancelled_job_rolls_back_and_leaves_no_failure(shop, jobs, end, caplog):
    def write():
        add(shop, "uncommitted")
        shop.session.flush()
        end()

    sent = jobs.dispatch(register_cancelled(jobs, write, max_attempts=1, keep_result=60)())
    drain(jobs)

    assert jobs.find_job(sent).outcome == "cancelled"
    assert (shop.noted, committed(shop), warnings_in(caplog)) == (["stopping"], [], [])


@pytest.mark.ci
@pytest.mark.parametrize("broker", ["rabbitmq", "sqs"])
def test_a_job_from_a_broker_is_cancelled(open_shop, broker):
    with ExitStack() as stack:
        if broker == "sqs":
            queues = stack.enter_context(own_sqs_queues())
            names = {"default": queues.names.of("default")}
            options = {"endpoint": queues.endpoint, "region": "eu-central-1", "queues": names}
        else:
            queues = stack.enter_context(own_queues())
            queues.transport().depth("default")  # registers the queue for deletion
            options = {"url": required_rabbitmq(), "prefix": queues.prefix, "queue_type": "classic"}
        shop = open_shop(JOBS_DEFAULT="b", JOBS_CONNECTIONS={"b": {"driver": broker, "store": "database", **options}})
        stack.enter_context(shop.context())
        stack.callback(shop.jobs.close)

        sent = shop.jobs.dispatch(register_cancelled(shop.jobs, interrupt)())
        shop.work()

        assert (shop.jobs.find_job(sent).outcome, shop.noted) == ("cancelled", ["stopping"])


@on(*EVERYWHERE)
def test_its_chain_ends_without_catch_and_its_batch_skips_it(shop, jobs):
    cancelled = register_cancelled(jobs, interrupt)

    jobs.chain([cancelled(), Note("next")], catch=Note("catch"))
    batch = jobs.batch([cancelled()], then=Note("then"), catch=Note("catch"))
    drain(jobs)

    assert (shop.noted, batch.state().skipped) == (["stopping", "stopping", "then"], 1)


@on(*STORES)
def test_a_job_that_finishes_first_succeeds_but_ends_its_chain(shop, jobs):
    jobs.chain([register_cancelled(jobs, lambda: None)(), Note("next")])

    (result,) = drain(jobs)

    assert jobs.find_job(result.id).outcome == "succeeded"


@on("fake", "sync")
@pytest.mark.parametrize("reach", [lambda: current_job.progress(1), lambda: current_job.cursor("c", start=0).commit(1)])
def test_an_inline_job_is_interrupted(shop, jobs, reach):
    def work():
        try:
            reach()
        except JobStopped:
            note("interrupted")
            raise

    sent = jobs.dispatch(register_cancelled(jobs, work)())
    drain(jobs)

    assert (jobs.find_job(sent).outcome, shop.noted) == ("cancelled", ["stopping", "interrupted"])


@on("fake", "sync")
@pytest.mark.parametrize(("options", "outcome"), [({}, "cancelled"), ({"atomic": True}, "succeeded")])
def test_an_inline_job_that_returns_is_cancelled_unless_its_success_is_stored(jobs, caplog, options, outcome):
    sent = jobs.dispatch(register_cancelled(jobs, lambda: None, **options)())
    drain(jobs)

    assert "ERROR" not in caplog.text
    assert jobs.find_job(sent).outcome == outcome


@on(*QUEUED)
@pytest.mark.parametrize(("end", "status"), [("commit", CancelStatus.STOPPING), ("rollback", CancelStatus.DISCARDED)])
def test_the_request_follows_the_transaction(shop, jobs, end, status):
    sent, reservation = jobs.dispatch(Note("a")), pop_one(jobs.driver())
    add(shop, "changed")

    result = jobs.cancel(sent, running=True)
    assert read_cancel_request(jobs.driver(), reservation) is None
    getattr(shop.session, end)()

    assert result.status is status
    assert bool(read_cancel_request(jobs.driver(), reservation)) is (end == "commit")


def test_a_running_job_keeps_its_unique_key(shop, jobs):
    unique = register_cancelled(jobs, interrupt, unique=True)
    sent = jobs.dispatch(unique())
    pop_one(jobs.driver())
    add(shop, "changed")

    jobs.cancel(sent, running=True)

    assert jobs.dispatch(unique()).status is Status.DUPLICATE
    shop.session.rollback()


@on("sqlite", "redis")
@pytest.mark.parametrize("source", ["error", "log"])
def test_a_request_lost_after_the_commit_is_pushed_again(shop, jobs, source, caplog, tmp_path):
    sent, reservation = jobs.dispatch(Note("a")), pop_one(jobs.driver())
    add(shop, "changed")
    jobs.cancel(sent, running=True)
    with pytest.MonkeyPatch.context() as patch:
        lose_connection(patch, jobs, "write_notes")
        with pytest.raises(PushFailed) as caught:
            shop.session.commit()

    if source == "error":
        jobs.push_again(caught.value)
    else:
        (tmp_path / "log").write_text(caplog.text)
        assert "1 cancelled" in command(shop, "push-again", str(tmp_path / "log"))

    assert read_cancel_request(jobs.driver(), reservation)


@pytest.mark.parametrize("method", ["cancel", "find_note"])
def test_after_an_outage_the_next_worker_cancels_the_job_without_running_it(shop, jobs, method, travel):
    def begin_outage():
        lose_connection(patch, jobs, method)
        interrupt()

    sent = jobs.dispatch(register_cancelled(jobs, begin_outage, max_attempts=1)())
    with pytest.MonkeyPatch.context() as patch:
        jobs.work_one()
    travel(60)

    assert str(jobs.work_one()) == "cancelled"
    assert (jobs.find_job(sent).outcome, shop.noted) == ("cancelled", ["stopping"])


@pytest.fixture
def failed_ids(jobs):
    """The ids of a stopped job and of an ordinary failed job."""

    @jobs.task("stopped")
    def stopped():
        jobs.stop(current_job.id)
        current_job.release()

    @jobs.task("broken")
    def broken():
        current_job.fail("broken")

    jobs.dispatch_many([stopped(), broken()])
    return [result.id for result in drain(jobs)]


@on(*STORES)
def test_retry_all_mentions_stopped_jobs(shop, failed_ids):
    assert command(shop, "retry", "--all").endswith("2 retried. This includes 1 stopped job.\n")


def test_a_retry_counts_only_the_stopped_jobs_that_it_selects(shop, failed_ids):
    assert command(shop, "retry", "--name", "broken").endswith("1 retried.\n")
    assert json.loads(command(shop, "retry", "--all", "--json"))["stopped"] == 1


@pytest.mark.parametrize("search", [None, "", "stopped"])
def test_the_dashboard_mentions_stopped_jobs(shop, jobs, failed_ids, search):
    shop.app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    selection = select_failed(jobs.driver(), text=search or "")
    form = {"id": failed_ids} if search is None else {"all": "1", "selection": str(selection)}
    client, url = shop.app.test_client(), "/ops/jobs/retry"

    redirect = client.post(url, data=form, headers={"Authorization": "Bearer x"})
    response = client.get(urljoin(url, redirect.location))

    assert "This includes 1 stopped job." in response.text
