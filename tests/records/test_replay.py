"""A job's effects do not depend on how often it is woken, or the library says why they do."""

import datetime as dt
import math
from contextlib import suppress

import pytest
import sqlalchemy as sa

from flask_jobs import (
    CheckpointError,
    InvalidArgument,
    JobInterrupted,
    Limit,
    RateLimited,
    Skip,
    WithoutOverlapping,
    current_job,
)
from flask_jobs.dispatch.results import Batch, Dispatched, Status
from tests.support.apps import Note, Order, note
from tests.support.stores import (
    DAY,
    QUEUED,
    SQL,
    add,
    change_elsewhere,
    committed,
    drain,
    on,
    wait_for_ever,
    wake,
    warnings_in,
)

WAITS = {
    "sleep": lambda: current_job.sleep("pause", DAY),
    "check": lambda: current_job.wait_until("pause", bool, timeout=DAY),
}


@pytest.fixture
def order(shop):
    return shop.add_order()


@pytest.fixture
def a_day_later(jobs, travel):
    def run():
        travel(DAY + 60)
        return drain(jobs)

    return run


def assert_one_warning(caplog, text):
    assert [text in each for each in warnings_in(caplog)] == [True], caplog.text


def guarded(jobs, wait, **options):
    @jobs.task("fulfil", **options)
    def fulfil(order):
        if order.state != "new":
            return
        current_job.step("invoice", setattr, order, "state", "invoiced")
        wait()
        current_job.step("ship", note, "ship")

    return fulfil


# The path


@on(*QUEUED)
@pytest.mark.parametrize("keep_result", [None, 60])
@pytest.mark.parametrize("wait", WAITS)
def test_a_guard_that_the_job_itself_trips_is_reported(jobs, order, a_day_later, caplog, wait, keep_result):
    jobs.dispatch(guarded(jobs, WAITS[wait], keep_result=keep_result)(order))
    drain(jobs)

    a_day_later()[0].assert_done()

    assert_one_warning(caplog, "did not reach its unfinished wait 'pause'")


def test_a_guard_that_trips_after_a_yield_is_reported(jobs, order, caplog, use_half_the_timeout):
    jobs.dispatch(guarded(jobs, use_half_the_timeout, timeout=60)(order))

    drain(jobs)

    assert_one_warning(caplog, "did not reach 'ship', where it had yielded")


def test_a_yield_in_a_loop_inside_a_step_is_no_other_path(jobs, caplog):
    def copy():
        cursor = current_job.cursor("pages", start=0)
        while cursor.value < 2:
            cursor.commit(cursor.value + 1)

    jobs.run(jobs.task("export")(lambda: current_job.step("copy", copy))(), resume=True).assert_done()

    assert warnings_in(caplog) == []


@pytest.mark.parametrize("place", ["top", "bottom"])
@pytest.mark.parametrize("work", ["step", "commit", "dispatch"])
@pytest.mark.parametrize("yields", [False, True])
def test_work_after_the_commit_of_a_loop_is_reported(shop, jobs, caplog, use_half_the_timeout, place, work, yields):
    def notify(page):
        current_job.step(f"notify {page}", int) if work == "step" else EFFECTS[work](shop)

    @jobs.task("pages", timeout=60)
    def pages():
        cursor = current_job.cursor("pages", start=0)
        for page in range(cursor.value, 3 if yields else 10):
            if place == "top":
                notify(page)
            if yields and page == 2:
                use_half_the_timeout()
            cursor.commit(page + 1)
            if place == "bottom":
                notify(page)

    jobs.run(pages()).assert_done()

    assert ("resumes past that work" in caplog.text) is (place == "bottom")


def test_a_job_does_not_yield_once_its_cursor_is_back_at_the_start(shop, jobs):
    @jobs.task("pages")
    def pages():
        cursor = current_job.cursor("token", start=None)
        while len(shop.noted) < 9:
            note(cursor.value)
            cursor.commit({None: "b", "b": "c", "c": None}[cursor.value])
            if cursor.value is None:
                break
        current_job.step("report", note, "report")

    jobs.run(pages(), resume=True).assert_done()

    assert shop.noted == [None, "b", "c", "report"]


def test_a_page_that_does_not_move_its_cursor_is_reported_as_repeated(shop, jobs, caplog):
    @jobs.task("pages")
    def pages():
        cursor = current_job.cursor("page", start=0)
        add(shop, "last page")
        cursor.commit(1)
        wait_for_ever()

    wake(jobs, jobs.dispatch(pages()), 2)

    assert_one_warning(caplog, "commits or dispatches")


def run_resuming(jobs, job, helper):
    with jobs.fake() as queue:
        if helper == "run":
            return jobs.run(job, resume=True)
        jobs.dispatch(job)
        return queue.drain(resume=True, travel=True)[0]


@pytest.mark.parametrize("helper", ["run", "drain"])
@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("action", ["return", "end", "run the step 'ship'"])
def test_a_guard_that_the_job_itself_trips_fails_a_test(shop, jobs, order, helper, wait, action):
    @jobs.task("fulfil")
    def fulfil(order):
        if order.state == "new":
            current_job.step("invoice", setattr, order, "state", "invoiced")
            WAITS[wait]()
        elif action == "return":
            return
        elif action == "end":
            current_job.delete()
        current_job.step("ship", note, "ship")

    with pytest.raises(AssertionError, match=f"went on to {action}"):
        run_resuming(jobs, fulfil(order), helper)
    assert shop.noted == []


def test_a_sleep_that_the_jobs_own_commit_bypasses_is_reported(shop, jobs, a_day_later, caplog):
    @jobs.task("welcome")
    def welcome(order):
        if order.state == "new":
            order.state = "welcomed"
            shop.session.commit()
            WAITS["sleep"]()
            current_job.step("send", note, "sent")
        current_job.step("end", int)

    with pytest.raises(AssertionError, match="did not reach"):
        jobs.run(welcome(shop.add_order()), resume=True)
    wake(jobs, jobs.dispatch(welcome(shop.add_order())))
    a_day_later()

    assert "did not reach its unfinished wait" in caplog.text


def test_a_test_without_resume_does_not_replay(jobs, order):
    jobs.run(guarded(jobs, wait_for_ever)(order)).assert_released()


def test_the_replay_of_a_test_accepts_harmless_code_and_uses_no_limit_or_check(shop, jobs, order):
    jobs.limiter("once", lambda job: Limit.per_day(1))

    @jobs.task("fine", middleware=[RateLimited("once"), WithoutOverlapping()])
    def fine(order):
        note("top")
        order.state = "waiting"
        shop.session.commit()
        current_job.wait_until("paid", lambda: note("check"), timeout=DAY)

    jobs.run(fine(order), resume=True).assert_released()

    assert shop.noted == ["top", "check", "top"]


def test_a_test_accepts_a_loop_over_a_shrinking_query_whose_steps_are_named_by_key(shop, jobs, caplog):
    for _ in range(3):
        shop.add_order()

    @jobs.task("ship-all")
    def ship_all():
        for order in shop.session.scalars(sa.select(Order).filter_by(state="new").order_by(Order.id)).all():
            current_job.step(f"ship {order.id}", setattr, order, "state", "shipped")

    jobs.run(ship_all(), resume=True).assert_done()

    assert committed(shop) == ["shipped"] * 3
    assert ["skipped its completed step" in each for each in warnings_in(caplog)] == [True]


@on(*QUEUED)
@pytest.mark.parametrize(("event", "noted"), [("paid", ["invoice", "ship"]), ("cancelled", ["invoice"])])
def test_a_guard_that_an_outside_event_trips_still_succeeds(shop, jobs, order, caplog, event, noted):
    @jobs.task("fulfil")
    def fulfil(order):
        if order.state == "cancelled":
            return
        if order.state != "paid":
            current_job.step("invoice", note, "invoice")
            wait_for_ever()
        current_job.step("ship", note, "ship")

    wake(jobs, jobs.dispatch(fulfil(order)))
    change_elsewhere(shop, sa.update(Order).values(state=event))
    jobs.work_one().assert_done()

    assert shop.noted == noted
    assert_one_warning(caplog, "did not reach")


def test_a_woken_job_can_delete_itself_without_a_warning(jobs, caplog):
    task = jobs.task("leave")(lambda: current_job.delete() if current_job.is_resumed else wait_for_ever())

    wake(jobs, jobs.dispatch(task()), 2)[-1].assert_skipped()

    assert warnings_in(caplog) == []


@on(*QUEUED)
@pytest.mark.parametrize(
    ("deployed", "days"), [(["new", "week"], 7), (["week", "new"], 8), (["long", "week"], 10), (["new"], 2), ([], 1)]
)
def test_a_deploy_fails_no_job_and_keeps_a_running_deadline(jobs, travel, a_day_later, deployed, days):
    lengths, names = {"new": 1, "week": 7, "long": 9}, ["week"]
    task = jobs.task("sleeper")(lambda: [current_job.sleep(name, lengths[name] * DAY) for name in names])
    wake(jobs, sent := jobs.dispatch(task()))
    names[:] = deployed

    for _ in range(days - 1):
        a_day_later()
    assert not jobs.find_job(sent).has_ended

    a_day_later()[-1].assert_done()


@on(*QUEUED)
def test_a_loop_can_sleep_at_the_bottom(shop, jobs, a_day_later, caplog):
    @jobs.task("stages")
    def stages():
        cursor = current_job.cursor("stage", start=0)
        while cursor.value < 12:
            current_job.step(f"stage {cursor.value}", note, cursor.value)
            cursor.commit(cursor.value + 1)
            current_job.sleep(f"pause {cursor.value}", DAY)

    jobs.dispatch(stages())
    results = [result for _ in range(13) for result in a_day_later()]

    results[12].assert_done()
    assert (shop.noted, warnings_in(caplog)) == (list(range(12)), [])


@on(*QUEUED)
@pytest.mark.parametrize("wait", WAITS)
def test_a_new_row_for_a_finished_loop_fails_only_a_job_that_awaits_a_condition(shop, jobs, a_day_later, wait):
    rows = [1]

    @jobs.task("campaign")
    def campaign():
        cursor = current_job.cursor("rows", start=0)
        while cursor.value < len(rows):
            cursor.commit(cursor.value + 1)
        WAITS[wait]()

    wake(jobs, jobs.dispatch(campaign()))
    rows.append(2)
    (result,) = a_day_later()

    result.assert_done() if wait == "sleep" else result.assert_failed_with(CheckpointError, "last key in a step")


@on(*QUEUED)
def test_a_sleep_whose_name_keeps_changing_fails_the_job(jobs, a_day_later):
    numbers = iter(range(99))
    jobs.dispatch(jobs.task("renaming")(lambda: current_job.sleep(f"pause {next(numbers)}", DAY))())

    results = [result for _ in range(11) for result in a_day_later()]

    results[-1].assert_failed_with(CheckpointError, "10 waits in a row")


def test_a_loop_can_poll_with_one_sleep(shop, jobs, a_day_later, caplog):
    @jobs.task("poll")
    def poll():
        while not shop.noted:
            current_job.sleep("poll", DAY)

    jobs.dispatch(poll())
    for _ in range(3):
        a_day_later()[0].assert_released()
    note("ready")

    a_day_later()[0].assert_done()
    assert warnings_in(caplog) == []


def ship(orders):
    for order in orders:
        order.state = "shipped"


@pytest.mark.parametrize(
    "step",
    [
        lambda name, order: current_job.step(name, setattr, order, "state", "shipped"),
        lambda name, order: current_job.step(name, ship, orders=[order]),
        lambda name, order: current_job.step(name, lambda: ship([order])),
    ],
)
def test_a_step_whose_name_is_reused_for_another_row_is_reported(shop, jobs, a_day_later, caplog, step):
    for _ in range(3):
        shop.add_order()

    @jobs.task("drip")
    def drip():
        orders = shop.session.scalars(sa.select(Order).filter_by(state="new").order_by(Order.id)).all()
        for index, order in enumerate(orders):
            step(f"ship {index}", order)
            current_job.sleep(f"pause {index}", DAY)

    wake(jobs, jobs.dispatch(drip()))
    a_day_later()

    assert_one_warning(caplog, "'ship 0' has run for other rows")


# Effects outside steps

EFFECTS = {
    "commit": lambda shop: (add(shop, "again"), shop.session.commit()),
    "dispatch": lambda shop: shop.jobs.dispatch(Note("again")),
}


def careless(shop, effect, place):
    @shop.jobs.task("careless")
    def task():
        try:
            if place == "before":
                EFFECTS[effect](shop)
            WAITS["check"]()
        finally:
            if place == "finally":
                EFFECTS[effect](shop)

    return task()


@on(*QUEUED)
@pytest.mark.parametrize("place", ["before", "finally"])
@pytest.mark.parametrize("effect", EFFECTS)
def test_a_repeated_effect_is_reported_once(shop, jobs, caplog, effect, place):
    wake(jobs, jobs.dispatch(careless(shop, effect, place)), 3)

    assert_one_warning(caplog, "commits or dispatches")


@pytest.mark.parametrize("helper", ["run", "drain"])
@pytest.mark.parametrize("place", ["before", "finally"])
@pytest.mark.parametrize("effect", EFFECTS)
def test_a_repeated_effect_fails_a_test(shop, jobs, effect, place, helper):
    with pytest.raises(AssertionError, match="commits or dispatches"):
        run_resuming(jobs, careless(shop, effect, place), helper)


@on(*QUEUED)
def test_an_unchanged_assignment_or_a_commit_by_middleware_is_not_reported(shop, jobs, order, caplog):
    class Audit:
        def handle(self, job, call_next):
            EFFECTS["commit"](shop)
            try:
                call_next()
            finally:
                EFFECTS["commit"](shop)

    @jobs.task("fine", middleware=[Audit(), WithoutOverlapping().free_during_waits()])
    def fine(order):
        order.state = "waiting"
        shop.session.commit()
        wait_for_ever()

    wake(jobs, jobs.dispatch(fine(order)), 3)

    assert warnings_in(caplog) == []


@on(*QUEUED)
def test_only_the_check_that_is_met_stores_its_job(shop, jobs):
    numbers = iter(range(3))

    def check():
        jobs.dispatch(Note(number := str(next(numbers))))
        return number == "2"

    wake(jobs, jobs.dispatch(jobs.task("poll")(lambda: current_job.wait_until("ready", check, timeout=DAY))()), 3)

    assert shop.noted == ["2"]


# Calling a job off


def crash_once(shop):
    if not shop.app.config.get("HAS_CRASHED"):
        shop.app.config["HAS_CRASHED"] = True
        raise JobInterrupted("crash")


WORK = {
    "nothing": lambda shop: None,
    "step": lambda shop: current_job.step("begin", int),
    "cursor": lambda shop: current_job.cursor("pages", start=0).commit(1),
    "crash": crash_once,
    **EFFECTS,
}


@on(*QUEUED)
@pytest.mark.parametrize("by", ["batch", "missing row", "skip"])
@pytest.mark.parametrize(("wait", "work"), [("check", "nothing"), *(("sleep", work) for work in WORK)])
def test_a_job_can_be_called_off_if_it_has_only_waited(shop, jobs, order, a_day_later, caplog, by, wait, work):
    is_skipped = []

    @jobs.task("remind", delete_when_missing=True, middleware=[Skip.when(lambda job: bool(is_skipped))])
    def remind(order):
        WORK[work](shop)
        WAITS[wait]()
        note("reminded")

    batch = jobs.batch([remind(order)])
    drain(jobs)
    if by == "batch":
        batch.cancel()
    elif by == "skip":
        is_skipped.append(True)
    else:
        change_elsewhere(shop, sa.delete(Order))
    a_day_later()[0].assert_done()

    is_overruled = (by, wait) == ("skip", "check")
    assert ("reminded" in shop.noted) is (work != "nothing" or is_overruled)
    assert ("Skip does not end it" in caplog.text) is is_overruled


# Carried values


@on("postgresql")
@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize(
    "setting", ["SET LOCAL shop.tenant = 'acme'", "SELECT set_config('shop.tenant', 'acme', true)"]
)
def test_a_carried_setting_holds_in_every_step(shop, jobs, atomic, setting):
    request_ids = []
    jobs.carry("tenant", lambda: "acme", lambda value: shop.session.execute(sa.text(setting)))
    jobs.carry("request", lambda: 1, request_ids.append)

    def look():
        note(shop.session.scalar(sa.text("SELECT current_setting('shop.tenant', true) FROM pg_class LIMIT 1")))

    @jobs.task("tenant", atomic=atomic)
    def task():
        current_job.step("first", look)
        current_job.step("second", look)
        with suppress(ValueError):
            current_job.step("failing", int, "x")
        look()
        current_job.cursor("pages", start=0).commit(1)
        current_job.wait_until("unmet", look, timeout=0)
        look()

    jobs.dispatch(task())
    drain(jobs)[0].assert_done()

    assert (shop.noted, request_ids) == (["acme"] * 5, [1])


def test_a_carried_option_of_the_connection_holds_in_every_step(shop, jobs):
    jobs.carry("tenant", lambda: "acme", lambda value: shop.session.connection(execution_options={"tenant": value}))

    def look():
        note(shop.session.connection().get_execution_options().get("tenant"))

    jobs.run(jobs.task("tenant")(lambda: [current_job.step(name, look) for name in "ab"])()).assert_done()

    assert shop.noted == ["acme"] * 2


# Stored values


@pytest.mark.parametrize(("store", "atomic"), [*((each, False) for each in QUEUED), *((each, True) for each in SQL)])
@pytest.mark.parametrize("is_duplicate", [False, True])
def test_a_stored_dispatch_has_its_final_status(shop, jobs, atomic, is_duplicate):
    render, seen = jobs.task("render", unique="until_processing", queue="other")(lambda: None), []

    def dispatch() -> list[Dispatched]:
        add(shop, "written")
        return [jobs.dispatch(render())]

    @jobs.task("send", atomic=atomic)
    def send():
        (sent,) = current_job.step("render", dispatch)
        seen.append((sent.status, jobs.find_job(sent).has_ended))
        wait_for_ever()

    if is_duplicate:
        jobs.dispatch(render())
    wake(jobs, jobs.dispatch(send()))
    jobs.work_one("other")
    drain(jobs)

    status = Status.DUPLICATE if is_duplicate else Status.PUSHED
    assert seen == [(status, False), (status, True)]


@on(*QUEUED)
def test_a_stored_batch_keeps_its_ids(jobs, a_day_later):
    seen = []

    @jobs.task("fan-out", keep_result=60)
    def fan_out() -> Batch:
        batch = current_job.step("batch", lambda: {"batch": jobs.batch([Note("a")], then=Note("b"))})["batch"]
        seen.append((batch.job_ids, batch.callback_ids))
        WAITS["sleep"]()
        return batch

    wake(jobs, jobs.dispatch(fan_out()))
    result = a_day_later()[0].value

    assert seen == [(result.job_ids, result.callback_ids)] * 2
    assert (len(result.job_ids), list(result.callback_ids)) == (1, ["then"])


@on("fake")
def test_the_ids_of_a_batch_that_is_too_large_raise_when_read(jobs):
    @jobs.task("fan-out", max_attempts=1)
    def fan_out():
        assert current_job.step("batch", jobs.batch, [Note("a")] * 2_000, queue="other").job_ids
        wait_for_ever()

    wake(jobs, jobs.dispatch(fan_out()), 2)[1].assert_failed_with(CheckpointError, "without its job ids")


# Arguments


@on(*QUEUED)
def test_a_wait_without_a_timeout_lasts_until_it_is_met(shop, jobs, travel):
    @jobs.task("patient", keep_result=60)
    def patient():
        current_job.step("ask", note, "asked")
        return current_job.wait_until("answer", lambda: shop.noted[1:], timeout=None)

    wake(jobs, sent := jobs.dispatch(patient()))
    travel(3_000 * DAY)
    shop.driver().delete_old_records(100)
    wake(jobs, sent)[0].assert_released(600)
    note("yes")

    assert jobs.work_one().value == ["yes"]


@on("fake")
def test_travelling_through_a_wait_without_a_timeout_fails_the_test(jobs):
    jobs.dispatch(jobs.task("patient")(lambda: wait_for_ever())())

    with pytest.raises(AssertionError, match="has run 20 attempts"):
        jobs.fake_queue().drain(travel=True, limit=20)


@pytest.mark.parametrize("length", [3e11, math.inf, 10**400, dt.timedelta.max, dt.datetime.max.replace(tzinfo=dt.UTC)])
def test_a_time_that_is_out_of_range_is_named_as_such(jobs, length):
    result = jobs.run(jobs.task("sleeper")(lambda: current_job.sleep("nap", length))())

    result.assert_failed_with(InvalidArgument, "before the year 10000")


def test_an_over_long_name_gets_a_short_error(jobs):
    result = jobs.run(jobs.task("sleeper")(lambda: current_job.sleep("x" * 100_000, 60))())

    result.assert_failed_with(CheckpointError, "Keep names short")
    assert len(str(result.error)) < 400


def sleeping(days):
    return lambda: current_job.sleep("payment", days * DAY)


def checking(days):
    return lambda: current_job.wait_until("payment", bool, timeout=days and days * DAY)


@on(*QUEUED)
@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(checking(None), sleeping(3), id="endless check to sleep"),
        pytest.param(checking(1), sleeping(3), id="check to longer sleep"),
        pytest.param(sleeping(1), checking(3), id="sleep to longer check"),
        pytest.param(sleeping(3), checking(3), id="sleep to equal check"),
    ],
)
def test_a_wait_that_changes_its_kind_counts_its_new_length_from_its_start(jobs, travel, before, after):
    versions = [before]

    @jobs.task("collect")
    def collect():
        versions[-1]()

    wake(jobs, sent := jobs.dispatch(collect()))
    versions.append(after)
    outcomes = []
    for days in (2, 0.9, 0.2):
        travel(days * DAY)
        wake(jobs, sent)
        outcomes.append(jobs.find_job(sent.id).outcome)

    assert outcomes == [None, None, "succeeded"]


@on(*QUEUED)
@pytest.mark.parametrize("is_async", [False, True])
def test_a_check_that_replaces_a_completed_sleep_is_a_new_wait(jobs, travel, is_async):
    deployed, payments, seen = [], [], []

    async def find_payments():
        return payments.copy()

    @jobs.task("collect")
    async def collect():
        if not deployed:
            current_job.sleep("payment", DAY)
        elif is_async:
            seen.append(await current_job.wait_until("payment", find_payments, timeout=DAY))
        else:
            seen.append(current_job.wait_until("payment", payments.copy, timeout=DAY))
        wait_for_ever()

    wake(jobs, sent := jobs.dispatch(collect()))
    travel(2 * DAY)
    wake(jobs, sent)
    deployed.append(True)
    wake(jobs, sent, 2)
    payments.append("card")
    wake(jobs, sent)
    payments.clear()
    wake(jobs, sent)

    assert seen == [["card"], ["card"]]
