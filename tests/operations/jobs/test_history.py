"""Every job that ends has a stored outcome, and jobs are found by their rows and tags."""

import uuid
from datetime import datetime
from decimal import Decimal

import pytest
import sqlalchemy as sa
from flask import g
from sqlalchemy.orm import make_transient_to_detached

from flask_jobs import CapabilityMissing, CheckpointError, InvalidArgument, Job, current_job
from tests.support.apps import Note, Order, Ship, noted
from tests.support.stores import DAY, EVERYWHERE, QUEUED, SQL, add, command, drain, on, warnings_in


def add_order(shop):
    order = add(shop, "new")
    shop.session.commit()
    return order


@pytest.fixture
def order(shop):
    return add_order(shop)


@pytest.fixture
def refund(jobs):
    return jobs.task("refund", max_attempts=1)(lambda order: 1 / 0)


def ids(found):
    return [job.id for job in found]


@on(*QUEUED)
def test_each_way_to_end_is_known_for_days(shop, jobs, order, refund, travel):
    skip = jobs.task("skip")(lambda order: current_job.delete())
    sent = {
        "succeeded": jobs.dispatch(Ship(order)),
        "expired": jobs.dispatch(Ship(order), expires=1),
        "cancelled": jobs.dispatch(Ship(order)),
        "skipped": jobs.dispatch(skip(order)),
        "forgotten": jobs.dispatch(refund(order)),
        "failed": jobs.dispatch(refund(order)),
        None: jobs.dispatch(Ship(order), delay=30 * DAY),
    }
    jobs.dispatch(Ship(add_order(shop)))
    jobs.cancel(sent["cancelled"])
    travel(5)
    drain(jobs)
    jobs.driver().forget(sent["forgotten"].id)
    travel(6 * DAY)

    found = list(jobs.find_jobs(order))
    assert [(job.outcome, job.id) for job in found] == [(outcome, job.id) for outcome, job in reversed(sent.items())]
    assert found == [jobs.find_job(job.id) for job in found] == list(jobs.find_jobs(f"order:{order.id}"))
    assert [job.outcome for job in jobs.find_jobs(order, of=refund)] == ["failed", "forgotten"]
    assert ids(jobs.find_jobs(order, state="failed")) == [sent["failed"].id]
    assert jobs.find_job(uuid.uuid4()) is None


@on(*EVERYWHERE)
def test_a_running_job_is_found_by_a_nested_row(jobs, order):
    seen = []
    look = jobs.task("look")(lambda data: seen.extend(jobs.find_jobs(data["orders"][0])))
    jobs.dispatch(look({"orders": [order, order]}))
    jobs.dispatch(Note(order.id))
    drain(jobs)

    assert [(job.state, job.outcome) for job in seen] == [("running", None)]
    assert [(job.name, job.outcome) for job in jobs.find_jobs(order)] == [("look", "succeeded")]


@on(*QUEUED)
def test_every_id_of_a_retried_job_leads_to_its_latest_run(jobs, order, refund):
    known = [jobs.dispatch(refund(order)).id]
    drain(jobs)
    for _ in range(2):
        known.append(jobs.retry(known[0]))
        drain(jobs)

    assert {(job.id, job.outcome) for job in map(jobs.find_job, known)} == {(known[2], "failed")}
    assert ids(jobs.find_jobs(order)) == [known[2]]


@on(*QUEUED)
def test_later_jobs_name_their_workflow_and_the_failure_that_blocks_them(jobs, order, refund):
    chain = jobs.chain([Note("first"), refund(order), Ship(order)])
    batch = jobs.batch([refund(order)], then=Ship(order), allow_failures=True)
    assert [job.blocked_by for job in jobs.find_jobs(order, of=Ship)] == [None, None]

    drain(jobs)

    then, link = jobs.find_jobs(order, state="waiting")
    assert (link.name, link.chain, link.blocked_by) == ("ship", chain.chain, chain.job_ids[1])
    assert (then.name, then.batch, then.blocked_by) == ("ship", batch.id, batch.job_ids[0])
    assert jobs.find_chain(chain.chain).job_ids == list(chain.job_ids)
    with pytest.raises(CheckpointError, match="without its job ids"):
        list(jobs.find_batch(batch.id).job_ids)


@on(*QUEUED)
def test_a_link_that_never_ran_has_the_outcome_of_its_chain(jobs, order, refund):
    flushed = jobs.chain([Note("first"), refund(order), Ship(order)])
    succeeded = jobs.chain([Note("only")], catch=Ship(order))
    drain(jobs)
    jobs.retry(flushed.job_ids[1])
    drain(jobs)
    jobs.driver().flush()

    outcomes = {job.id: job.outcome for job in jobs.find_jobs(order)}
    assert (outcomes[flushed.job_ids[2]], outcomes[succeeded.callback_ids["catch"]]) == ("forgotten", "skipped")


@on(*QUEUED)
@pytest.mark.parametrize("deferred", ["nothing", "cancellation", "dispatch"])
def test_cancelling_from_the_list_leaves_no_waiting_job(shop, jobs, order, deferred):
    if deferred == "dispatch":
        order.state = "paid"
    jobs.dispatch(Ship(order), delay=DAY)
    jobs.chain([Ship(order), Ship(order)])
    jobs.chain([Note("link"), Ship(order), Note("after"), Ship(order)], catch=Ship(order))
    jobs.batch([Note("member"), Ship(order)], then=Ship(order), finally_=Note("finally"))
    if deferred == "cancellation":
        order.state = "cancelled"

    cancellations = [jobs.cancel(job.id) for job in jobs.find_jobs(order, state="waiting")]
    shop.session.commit()

    assert [each.status.value for each in cancellations] == ["cancelled"] * 8
    assert list(jobs.find_jobs(order, state="waiting")) == []
    drain(jobs)
    assert sorted(noted(shop.app)) == ["finally", "link", "member"]


@on("fake")
def test_callbacks_are_listed_before_the_members_that_would_start_them(jobs, order):
    batch = jobs.batch([Ship(order)], then=Ship(order))

    assert ids(jobs.find_jobs(order, state="waiting")) == [batch.callback_ids["then"], *batch.job_ids]


@on(*QUEUED)
def test_a_tenant_finds_only_its_own_jobs(jobs, order):
    jobs.carry("tenant", lambda: g.tenant, lambda tenant: setattr(g, "tenant", tenant), scope=True)
    sent = {}
    for g.tenant in ("acme", "globex", None):
        done = jobs.dispatch(Ship(order))
        drain(jobs)
        sent[g.tenant] = [jobs.dispatch(Ship(order), delay=DAY).id, done.id]

    for g.tenant, own in sent.items():
        assert ids(jobs.find_jobs(order)) == own


@on("fake")
def test_a_carried_value_without_a_declared_scope_warns_once(jobs, order, caplog):
    jobs.carry(f"site-{uuid.uuid4().hex}", lambda: "eu", print)
    jobs.find_jobs(order)
    jobs.find_jobs(order)

    assert ["scope=True" in message for message in warnings_in(caplog)] == [True]


@on(*QUEUED)
def test_only_a_missing_commit_reads_as_discarded(shop, jobs, order, travel):
    done = jobs.dispatch(Ship(order), id=uuid.uuid4())
    drain(jobs)
    travel(1)
    order.state = "paid"
    rolled_back = jobs.dispatch(Ship(order))
    shop.session.rollback()
    order.state = "paid"
    lost = jobs.dispatch(Ship(order))
    jobs.dispatch(Ship(order), id=done.id)
    shop.session.close()

    assert [(job.id, job.outcome) for job in jobs.find_jobs(order)] == [(lost.id, "discarded"), (done.id, "succeeded")]
    assert jobs.find_job(rolled_back.id) is None
    assert "1 discarded" in command(shop, "status")


@on(*QUEUED)
def test_a_job_whose_result_has_expired_is_listed_but_has_no_status(store, jobs, order, travel):
    sent = jobs.dispatch(Ship(order), keep_result=60)
    drain(jobs)
    travel(DAY)
    jobs.driver().delete_old_records()
    if store in SQL:  # a new driver prunes the remembered ids
        jobs.close()
        jobs.dispatch(Note("later"))
        drain(jobs)

    assert jobs.find_job(sent) is None
    assert [job.outcome for job in jobs.find_jobs(order)] == ["succeeded"]


@on("fake")
def test_tags_are_indexed_and_sensitive_rows_are_not(shop, jobs, order):
    @jobs.register("merge")
    class Merge(Job):
        sensitive = ("secret",)

        def __init__(self, public, secret):
            self.public, self.secret = public, secret

        def tags(self):
            return ["campaign:spring"]

        def handle(self):
            pass

    sent = jobs.dispatch(Merge(order, [secret := add_order(shop)]))

    assert ids(jobs.find_jobs(order)) == ids(jobs.find_jobs(tag="campaign:spring")) == [sent.id]
    assert ids(jobs.find_jobs(secret)) == []


@on("fake")
def test_rows_beyond_the_hundredth_are_reported(shop, jobs, caplog):
    orders = [add(shop, number) for number in range(101)]
    shop.session.commit()
    jobs.dispatch(jobs.task(f"many-{uuid.uuid4().hex}")(lambda orders: None)(orders))

    assert [len(ids(jobs.find_jobs(order))) for order in orders[99:]] == [1, 0]
    assert ["more than 100 rows" in message for message in warnings_in(caplog)] == [True]


@on("fake")
def test_jobs_with_chosen_ids_are_listed_by_time_even_for_a_deleted_row(shop, jobs, order, travel):
    sent = []
    for number in range(5):
        sent.insert(0, jobs.dispatch(Ship(order), id=uuid.uuid5(uuid.NAMESPACE_URL, str(number))).id)
        travel(1)
    shop.session.delete(order)
    shop.session.commit()

    assert ids(jobs.find_jobs(order)) == sent


@on("fake")
@pytest.mark.parametrize(
    "arguments",
    [{}, {"row": 7}, {"row": "ordr:7"}, {"tag": 7}, {"row": "order:7", "tag": "a"}, {"tag": "a", "state": "succeeded"}],
)
def test_a_mistaken_search_raises_instead_of_finding_nothing(jobs, arguments):
    with pytest.raises(InvalidArgument):
        jobs.find_jobs(**arguments)


def test_without_a_history_no_outcome_is_guessed(open_store):
    shop = open_store(JOBS_CONNECTIONS={"database": {"keep_history": 0}})
    sent = shop.jobs.dispatch(Ship(order := add_order(shop)))
    drain(shop.jobs)

    assert (shop.jobs.find_job(sent).state, shop.jobs.find_job(sent).outcome) == ("ended", None)
    with pytest.raises(CapabilityMissing, match="keep_history"):
        shop.jobs.find_jobs(order)


def test_a_broker_keeps_the_history_as_long_as_its_store(open_store):
    broker = {"driver": "rabbitmq", "url": "amqp://127.0.0.1:1", "store": "database"}
    shop = open_store(JOBS_CONNECTIONS={"database": {"keep_history": 30 * DAY}, "broker": broker})

    assert shop.jobs.driver("broker").keep_history == 30 * DAY


@on("fake")
@pytest.mark.parametrize(
    "keys",
    [
        (Decimal("2.5"), Decimal("2.50")),
        (20, Decimal("20.00")),
        (datetime.fromisoformat("2030-01-01T12:00+02:00"), datetime.fromisoformat("2030-01-01T10:00Z")),
    ],
)
def test_a_row_is_found_by_any_form_of_its_key(jobs, keys):
    given, loaded = rows = [Order(id=key) for key in keys]
    for row in rows:
        make_transient_to_detached(row)
    sent = jobs.dispatch(Ship(given))

    assert ids(jobs.find_jobs(loaded)) == [sent.id]


def test_a_discarded_job_does_not_reopen_a_closed_driver(shop, jobs, order):
    order.state = "paid"
    jobs.dispatch(Ship(order))
    driver, opened = jobs.driver(), []
    jobs.close()
    sa.event.listen(driver.engine, "connect", lambda *arguments: opened.append(arguments))

    shop.session.close()

    assert opened == []
