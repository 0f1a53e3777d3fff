"""Assertions compare a job's arguments, and conditions compare its rows."""

from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from unittest.mock import ANY
from zoneinfo import ZoneInfo

import pytest
import sqlalchemy as sa
from flask import g

from flask_jobs import InvalidArgument
from tests.support.apps import Burst, Draft, Note, Order, Ship

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
UNSTORABLE = object()


@dataclass
class Address:
    city: str


@pytest.fixture
def fake(jobs):
    with jobs.fake() as fake:
        yield fake


@pytest.fixture
def send(jobs):
    @jobs.task("send", sensitive=["token"])
    def send(value: Address | object, copies=1, *more, token=UNSTORABLE, **options): ...

    return send


def test_arguments_match_if_python_finds_them_equal(jobs, fake, send):
    values = [None, 1, 1.0, "1", b"1", Decimal("1.50"), Decimal("1.5"), NOON, NOON.astimezone(ZoneInfo("Asia/Tokyo"))]
    values += [[1, 2], [2, 1], (1, 2), {0, 8}, {8, 0}, {1: 2, 3: 4}, {3: 4, 1: 2}, {"a": [1]}, {"$set": [1]}, {}]
    values += [Address("Oslo"), Address("Rome")]
    for value in values:
        fake.reset()
        jobs.dispatch(send(value))

        for expected in [*values, ANY, [ANY, 2], {"a": ANY}, Address(ANY)]:
            assert fake.has_pushed(send(expected)) == (expected == value), (expected, value)


def test_defaults_apply_to_both_sides(jobs, fake, send):
    jobs.dispatch_many([send("a"), send("a", 1), send(copies=1, value="a"), send("a", 2), send("a", urgent=True)])

    fake.assert_pushed_times(send("a"), 3)
    fake.assert_pushed_times(send("a", copies=1), 3)
    fake.assert_pushed_times(send("a", ANY, token=ANY), 4)
    fake.assert_not_pushed(send("a", token="secret"))


def test_an_option_on_the_dispatched_instance_is_not_an_argument(jobs, fake):
    job = Note("a")
    job.queue = "mail"
    jobs.dispatch(job)

    fake.assert_pushed_on("mail", Note("a"))


def test_rows_match_by_key_in_any_state(shop, jobs, fake):
    expired, detached, deleted, other = (shop.add_order() for _ in range(4))
    jobs.dispatch_many(map(Ship, [expired, detached, deleted]))
    shop.session.expunge(detached)
    shop.session.delete(deleted)
    shop.session.commit()

    for order in (expired, detached, deleted, Order(id=1), Order(id="1")):
        fake.assert_pushed_once(Ship(order))
    for row in (other, Draft(id=1), 1):
        fake.assert_not_pushed(Ship(row))


@pytest.mark.parametrize("value", [Order(), UNSTORABLE], ids=["row without a key", "object"])
def test_an_argument_that_could_never_match_is_an_error(fake, value):
    with pytest.raises(InvalidArgument, match="cannot be compared"):
        fake.assert_not_pushed(Ship(value))


def test_a_failure_shows_the_closest_job_and_hides_sensitive_values(jobs, fake, send):
    jobs.dispatch_many([send("x", 9, token="secret"), send("a", token="secret"), send("y", 9, token="secret")])

    with pytest.raises(
        AssertionError, match=r"match is send\(value='a'.*: copies is 1, not 2; token differs"
    ) as caught:
        fake.assert_pushed(send("a", 2, token="other secret"))

    assert "secret" not in str(caught.value)


def test_a_general_pattern_leaves_a_batch_member_to_a_specific_one(jobs, fake):
    jobs.batch([Note("a"), Note("b"), Note("c")])

    fake.assert_batched([Note, Note(ANY), Note("a")])
    with pytest.raises(AssertionError, match="word is 'c', not 'a'"):
        fake.assert_batched([Note("a"), Note("b"), Note("a")])


def test_a_chain_failure_names_the_argument(jobs, fake):
    jobs.chain([Note("a"), Burst("b", times=1)])

    with pytest.raises(AssertionError, match="times is 1, not 2"):
        fake.assert_chained([Note, Burst("b", times=2)])
    with pytest.raises(AssertionError, match="later link"):
        fake.assert_pushed(Burst)


@pytest.mark.parametrize("is_detached", [False, True])
def test_a_condition_compares_rows_by_key(shop, jobs, fake, is_detached):
    order, other = shop.add_order(), shop.add_order()
    jobs.dispatch_many([Ship(order), Note({order, other})])
    if is_detached:
        shop.session.close()

    fake.assert_pushed(Ship, lambda job: job.order == order and order == job.order and job.order != other)
    fake.assert_pushed(Ship, lambda job: job.order in [other, order] and job.order in {other, order})
    fake.assert_pushed(Note, lambda job: job.word == {other, order})
    fake.assert_not_pushed(Ship, lambda job: job.order != order or job.order == other)


def test_the_same_row_is_equal_whatever_its_model_compares(shop, jobs, fake, monkeypatch):
    def has_same_state(order, other):
        return order.state == other.state

    monkeypatch.setattr(Order, "__eq__", has_same_state)
    jobs.dispatch(Ship(shop.add_order("paid")))

    fake.assert_pushed(Ship, lambda job: job.order == Order(id=1) and job.order == Order(state="paid"))
    fake.assert_not_pushed(Ship, lambda job: job.order == Order(id=2))
    assert Order.__eq__ is has_same_state


def test_a_condition_can_read_expired_rows_under_a_rollback_fixture(shop, jobs, fake, monkeypatch):
    def has_same_state(job):
        shop.session.expire(job.order)
        return job.order.state == order.state

    with shop.engine.connect() as connection:
        connection.begin_nested()
        monkeypatch.setitem(shop.app.extensions["sqlalchemy"].engines, None, connection)
        order = shop.add_order()
        jobs.dispatch(Ship(order))

        fake.assert_pushed(Ship, has_same_state)
        shop.session.commit()


def test_models_are_unchanged_after_a_condition_raises(shop, jobs, fake):
    jobs.dispatch(Ship(shop.add_order()))

    with pytest.raises(ZeroDivisionError):
        fake.assert_pushed(Ship, lambda job: 1 / 0)

    assert (Order.__eq__, Order.__hash__) == (object.__eq__, object.__hash__)


def test_rows_are_loaded_with_the_carried_values_with_or_without_a_context(open_shop):
    shop, user, seen = open_shop(url="sqlite://"), ContextVar("user", default=None), set()
    shop.jobs.carry("tenant", lambda: "acme", lambda value: setattr(g, "tenant", value))
    shop.jobs.carry("user", lambda: "ada", user.set)
    with shop.context(), shop.jobs.fake() as fake:
        shop.jobs.dispatch(Ship(shop.add_order("paid")))
    sa.event.listen(shop.engine, "before_cursor_execute", lambda *_: seen.add((g.tenant, user.get())))

    fake.assert_pushed(Ship, lambda job: job.order.state == "paid")
    assert fake.pushed()[0].job.order.state == "paid"
    with shop.context():
        assert fake.pushed()[0].job.order in shop.session
        assert ("tenant" in g, user.get()) == (False, None)
    assert seen == {("acme", "ada")}


@pytest.mark.parametrize("own", ["other", None])
def test_a_carried_global_is_reset_after_a_job_is_rebuilt(open_shop, own):
    shop, current = open_shop(), {"tenant": "acme"}
    shop.jobs.carry("tenant", lambda: current["tenant"], lambda value: current.update(tenant=value))
    with shop.context(), shop.jobs.fake() as fake:
        shop.jobs.dispatch(Ship(shop.add_order()))
        current["tenant"] = own

        fake.assert_pushed(Ship, lambda job: current["tenant"] == "acme")
        assert fake.pushed()[0].job.order

    assert current == {"tenant": own}


@pytest.mark.parametrize(("end", "state", "count"), [("commit", "paid", 2), ("rollback", "new", 1)])
def test_rebuilding_a_job_leaves_the_transaction_open_on_in_memory_sqlite(open_shop, end, state, count):
    shop = open_shop(url="sqlite://")
    shop.jobs.carry("tenant", lambda: "acme", lambda value: shop.session.scalar(sa.select(Order.id)))
    with shop.context(), shop.jobs.fake() as fake:
        shop.jobs.dispatch(Ship(order := shop.add_order("new")))
        order.state = "paid"
        shop.session.flush()

        fake.assert_pushed(Ship, lambda job: job.order == order)
        assert fake.pushed()[0].job.order is order
        shop.jobs.dispatch(Ship(order))
        getattr(shop.session, end)()

        assert (shop.session.scalar(sa.select(Order.state)), len(fake.pushed())) == (state, count)
