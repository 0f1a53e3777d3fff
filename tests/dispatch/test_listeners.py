from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Any

import pytest
from blinker import Signal
from flask import Flask, current_app
from werkzeug.local import LocalProxy

from flask_jobs import (
    ConfigurationError,
    InvalidArgument,
    Jobs,
    NotRegistered,
    UnserializableJob,
    job_dispatched,
    job_failed,
    job_processed,
    worker_idle,
    worker_started,
)
from tests.support.apps import Burst, InProcessShop, Note, Order, note


class Service:
    """A signal sender that cannot be serialized."""


@pytest.fixture
def order_placed() -> Signal:
    return Signal()


@pytest.fixture
def welcome(jobs_shop: InProcessShop, order_placed: Signal) -> Any:
    """A listener that records its arguments."""

    @jobs_shop.jobs.listen(order_placed, "welcome")
    def welcome(order: Order | None, coupon: str, percent: int = 0) -> None:
        note(f"{order and order.state} {coupon} {percent}")

    return welcome


def test_listener_runs_in_a_worker_with_the_sender_row_and_declared_arguments(
    each_shop: InProcessShop, order_placed: Signal
) -> None:
    @each_shop.jobs.listen(order_placed, "welcome", queue="mail")
    def welcome(order: Order, coupon: str, *, percent: int = 5, friend: Order | None = None) -> None:
        note(f"{order.state} {coupon} {percent} {friend and friend.state}")

    order = each_shop.add_order("placed")
    order_placed.send(order, coupon="TEA", friend=order, basket=object())

    assert each_shop.stored() == ["welcome"]
    order.state = "paid"
    each_shop.session.commit()
    each_shop.work(queues=("mail",))
    assert each_shop.noted == ["paid TEA 5 paid"]


def test_listener_with_kwargs_receives_all_signal_arguments(jobs_shop: InProcessShop, order_placed: Signal) -> None:
    @jobs_shop.jobs.listen(order_placed, "record")
    def record(sender: object, /, **kwargs: object) -> None:
        note(f"{sender} {sorted(kwargs.items())}")

    order_placed.send(None, coupon="TEA", percent=5)

    jobs_shop.work()
    assert jobs_shop.noted == ["None [('coupon', 'TEA'), ('percent', 5)]"]


def test_listener_can_be_called_and_dispatched_directly(jobs_shop: InProcessShop, welcome: Any) -> None:
    welcome.call(None, "TEA")
    jobs_shop.jobs.dispatch(welcome(None, "JAM", percent=3))

    jobs_shop.work()
    assert jobs_shop.noted == ["None TEA 0", "None JAM 3"]


def test_listener_is_deferred_until_commit_and_discarded_on_rollback(
    jobs_shop: InProcessShop, order_placed: Signal, welcome: Any
) -> None:
    order = jobs_shop.add_order()
    order.state = "cancelled"
    order_placed.send(order, coupon="TEA")
    jobs_shop.session.rollback()
    order.state = "paid"
    order_placed.send(order, coupon="JAM")
    assert jobs_shop.stored() == []

    jobs_shop.session.commit()

    jobs_shop.work()
    assert jobs_shop.noted == ["paid JAM 0"]


def test_sync_listener_runs_during_send(jobs_shop: InProcessShop, order_placed: Signal) -> None:
    @jobs_shop.jobs.listen(order_placed, "welcome", connection="sync")
    def welcome(order: Order) -> None:
        note(order.state)

    order_placed.send(jobs_shop.add_order("placed"))

    assert jobs_shop.noted == ["placed"]


def test_fake_records_listener_jobs(jobs_shop: InProcessShop, order_placed: Signal, welcome: Any) -> None:
    with jobs_shop.jobs.fake() as queue:
        order_placed.send(jobs_shop.add_order("placed"), coupon="TEA")

        queue.assert_pushed_once(welcome, lambda job: job.arguments["coupon"] == "TEA")
        queue.drain()
    assert jobs_shop.noted == ["placed TEA 0"]


def test_listener_can_filter_by_sender(jobs_shop: InProcessShop, order_placed: Signal) -> None:
    first, second = jobs_shop.add_order("first"), jobs_shop.add_order("second")

    @jobs_shop.jobs.listen(order_placed, "welcome", sender=first)
    def welcome(order: Order) -> None:
        note(order.state)

    order_placed.send(second)
    order_placed.send(first)

    jobs_shop.work()
    assert jobs_shop.noted == ["first"]


# Arguments


@pytest.mark.parametrize(
    "sender", [Service(), Service, lambda: current_app, lambda: current_app._get_current_object()], ids=range(4)
)
def test_unserializable_sender_is_passed_as_none(
    jobs_shop: InProcessShop, order_placed: Signal, welcome: Any, sender: Any
) -> None:
    order_placed.send(sender() if not isinstance(sender, type | Service) else sender, coupon="TEA")

    jobs_shop.work()
    assert jobs_shop.noted == ["None TEA 0"]


def test_proxy_sender_is_unwrapped_to_its_row(jobs_shop: InProcessShop, order_placed: Signal, welcome: Any) -> None:
    order = jobs_shop.add_order("placed")

    order_placed.send(LocalProxy(lambda: order), coupon="TEA")

    jobs_shop.work()
    assert jobs_shop.noted == ["placed TEA 0"]


def test_unflushed_row_is_rejected_on_send(jobs_shop: InProcessShop, order_placed: Signal, welcome: Any) -> None:
    with pytest.raises(UnserializableJob, match="welcome cannot be stored: order is a new Order"):
        order_placed.send(Order(), coupon="TEA")


def test_unregistered_model_is_rejected_on_send(order_placed: Signal, jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs = Jobs(session=jobs_shop.session)
    app = Flask("nameless", instance_path=jobs_shop.app.instance_path)
    app.config["SECRET_KEY"] = "x"
    jobs_shop.jobs.init_app(app)
    order = jobs_shop.add_order()

    @jobs_shop.jobs.listen(order_placed, "welcome", connection="sync")
    def welcome(order: Order) -> None: ...

    with app.app_context(), pytest.raises(NotRegistered, match=r'Add @jobs\.model\("order"\)'):
        order_placed.send(order)


def test_unserializable_argument_is_rejected_on_send(
    jobs_shop: InProcessShop, order_placed: Signal, welcome: Any
) -> None:
    with pytest.raises(UnserializableJob, match="welcome cannot be stored: coupon is of type Service"):
        order_placed.send(None, coupon=Service())

    assert jobs_shop.stored() == []


def test_missing_signal_argument_is_named_in_the_error(order_placed: Signal, welcome: Any) -> None:
    with pytest.raises(InvalidArgument, match=r"'welcome' takes: coupon\. It sends percent"):
        order_placed.send(None, percent=5)


def test_listener_that_omits_the_sender_gets_a_hint(order_placed: Signal, welcome: Any) -> None:
    with pytest.raises(InvalidArgument, match=r"Write the sender first: def \.\.\.\(sender, order\)"):
        order_placed.send(None, order=1, coupon="TEA")


# Invalid listeners


def test_listener_without_a_positional_parameter_is_rejected(jobs_shop: InProcessShop, order_placed: Signal) -> None:
    with pytest.raises(InvalidArgument, match="must take the sender first"):

        @jobs_shop.jobs.listen(order_placed, "nothing")
        def nothing() -> None: ...

    with pytest.raises(InvalidArgument, match="must take the sender first"):

        @jobs_shop.jobs.listen(order_placed, "keywords")
        def keywords(*, coupon: str) -> None: ...


def test_listener_that_takes_unserializable_signal_arguments_is_rejected(jobs_shop: InProcessShop) -> None:
    with pytest.raises(InvalidArgument, match="cannot take error and job"):

        @jobs_shop.jobs.listen(job_failed, "page")
        def page(app: None, job: object, error: object) -> None: ...


def test_listening_to_worker_idle_is_rejected(jobs_shop: InProcessShop) -> None:
    with pytest.raises(InvalidArgument, match=r"worker_idle\.connect"):
        jobs_shop.jobs.listen(worker_idle, "idle")


def test_listen_rejects_a_non_signal(jobs_shop: InProcessShop) -> None:
    with pytest.raises(InvalidArgument, match="takes a blinker signal and a name"):
        jobs_shop.jobs.listen("order-placed", "welcome")  # type: ignore[arg-type]


# Multiple apps


@pytest.fixture
def two_apps(open_shop: Callable[..., InProcessShop]) -> tuple[InProcessShop, Flask]:
    """A test app, and a second app with the same `Jobs` instance but a separate job database."""
    shop = open_shop()
    other = Flask("other", instance_path=f"{shop.app.instance_path}-other")
    other.config.update(SECRET_KEY="x", LEDGER=f"{shop.app.config['LEDGER']}-other")
    shop.jobs.init_app(other)
    return shop, other


def waiting(app: Flask) -> list[str]:
    driver = app.extensions["flask_jobs"].connections.driver()
    return [job.envelope.name for job in driver.jobs("default")]


def test_listener_dispatches_to_the_sending_app_in_any_context(
    two_apps: tuple[InProcessShop, Flask], order_placed: Signal
) -> None:
    shop, other = two_apps

    @shop.jobs.listen(order_placed, "welcome")
    def welcome(app: None) -> None: ...

    order_placed.send(other)
    with shop.context():
        order_placed.send(other)
        order_placed.send(shop.app)

    assert waiting(other) == ["welcome", "welcome"]
    assert waiting(shop.app) == ["welcome"]
    other.extensions["flask_jobs"].connections.close()


def test_worker_signal_dispatches_the_listener_to_the_workers_app(
    two_apps: tuple[InProcessShop, Flask],
) -> None:
    shop, other = two_apps

    @shop.jobs.listen(job_failed, "page")
    def page(app: None, job_id: str, job_name: str, connection: str) -> None:
        failed = shop.jobs.driver(connection).find_failed(job_id)  # type: ignore[attr-defined]
        note(f"{current_app.name}: {job_name} failed with {failed.error.message}")

    with shop.context():
        shop.jobs.dispatch(Burst("x"))
    shop.work()  # without an app context, as in a standalone process
    shop.work()

    assert shop.noted[-1] == "shop: burst failed with burst x"
    assert waiting(other) == []
    other.extensions["flask_jobs"].connections.close()


def test_signals_from_unrelated_apps_are_ignored(jobs_shop: InProcessShop, order_placed: Signal, welcome: Any) -> None:
    stranger = Flask("stranger")
    own = Flask("own")
    Jobs(own)

    order_placed.send(stranger, coupon="TEA")
    with own.app_context():
        order_placed.send(None, coupon="TEA")

    assert jobs_shop.stored() == []


def test_signal_without_an_app_raises(open_shop: Callable[..., InProcessShop], order_placed: Signal) -> None:
    shop = open_shop()

    @shop.jobs.listen(order_placed, "welcome")
    def welcome(sender: None) -> None: ...

    with pytest.raises(ConfigurationError, match="Working outside of an application context"):
        order_placed.send(None)


def test_signal_does_not_affect_an_open_transaction(two_apps: tuple[InProcessShop, Flask]) -> None:
    shop, other = two_apps

    @shop.jobs.listen(worker_started, "started")
    def started(app: None, queues: tuple[str, ...]) -> None:
        note(f"worker on {queues}")

    with shop.context():
        order = shop.add_order("kept")
        order.state = "changed"
        worker_started.send(shop.app, queues=("a",))
        assert order in shop.session.dirty
        shop.session.rollback()
    worker_started.send(shop.app, queues=("b",))

    shop.work()
    assert "worker on ('b',)" in shop.noted
    other.extensions["flask_jobs"].connections.close()


# Listeners for job signals


def drain(shop: InProcessShop) -> None:
    """Run the queued jobs and any that their signals dispatch, with a cap in case they loop."""
    for _ in range(5):
        shop.work(max_jobs=50)


def test_job_signal_listeners_do_not_trigger_each_other(jobs_shop: InProcessShop) -> None:
    @jobs_shop.jobs.listen(job_processed, "first")
    def first(app: None, job_name: str) -> None:
        note(f"first heard of {job_name}")

    @jobs_shop.jobs.listen(job_processed, "second", aliases=["second-before"])
    def second(app: None, job_name: str) -> None:
        note(f"second heard of {job_name}")

    @jobs_shop.jobs.listen(job_dispatched, "third")
    def third(app: None, job_name: str) -> None:
        note(f"third heard of {job_name}")

    jobs_shop.jobs.dispatch(Note("note"))
    job_processed.send(jobs_shop.app, job_name="second-before")
    drain(jobs_shop)

    assert sorted(jobs_shop.noted) == ["first heard of note", "note", "second heard of note", "third heard of note"]


def test_job_signal_listener_is_triggered_by_the_job_of_an_ordinary_listener(
    jobs_shop: InProcessShop, order_placed: Signal, welcome: Any
) -> None:
    @jobs_shop.jobs.listen(job_processed, "audit")
    def audit(app: None, job_name: str) -> None:
        note(f"{job_name} is done")

    order_placed.send(None, coupon="TEA")
    drain(jobs_shop)

    assert jobs_shop.noted == ["None TEA 0", "welcome is done"]


def test_committing_a_deferred_job_triggers_listeners_of_the_job_dispatched_signal(jobs_shop: InProcessShop) -> None:
    @jobs_shop.jobs.listen(job_dispatched, "audit")
    def audit(app: None, job_name: str) -> None:
        note(f"{job_name} is on its way")

    jobs_shop.session.add(Order())
    jobs_shop.jobs.dispatch(Note("note"))
    jobs_shop.session.commit()

    drain(jobs_shop)
    assert jobs_shop.noted == ["note", "note is on its way"]


# Listener lifetime


def test_reloading_a_module_replaces_its_listeners(jobs_shop: InProcessShop, order_placed: Signal) -> None:
    def load(version: int) -> None:
        def welcome(sender: None) -> None:
            note(f"version {version}")

        jobs_shop.jobs.listen(order_placed, "welcome")(welcome)

    load(1)
    load(2)
    order_placed.send(None)

    jobs_shop.work()
    assert jobs_shop.noted == ["version 2"]


def test_listeners_are_disconnected_when_the_extension_is_garbage_collected(order_placed: Signal) -> None:
    jobs = Jobs()

    @jobs.listen(order_placed, "welcome")
    def welcome(sender: None) -> None: ...

    assert order_placed.receivers
    del jobs, welcome
    gc.collect()

    assert not order_placed.receivers
