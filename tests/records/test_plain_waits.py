"""With `wait`, a job does what it would do if its waits blocked. `sleep` also retries a step, and says so."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import pytest
import sqlalchemy as sa
from flask import current_app
from sqlalchemy.orm.exc import DetachedInstanceError

from flask_jobs import CheckpointError, JobInterrupted, current_job
from tests.records.test_caught_errors import Declined, Gateway, fail_with
from tests.records.test_changed_retry_loops import pass_days
from tests.support.apps import Order
from tests.support.stores import DAY, EVERYWHERE, QUEUED, add, change_elsewhere, drain, on, warnings_in


class Service:
    """Logs each call with its day, and refuses the first calls of some labels."""

    def __init__(self, **refusals):
        self.day, self.calls, self.refusals = 0, [], refusals

    def call(self, label, detail=""):
        self.calls.append(f"{self.day} {label}{detail}")
        self.refusals[label] = self.refusals.get(label, 0) - 1
        if self.refusals[label] >= 0:
            raise Declined(402)

    def is_ready(self):
        self.call("status")
        return self.day == 2

    async def is_ready_async(self):
        await asyncio.sleep(0)
        return self.is_ready()


@pytest.fixture
def finish(jobs, travel, caplog):
    """Runs a function as a job that is also woken early each day, and returns the service's calls."""

    def run(body, service, outcome="succeeded"):
        sent = jobs.dispatch(jobs.task("program")(body)())
        while not jobs.find_job(sent).has_ended:
            assert service.day < 50
            drain(jobs)
            jobs.run_now(sent)
            drain(jobs)
            travel(DAY + 60)
            service.day += 1
        assert jobs.find_job(sent).outcome == outcome
        assert [each.getMessage() for each in caplog.records if each.name.startswith("flask_jobs.records")] == []
        return service.calls

    return run


def insist(service, label):
    while True:
        with suppress(Declined):
            return current_job.step(label, service.call, label)
        current_job.wait("back off", DAY)


@on(*QUEUED)
@pytest.mark.parametrize("waits", [2, 3])
@pytest.mark.parametrize("name", ["charge", "charge {}"])
def test_each_try_is_one_call_with_its_own_arguments(finish, waits, name):
    service = Service(card=9)

    def collect():
        for number in range(3):
            with suppress(Declined):
                return current_job.step(name.format(number), service.call, "card", number)
            if number < waits:
                current_job.wait("back off", DAY)
        return current_job.step("suspend", service.call, "suspend")

    assert finish(collect, service) == ["0 card0", "1 card1", "2 card2", f"{waits} suspend"]


@on(*QUEUED)
def test_a_monitor_counts_its_failures(finish):
    service = Service(ping=2)

    def monitor():
        failures = 0
        for _ in range(4):
            failures += 1
            with suppress(Declined):
                current_job.step("ping", service.call, "ping")
                failures = 0
            if failures == 2:
                current_job.step("alert", service.call, "alert")
            current_job.wait("interval", DAY)

    assert finish(monitor, service) == ["0 ping", "1 ping", "1 alert", "2 ping", "3 ping"]


@on(*QUEUED)
def test_retrying_a_compensation_does_not_revive_its_step(finish):
    service = Service(ship=1, refund=2)

    def fulfil():
        try:
            current_job.step("ship", service.call, "ship")
        except Declined as error:
            insist(service, "refund")
            current_job.fail(error)

    assert finish(fulfil, service, "failed") == ["0 ship", "0 refund", "1 refund", "2 refund"]


@on(*QUEUED)
def test_steps_and_pages_share_the_name_of_their_back_off(finish):
    service = Service(a=1, p0=2, p2=1, z=1)

    def copy():
        insist(service, "a")
        cursor = current_job.cursor("pages", start=0)
        for page in range(cursor.value, 3):
            insist(service, f"p{page}")
            cursor.commit(page + 1)
        insist(service, "z")

    assert finish(copy, service) == ["0 a", "1 a", "1 p0", "2 p0", "3 p0", "3 p1", "3 p2", "4 p2", "4 z", "5 z"]


@on(*QUEUED)
@pytest.mark.parametrize("is_async", [False, True])
def test_a_polling_loop_keeps_its_names(jobs, finish, is_async):
    service = Service()
    remind = jobs.task("remind")(lambda text: service.call(text))

    def remind_and_wait():
        current_job.step("remind", jobs.dispatch, remind("mail"))
        current_job.wait("interval", DAY)

    def poll():
        while not current_job.step("status", lambda: bool(service.is_ready())):
            remind_and_wait()

    async def poll_async():
        while not await current_job.step("status", service.is_ready_async):
            remind_and_wait()

    calls = finish(poll_async if is_async else poll, service)

    assert calls == ["0 status", "0 mail", "1 status", "1 mail", "2 status"]


@on(*QUEUED)
@pytest.mark.parametrize("is_error", [True, False])
def test_a_loop_that_outgrows_the_record_fails_without_an_extra_call(jobs, travel, is_error):
    service = Service()

    def fetch():
        service.call("fetch")
        return fail_with(OSError("x" * 20_000)) if is_error else "x" * 20_000

    @jobs.task("poll")
    def poll():
        while True:
            with suppress(OSError):
                current_job.step("fetch", fetch)
            current_job.wait("interval", DAY)

    sent = jobs.dispatch(poll())
    pass_days(jobs, travel, 6)

    assert len(service.calls) == 4
    assert "exceed 64 KiB" in jobs.find_job(sent).error


@dataclass
class Request:
    number: int


class Incomparable:
    __hash__ = None

    def __eq__(self, other):
        raise AssertionError("compared")


def make_cycle(number):
    members = [number]
    members.append(members)
    return members


INCOMPARABLE = [Incomparable(), Incomparable()]

ARGUMENTS = {
    "numbers with one hash": lambda number: -1 - number,
    "incomparable": INCOMPARABLE.__getitem__,
    "text": str,
    "wide": lambda number: [*range(500), number],
    "deep": lambda number: {"a": [{"b": [{"c": (number,)}]}]},
    "dataclass": Request,
    "closure": lambda number: lambda: number,
    "proxy": lambda number: (current_app, number),
    "cycle": make_cycle,
}


@on(*EVERYWHERE)
@pytest.mark.parametrize("kind", [*ARGUMENTS, "row"])
def test_only_the_same_call_may_repeat_a_name(shop, jobs, kind):
    service, orders = Service(), [add(shop, "a"), add(shop, "b")]
    shop.session.commit()

    @jobs.task("loop")
    def loop(orders):
        build = ARGUMENTS.get(kind, orders.__getitem__)
        for number in (0, 0, 1):
            current_job.step("send", lambda argument: service.call("send"), build(number))

    with pytest.raises(CheckpointError, match="Put the item's key"):  # noqa: PT012  # `sync` raises at the dispatch
        jobs.dispatch(loop(orders))
        raise jobs.work_one().error

    assert len(service.calls) == 2


@on("fake")
def test_identical_steps_over_a_live_query_warn_and_fail_a_test(shop, jobs, caplog):
    unpacked = sa.select(Order).filter_by(state="new")

    @jobs.task("pack")
    def pack():
        for _ in shop.session.scalars(unpacked).all():
            current_job.step("pack", lambda: setattr(shop.session.scalar(unpacked), "state", "packed"))
            current_job.wait("rest", DAY)

    def run(**options):
        shop.session.execute(sa.delete(Order))
        shop.session.add_all(Order(state="new") for _ in range(3))
        shop.session.commit()
        with jobs.fake() as queue:
            jobs.dispatch(pack())
            queue.drain(travel=True, **options)

    run()
    assert "must come back to where it paused" in caplog.text
    with pytest.raises(AssertionError, match="must come back to where it paused"):
        run(resume=True)


@pytest.mark.parametrize("rows", [2, 4])
def test_a_simulated_yield_finds_identical_steps_over_a_shrinking_list(jobs, rows):
    unpacked = list(range(rows))

    @jobs.task("pack")
    def pack():
        for _ in unpacked.copy():
            current_job.step("pack", unpacked.pop)

    with pytest.raises(AssertionError, match="must come back to where it paused"):
        jobs.run(pack(), resume=True).assert_done()


@pytest.mark.parametrize(("commits_last", "mailed"), [(True, [0, 1, 2]), (False, [])])
def test_a_yield_skips_what_follows_the_commit_of_a_cursor(jobs, commits_last, mailed):
    sent = []

    @jobs.task("mail")
    def mail():
        cursor = current_job.cursor("pages", start=0)
        for page in range(cursor.value, 3):
            if not commits_last:
                cursor.commit(page + 1)
            current_job.step(f"mail {page}", sent.append, page)
            cursor.commit(page + 1)

    jobs.run(mail(), resume=True).assert_done()

    assert sent == mailed


@on(*QUEUED)
@pytest.mark.parametrize("ending", ["error", "manual retry", "crash", "release"])
def test_a_retry_that_returns_before_its_completed_step_warns(shop, jobs, caplog, ending):
    order = add(shop, "new")
    shop.session.commit()
    endings = {
        "error": lambda: fail_with(OSError()),
        "manual retry": lambda: current_job.fail("no carrier"),
        "crash": lambda: fail_with(JobInterrupted("crash")),
        "release": lambda: current_job.release(0),
    }

    @jobs.task("fulfil", backoff=0)
    def fulfil(order):
        if order.state != "paid":
            current_job.step("charge", setattr, order, "state", "paid")
            current_job.step("ship", endings[ending])

    sent = jobs.dispatch(fulfil(order))
    jobs.work_one()
    if ending == "manual retry":
        jobs.retry(sent.id)
    jobs.work_one().assert_done()

    assert caplog.text.count("skipped its completed step 'charge'") == 1


@on(*QUEUED)
@pytest.mark.parametrize(
    "read", [lambda order: order.state, lambda order: current_job.step("read", getattr, order, "state")]
)
def test_a_row_that_was_deleted_during_a_wait_is_named(shop, jobs, travel, read):
    order = add(shop, "new")
    shop.session.commit()
    label = f"#{order.id} was deleted"

    @jobs.task("follow-up", max_attempts=1)
    def follow_up(order):
        current_job.wait("pause", DAY)
        read(order)

    sent = jobs.dispatch(follow_up(order))
    pass_days(jobs, travel, 1)
    change_elsewhere(shop, sa.delete(Order))

    assert type(jobs.work_one().error) is DetachedInstanceError
    assert label in jobs.find_job(sent).error


@on(*QUEUED)
@pytest.mark.parametrize(("pause", "calls", "warnings"), [("wait", 2, 0), ("sleep", 4, 1)])
def test_only_sleep_retries_and_it_warns_once(jobs, travel, caplog, pause, calls, warnings):
    gateway = Gateway()

    @jobs.task("collect")
    def collect():
        for key in "ab":
            with suppress(Declined):
                current_job.step(key, gateway.charge)
            getattr(current_job, pause)(f"after {key}", DAY)

    jobs.dispatch(collect())
    pass_days(jobs, travel, 3)

    assert gateway.calls == calls
    assert ["current_job.wait()" in each for each in warnings_in(caplog)] == [True] * warnings


@on("fake")
@pytest.mark.parametrize(("pause", "warnings"), [("wait", 0), ("sleep", 1)])
def test_a_retry_loop_passes_with_resume(jobs, caplog, pause, warnings):
    gateway = Gateway(refusals=2)

    @jobs.task("collect", keep_result=DAY)
    def collect():
        while True:
            with suppress(Declined):
                return current_job.step("charge", gateway.charge)
            getattr(current_job, pause)("back off", DAY)

    with jobs.fake() as queue:
        sent = jobs.dispatch(collect())
        queue.drain(resume=True, travel=True)
        assert jobs.find_job(sent).value == "charged"

    assert (gateway.calls, len(warnings_in(caplog))) == (3, warnings)


@on(*QUEUED)
@pytest.mark.parametrize("refusals", [0, 1])
@pytest.mark.parametrize(("before", "after"), [("sleep", "wait"), ("wait", "sleep")])
def test_a_deploy_keeps_the_deadline_and_the_stored_retry(jobs, travel, before, after, refusals):
    gateway, pause = Gateway(refusals=refusals), before

    @jobs.task("collect", keep_result=DAY)
    def collect():
        with suppress(Declined):
            current_job.step("charge", gateway.charge)
        getattr(current_job, pause)("gap", 2 * DAY)

    sent = jobs.dispatch(collect())
    drain(jobs)
    travel(DAY)
    pause = after
    jobs.run_now(sent)
    drain(jobs)
    assert not jobs.find_job(sent).has_ended
    travel(DAY + 60)
    drain(jobs)

    assert (jobs.find_job(sent).outcome, gateway.calls) == ("succeeded", 1 + refusals * (before == "sleep"))
