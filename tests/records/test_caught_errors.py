"""A step whose error the job has caught does not run again, unless the job asks for that."""

import asyncio
import json
import subprocess
from contextlib import suppress

import pytest
import sqlalchemy as sa

from flask_jobs import ConnectionLost, FailOnException, JobInterrupted, current_job
from tests.support.apps import Note, Order
from tests.support.stores import DAY, QUEUED, SQL, drain, on, wait_for_ever, wake, warnings_besides_sleep, warnings_in


class Declined(Exception):
    def __init__(self, code, *, response=None):
        super().__init__(f"declined: {code}")
        self.code, self.response = code, response


class Gateway:
    """Declines the first `refusals` charges."""

    def __init__(self, refusals=1_000):
        self.refusals, self.calls = refusals, 0

    def charge(self):
        self.calls += 1
        if self.calls <= self.refusals:
            raise Declined(402, response=object())
        return "charged"


def fail_with(error):
    raise error


@on(*QUEUED)
def test_a_caught_step_runs_once_in_five_wakes(jobs, caplog):
    gateway, seen = Gateway(refusals=1), []

    @jobs.task("collect")
    def collect():
        try:
            current_job.step("charge", gateway.charge)
        except Declined as error:
            seen.append((str(error), error.code))
            wait_for_ever()

    wake(jobs, jobs.dispatch(collect()), 5)

    assert (gateway.calls, seen, warnings_in(caplog)) == (1, [("declined: 402", 402)] * 5, [])


@on(*QUEUED)
@pytest.mark.parametrize(
    ("ending", "expected"), [(JobInterrupted("crash"), ("invoiced", 1)), (OSError("outage"), ("charged", 2))]
)
def test_a_primary_runs_again_only_if_its_fallback_is_known_to_have_failed(jobs, ending, expected):
    gateway, endings = Gateway(refusals=1), [ending]

    @jobs.task("collect", keep_result=60, backoff=0)
    def collect():
        try:
            return current_job.step("charge", gateway.charge)
        except Declined:
            return current_job.step("fallback", lambda: fail_with(endings.pop()) if endings else "invoiced")

    jobs.dispatch(collect())

    assert (drain(jobs)[-1].value, gateway.calls) == expected


def test_an_async_step_is_not_run_again_either(jobs):
    gateway = Gateway()

    async def charge():
        gateway.charge()

    @jobs.task("collect")
    async def collect():
        with suppress(Declined):
            await current_job.step("charge", charge)
        wait_for_ever()

    wake(jobs, jobs.dispatch(collect()), 3)

    assert gateway.calls == 1


@pytest.mark.parametrize(
    ("error", "attribute"),
    [
        (FileNotFoundError(2, "No such file", "a.csv"), "filename"),
        (KeyError("id"), "args"),
        (ExceptionGroup("several", [KeyError("id")]), "message"),
        (json.JSONDecodeError("Expecting value", "x", 0), "pos"),
        (subprocess.CalledProcessError(3, ["convert"]), "returncode"),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"), "reason"),
        (ConnectionError(TimeoutError("slow")), "errno"),
    ],
)
def test_an_error_is_raised_again_as_it_was(jobs, caplog, error, attribute):
    seen = []

    @jobs.task("read")
    def read():
        try:
            current_job.step("read", fail_with, error)
        except Exception as caught:
            seen.append(caught)
        wait_for_ever()

    wake(jobs, jobs.dispatch(read()), 2)

    first, again = [(type(each), str(each), getattr(each, attribute)) for each in seen]
    assert (again, warnings_in(caplog)) == (first, [])
    assert seen[1] is not error


@on(*SQL)
@pytest.mark.parametrize("atomic", [False, True])
def test_a_caught_database_error_is_raised_again(shop, jobs, caplog, atomic):
    key, seen = shop.add_order().id, set()

    @jobs.task("insert", atomic=atomic)
    def insert():
        try:
            current_job.step("insert", shop.session.add, Order(id=key))
        except sa.exc.IntegrityError as error:
            seen.add((str(error), str(error.orig)))
        wait_for_ever()

    results = wake(jobs, jobs.dispatch(insert()), 2)

    assert ([each.steps for each in results], len(seen), warnings_in(caplog)) == ([["insert"], []], 1, [])


@on(*QUEUED)
@pytest.mark.parametrize("problem", ["attribute", "class"])
def test_a_step_runs_again_with_one_warning_if_its_error_cannot_be_stored(jobs, caplog, problem):
    class Local(Declined):
        pass

    responses = []

    @jobs.task("collect", max_attempts=1)
    def collect():
        try:
            current_job.step("charge", fail_with, (Local if problem == "class" else Declined)(402, response=object()))
        except Declined as error:
            responses.append(type(error.response))
        wait_for_ever()

    wake(jobs, sent := jobs.dispatch(collect()), 3)

    assert (jobs.find_job(sent).state, responses) == ("waiting", [object] * 3)
    assert ["cannot be restored" in each for each in warnings_in(caplog)] == [True]


@on(*QUEUED)
def test_a_sleep_right_after_an_error_retries_the_step_when_it_is_over(jobs, travel, caplog):
    gateway = Gateway(refusals=1)

    @jobs.task("patient", keep_result=60, max_attempts=1)
    def patient():
        try:
            return current_job.step("charge", gateway.charge)
        except Declined:
            current_job.sleep("back off", DAY)
            raise

    wake(jobs, jobs.dispatch(patient()), 3)
    assert gateway.calls == 1
    travel(DAY + 60)

    assert (jobs.work_one().value, warnings_besides_sleep(caplog)) == ("charged", [])


@on(*QUEUED)
@pytest.mark.parametrize("refusals", [2, 4])
@pytest.mark.parametrize("in_step", [True, False])
def test_a_loop_backs_off_as_often_as_a_page_is_refused(jobs, travel, caplog, refusals, in_step):
    gateways, results = [Gateway(0), Gateway(refusals), Gateway(refusals)], []

    @jobs.task("copy", max_attempts=1)
    def copy():
        cursor = current_job.cursor("page", start=0)
        while (page := cursor.value) < 3:
            try:
                current_job.step(f"page {page}", gateways[page].charge) if in_step else gateways[page].charge()
            except Declined:
                current_job.sleep(f"pause {page}", DAY)
                continue
            cursor.commit(page + 1)

    jobs.dispatch(copy())
    while (result := jobs.work_one()) is not None:
        results.append(result)
        travel(DAY + 60)

    results[-1].assert_done()
    assert ([each.calls for each in gateways], warnings_besides_sleep(caplog)) == ([1, refusals + 1, refusals + 1], [])
    assert not in_step or len(results) == 2 * refusals + 1


def test_a_job_can_call_a_failed_step_again_after_a_wait(jobs, caplog):
    gateway, has_new_card = Gateway(refusals=1), []

    @jobs.task("collect", max_attempts=1)
    def collect():
        try:
            current_job.step("charge", gateway.charge)
        except Declined:
            current_job.wait_until("new card", lambda: has_new_card, timeout=DAY)
            current_job.step("charge", gateway.charge)
        wait_for_ever()

    wake(jobs, sent := jobs.dispatch(collect()), 2)
    has_new_card.append(True)
    wake(jobs, sent, 3)[-1].assert_released()

    assert (gateway.calls, warnings_in(caplog)) == (2, [])


def release_after_later_step():
    try:
        current_job.step("last", int, "x")
    except ValueError:
        current_job.release()


ENDINGS = {
    "check": lambda: current_job.wait_until("paid", lambda: int("x"), timeout=DAY),
    "later page": lambda: current_job.cursor("pages", start=0).commit(int("x")),
    "handled step": release_after_later_step,
    "raise": lambda: int("x"),
    "release": lambda: current_job.release(),
    "later step": lambda: current_job.step("last", int, "x"),
}


@on(*QUEUED)
@pytest.mark.parametrize(
    ("ending", "calls"), [("raise", 2), ("release", 2), ("later step", 1), ("handled step", 1), ("check", 1)]
)
def test_caught_steps_are_retried_only_if_the_job_itself_gives_up(jobs, ending, calls):
    gateway = Gateway()

    @jobs.task("collect", backoff=0, max_attempts=2)
    def collect():
        with suppress(Declined):
            current_job.step("charge", gateway.charge)
        current_job.step("next", int)
        ENDINGS[ending]()

    jobs.dispatch(collect())
    drain(jobs)[-1].assert_failed()

    assert gateway.calls == calls


def test_an_unrelated_error_during_a_replay_retries_no_step(jobs):
    gateway, outages = Gateway(), [None, OSError("lost connection")]

    @jobs.task("collect", backoff=0)
    def collect():
        with suppress(Declined):
            current_job.step("charge", gateway.charge)
        if outages and (error := outages.pop(0)):
            raise error
        wait_for_ever()

    wake(jobs, jobs.dispatch(collect()), 3)

    assert gateway.calls == 1


def disconnect(session):
    session.execute(sa.select(Order))
    session.connection().connection.dbapi_connection.close()


def lose_connection(session):
    disconnect(session)
    session.execute(sa.select(Order))


def ignore_lost_connection(session):
    with suppress(Exception):
        lose_connection(session)
    session.execute(sa.select(Order))


def fail_to_connect(session):
    sa.create_engine(session.get_bind().url.set(database="/missing/database")).connect()


def lose_store(session):
    raise RuntimeError("could not dispatch") from ConnectionLost("The store is down.")


@on(*SQL)
@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("outage", [lose_connection, ignore_lost_connection, fail_to_connect, lose_store])
def test_an_outage_after_a_fallback_does_not_rerun_the_primary(shop, atomic, outage):
    gateway, outages = Gateway(refusals=1), [outage]

    @shop.jobs.task("collect", keep_result=60, backoff=0, atomic=atomic)
    def collect():
        try:
            payment = current_job.step("charge", gateway.charge)
        except Declined:
            payment = current_job.step("fallback", lambda: "invoiced")
        if outages:
            outages.pop()(shop.session)
        return payment

    shop.jobs.dispatch(collect())
    first, second = drain(shop.jobs)

    assert first.error is not None
    assert (second.value, gateway.calls) == ("invoiced", 1)


@on("postgresql", "mariadb")
@pytest.mark.parametrize(("atomic", "writes"), [(False, True), (True, True), (True, False)])
def test_an_outage_at_the_checkpoint_of_a_step_does_not_run_its_fallback(shop, atomic, writes):
    outages = [disconnect]

    def charge():
        if outages:
            outages.pop()(shop.session)
        if writes:
            shop.session.add(Order())
        return "charged"

    @shop.jobs.task("collect", keep_result=60, backoff=0, atomic=atomic)
    def collect():
        try:
            return current_job.step("charge", charge)
        except Exception:
            return current_job.step("fallback", lambda: "invoiced")

    shop.jobs.dispatch(collect())

    assert drain(shop.jobs)[-1].value == "charged"


@on("postgresql", "mariadb")
@pytest.mark.parametrize("atomic", [False, True])
def test_rows_stay_usable_if_a_step_raises_after_an_unnoticed_disconnect(shop, atomic):
    def charge():
        disconnect(shop.session)
        raise Declined(402)

    @shop.jobs.task("collect", keep_result=60, backoff=0, atomic=atomic)
    def collect(order):
        with suppress(Declined):
            current_job.step("charge", charge)
        current_job.step("fallback", setattr, order, "state", "invoiced")
        return order.state

    shop.session.add(order := Order())
    shop.session.flush()
    shop.jobs.dispatch(collect(order))
    shop.session.commit()

    assert [(result.error, result.value) for result in drain(shop.jobs)] == [(None, "invoiced")]


@on("postgresql")
def test_a_refused_checkpoint_does_not_run_the_fallback_of_its_step(shop):
    statements, fallbacks = ["SET TRANSACTION READ ONLY"], []

    def charge():
        if statements:
            shop.session.execute(sa.text(statements.pop()))

    @shop.jobs.task("collect", backoff=0, atomic=True)
    def collect():
        try:
            current_job.step("charge", charge)
        except Exception:
            current_job.step("fallback", fallbacks.append, "invoiced")

    shop.jobs.dispatch(collect())

    assert (drain(shop.jobs)[-1].error, fallbacks) == (None, [])


@on("postgresql", "mariadb")
@pytest.mark.parametrize("atomic", [False, True])
def test_middleware_sees_the_error_of_a_failed_checkpoint(shop, atomic):
    gateway = Gateway(refusals=0)

    def charge():
        gateway.charge()
        disconnect(shop.session)
        shop.session.add(Order())

    @shop.jobs.task("collect", backoff=0, atomic=atomic, middleware=[FailOnException(Exception)])
    def collect():
        current_job.step("charge", charge)

    sent = shop.jobs.dispatch(collect())
    drain(shop.jobs)

    assert (shop.jobs.find_job(sent.id).outcome, gateway.calls) == ("failed", 1)


@on("postgresql", "mariadb")
@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("sleeps", [False, True])
def test_a_loop_retries_a_failed_checkpoint_without_using_an_attempt(shop, atomic, sleeps, caplog):
    outages = [disconnect]

    def save():
        if outages:
            outages.pop()(shop.session)
        shop.session.add(Order())

    @shop.jobs.task("collect", max_attempts=1, atomic=atomic)
    def collect():
        while True:
            with suppress(sa.exc.DBAPIError):
                return current_job.step("save", save)
            if sleeps:
                current_job.sleep("back off", 0)

    shop.jobs.dispatch(collect())
    drain(shop.jobs)[-1].assert_done()

    assert shop.session.scalar(sa.select(sa.func.count(Order.id))) == 1
    assert "its commit failed" not in caplog.text


@on("postgresql", "mariadb")
@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("has_fallback", [False, True])
@pytest.mark.parametrize(
    "pauses_by_try", [[[]], [[0]], [[0], [0]], [[DAY]], [[0, DAY]], [[DAY, DAY]], [[DAY], []], [[DAY], [DAY]]], ids=str
)
def test_sleeps_do_not_let_a_job_give_up_on_a_failed_checkpoint(shop, travel, atomic, has_fallback, pauses_by_try):
    outages = [disconnect] * 3

    def charge():
        if outages:
            outages.pop()(shop.session)
        shop.session.add(Order(state="charged"))

    @shop.jobs.task("collect", max_attempts=5, backoff=0, atomic=atomic)
    def collect():
        for turn, pauses in enumerate(pauses_by_try):
            with suppress(sa.exc.DBAPIError):
                current_job.step("charge", charge)
                return
            for index, pause in enumerate(pauses):
                current_job.sleep(f"pause {turn}.{index}", pause)
        if has_fallback:
            current_job.step("fallback", shop.session.add, Order(state="invoiced"))

    shop.jobs.dispatch(collect())
    for _ in range(5):
        drain(shop.jobs)
        travel(DAY + 60)

    assert shop.session.scalars(sa.select(Order.state)).all() == ["charged"]


@on("postgresql")
@pytest.mark.parametrize("atomic", [False, True])
def test_a_fallback_after_a_lock_timeout_at_a_checkpoint_is_reported(shop, atomic, caplog):
    key = shop.add_order().id

    def charge():
        shop.session.execute(sa.text("SET LOCAL lock_timeout = 1"))
        shop.session.get(Order, key).state = "charged"

    @shop.jobs.task("collect", max_attempts=1, atomic=atomic)
    def collect():
        try:
            current_job.step("charge", charge)
        except Exception:
            current_job.step("fallback", int)

    shop.jobs.dispatch(collect())
    shop.session.commit()
    with shop.session.get_bind(Order).begin() as other:
        other.execute(sa.select(Order).with_for_update())
        drain(shop.jobs)[-1].assert_done()

    assert caplog.text.count("The step 'charge' returned, but its commit failed") == 1


@on(*QUEUED)
def test_a_sleep_that_is_deployed_above_a_completed_fallback_does_not_rerun_the_primary(jobs, travel):
    gateway, deployed = Gateway(refusals=1), []

    @jobs.task("collect")
    def collect():
        try:
            current_job.step("charge", gateway.charge)
        except Declined:
            if deployed:
                current_job.sleep("grace period", DAY)
            current_job.step("fallback", int)
        current_job.sleep("delivery", DAY)

    wake(jobs, sent := jobs.dispatch(collect()))
    deployed.append(True)
    wake(jobs, sent)
    travel(2 * DAY)
    drain(jobs)[-1].assert_done()

    assert gateway.calls == 1


def test_a_step_is_retried_if_the_job_reraises_its_outage(jobs):
    outages = [ConnectionLost("The store is down.")]

    @jobs.task("collect", keep_result=60, backoff=0)
    def collect():
        try:
            return current_job.step("charge", lambda: fail_with(outages.pop()) if outages else "charged")
        except ConnectionLost:
            current_job.step("report", lambda: None)
            raise

    jobs.dispatch(collect())

    assert drain(jobs)[-1].value == "charged"


def test_a_step_is_retried_if_a_deploy_has_removed_its_handler(jobs):
    gateway, handled = Gateway(refusals=1), [Declined]

    @jobs.task("collect", backoff=0)
    def collect():
        with suppress(*handled):
            current_job.step("charge", gateway.charge)
        wait_for_ever()

    wake(jobs, sent := jobs.dispatch(collect()))
    handled.clear()

    assert (wake(jobs, sent)[-1].error, gateway.calls) == (None, 2)


def test_a_caught_step_does_not_run_again_after_a_yield(jobs):
    gateway = Gateway()

    @jobs.task("collect")
    def collect():
        with suppress(Declined):
            current_job.step("charge", gateway.charge)
        for name in "abc":
            current_job.step(name, int)

    assert jobs.run(collect(), resume=True).steps == ["charge", "a", "b", "c"]


@pytest.mark.parametrize("ending", ["raise", "later page"])
@pytest.mark.parametrize(("has_waited", "errors", "calls"), [(False, 1, 2), (True, 1, 1), (True, 2, 2)])
def test_a_primary_with_a_fallback_is_retried_with_a_warning_but_not_for_one_error_after_a_wait(
    jobs, travel, caplog, ending, has_waited, errors, calls
):
    gateway = Gateway()

    @jobs.task("collect", backoff=0)
    def collect():
        for name, provider in (("charge", gateway.charge), ("fallback", int)):
            with suppress(Declined):
                current_job.step(name, provider)
                break
        if has_waited:
            current_job.sleep("pause", DAY)
        if current_job.attempt <= errors:
            ENDINGS[ending]()

    jobs.dispatch(collect())
    results = drain(jobs)
    travel(DAY + 60)
    [*results, *drain(jobs)][-1].assert_done()

    assert (gateway.calls, "runs the step 'charge' again" in caplog.text) == (calls, calls == 2)


def test_a_job_that_compensates_in_a_step_and_raises_again_is_retried_with_a_warning(jobs, caplog):
    gateway = Gateway(refusals=1)

    @jobs.task("collect", backoff=0)
    def collect():
        try:
            current_job.step("charge", gateway.charge)
        except Declined:
            current_job.step("release stock", int)
            raise

    jobs.dispatch(collect())
    drain(jobs)[-1].assert_done()

    assert caplog.text.count("while handling the error of the step 'charge'") == 1


def test_a_retry_after_a_sleep_does_not_replace_a_call_with_other_arguments(jobs, travel):
    @jobs.task("parse", max_attempts=1, keep_result=60)
    def parse():
        try:
            return current_job.step("parse", int, "x")
        except ValueError:
            current_job.sleep("pause", DAY)
            return current_job.step("parse", int, "7")

    wake(jobs, jobs.dispatch(parse()))
    travel(DAY + 60)

    assert jobs.work_one().value == 7


def test_a_step_that_asyncio_has_cancelled_is_reported_as_running_again(jobs, caplog):
    @jobs.task("impatient")
    async def impatient():
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await current_job.step("slow", asyncio.sleep, DAY)
        wait_for_ever()

    wake(jobs, jobs.dispatch(impatient()), 2)

    assert ["'slow' runs again" in each for each in warnings_in(caplog)] == [True]


def test_a_primary_does_not_run_again_if_only_the_commit_of_its_fallback_fails(shop, jobs):
    gateway, key = Gateway(), shop.add_order().id

    @jobs.task("collect", backoff=0, max_attempts=2)
    def collect():
        try:
            current_job.step("charge", gateway.charge)
        except Declined:
            current_job.step("fallback", shop.session.add, Order(id=key))

    jobs.dispatch(collect())
    (result := drain(jobs)[-1]).assert_failed_with(sa.exc.IntegrityError)

    assert gateway.calls == 1
    assert "has caught the errors of 'charge'" in result.error.__notes__[0]


def test_a_sleep_that_ends_during_an_early_wake_still_retries_its_step(jobs, travel):
    gateway = Gateway(refusals=1)

    @jobs.task("patient")
    def patient():
        try:
            current_job.step("charge", gateway.charge)
        except Declined:
            if current_job.is_resumed:
                travel(61)
            current_job.sleep("back off", 60)

    wake(jobs, jobs.dispatch(patient()), 2)[-1].assert_done()

    assert gateway.calls == 2


def test_a_retry_after_a_sleep_does_not_replace_a_lambda_with_other_variables(jobs, travel):
    @jobs.task("parse", keep_result=60)
    def parse():
        for text in ("x", "7"):
            with suppress(ValueError):
                return current_job.step("parse", lambda: int(text))  # noqa: B023
            current_job.sleep("pause", DAY)
        return None

    wake(jobs, jobs.dispatch(parse()))
    travel(DAY + 60)

    assert jobs.work_one().value == 7


def test_a_job_that_collects_errors_after_a_wait_retries_them_in_its_next_attempt(jobs, travel):
    gateway = Gateway(refusals=1)

    @jobs.task("collect", backoff=0, max_attempts=2)
    def collect():
        current_job.sleep("pause", DAY)
        charged = None
        with suppress(Declined):
            charged = current_job.step("charge", gateway.charge)
        current_job.step("other", int)
        assert charged

    wake(jobs, jobs.dispatch(collect()))
    travel(DAY + 60)

    drain(jobs)[-1].assert_done()


def test_a_retry_after_a_fallback_outside_a_step_is_reported(jobs, caplog):
    @jobs.task("collect", max_attempts=1)
    def collect():
        try:
            current_job.step("charge", Gateway().charge)
        except Declined:
            jobs.dispatch(Note("invoice"))
        current_job.step("mail", int, "x")

    jobs.run(collect())

    assert "runs the step 'charge' again" in caplog.text


def test_two_steps_can_back_off_under_the_same_name(jobs, travel, caplog):
    gateways, results = {"a": Gateway(refusals=1), "b": Gateway(refusals=1)}, []

    @jobs.task("collect")
    def collect():
        for name, gateway in gateways.items():
            while True:
                with suppress(Declined):
                    current_job.step(name, gateway.charge)
                    break
                current_job.sleep("back off", DAY)

    jobs.dispatch(collect())
    for _ in range(3):
        results += drain(jobs)
        travel(DAY + 60)

    results[2].assert_done()
    assert ([each.calls for each in gateways.values()], warnings_besides_sleep(caplog)) == ([2, 2], [])


@on("fake")
@pytest.mark.parametrize(("length", "warnings"), [(3_000, 0), (100_000, 1)])
def test_a_long_message_is_whole_after_a_wake(jobs, caplog, length, warnings):
    message, seen = "x" * length + "declined", []

    @jobs.task("collect")
    def collect():
        try:
            current_job.step("charge", fail_with, ValueError(message))
        except ValueError as error:
            seen.append(str(error))
        wait_for_ever()

    wake(jobs, jobs.dispatch(collect()), 2)

    assert seen == [message, message]
    assert len(warnings_in(caplog)) == warnings


@pytest.mark.parametrize("is_hidden", [False, True])
def test_an_error_keeps_its_context_unless_that_is_suppressed(jobs, is_hidden):
    declined, seen = Declined(402), []
    declined.__context__, declined.__suppress_context__ = KeyError("card"), is_hidden

    @jobs.task("collect")
    def collect():
        try:
            current_job.step("charge", lambda: fail_with(declined))
        except Declined as error:
            seen.append(repr(error.__context__))
        wait_for_ever()

    wake(jobs, jobs.dispatch(collect()), 2)

    assert seen == ["KeyError('card')", "None" if is_hidden else "KeyError('card')"]


def alert_and_raise(send):
    try:
        send()
    except Declined:
        current_job.step("alert", int)
        raise


def alert_and_wrap(send):
    try:
        send()
    except Declined as error:
        current_job.step("alert", int)
        raise RuntimeError("not sent") from error


def alert_and_release(send):
    try:
        send()
    except Declined:
        current_job.step("alert", int)
        current_job.release(0)


def clean_up(send):
    try:
        send()
    finally:
        current_job.step("clean up", int)


def back_off_once(send):
    try:
        send()
    except Declined:
        current_job.sleep("back off", DAY)
        try:
            send()
        except Declined:
            current_job.release(0)


@on("sqlite", "fake")
@pytest.mark.parametrize("handler", [alert_and_raise, alert_and_wrap, alert_and_release, clean_up, back_off_once])
def test_the_handler_of_a_later_step_does_not_rerun_a_primary(jobs, travel, handler):
    card, mailer = Gateway(refusals=1), Gateway(refusals=3)

    @jobs.task("collect", backoff=0, max_attempts=5, keep_result=10 * DAY)
    def collect():
        try:
            current_job.step("card", card.charge)
        except Declined:
            current_job.step("wallet", int)
        handler(lambda: current_job.step("mail", mailer.charge))

    sent = jobs.dispatch(collect())
    for _ in range(2):
        drain(jobs)
        travel(DAY + 60)

    assert (jobs.find_job(sent).outcome, card.calls, mailer.calls) == ("succeeded", 1, 4)


@on("sqlite", "fake")
def test_a_primary_is_retried_if_its_fallback_fails_before_a_cleanup(jobs):
    card = Gateway(refusals=1)

    def pay():
        with suppress(Declined):
            return current_job.step("card", card.charge)
        return current_job.step("wallet", Gateway().charge)

    jobs.dispatch(jobs.task("collect", backoff=0, max_attempts=2)(lambda: clean_up(pay))())

    drain(jobs)[-1].assert_done()


@on("sqlite", "fake")
@pytest.mark.parametrize("index", [0, -1])
def test_raising_one_of_several_collected_errors_retries_all_their_steps(jobs, index):
    gateways = {"a": Gateway(refusals=1), "b": Gateway(refusals=1)}

    @jobs.task("collect", backoff=0, max_attempts=2)
    def collect():
        errors = []
        for name, gateway in gateways.items():
            try:
                current_job.step(name, gateway.charge)
            except Declined as error:
                errors.append(error)
            current_job.step(f"log {name}", int)
        if errors:
            raise errors[index]

    jobs.dispatch(collect())

    drain(jobs)[-1].assert_done()
