"""Listing open circuits and closing them, with the CLI and the dashboard."""

from __future__ import annotations

import json
from datetime import datetime

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from flask_jobs import Access, DiscardJob, FailJob, ReleaseJob, ThrottlesExceptions, clock
from flask_jobs.cli import jobs_cli
from tests.dashboard.conftest import Browser
from tests.support.apps import Order, note
from tests.support.stores import STORES
from tests.support.tiers import first_then

on_each_store = pytest.mark.parametrize("store", first_then(pytest.mark.ci, STORES))
on_one_store = pytest.mark.parametrize("store", STORES[:1])


def call_api(shop, middleware, *, accounts=("a", "a", "a", "a"), connection=None, **options):
    """Run one job for each account against a service that fails. Clearing the returned list repairs the service."""
    outage = [ConnectionError("refused")]

    @shop.jobs.task("api.call", middleware=middleware, backoff=9_000, max_attempts=5, **options)
    def call(account):
        if outage:
            raise outage[0]
        note(account)

    for account in accounts:
        shop.jobs.dispatch(call(account), connection=connection)
    while shop.jobs.work_one(connection=connection):
        pass
    return outage


def breaker(key="api", **options):
    return ThrottlesExceptions(key, **{"max_exceptions": 1, "decay": 3_600, **options})


def command(shop, *words):
    return shop.app.test_cli_runner().invoke(jobs_cli, words)


def document(shop, *words):
    result = command(shop, *words, "--json")
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


def circuits(shop, *words):
    return document(shop, "locks", *words)["circuits"]


@pytest.mark.parametrize(
    ("config", "options", "kept_in"),
    [({}, {}, "main"), ({"JOBS_STORE": "other"}, {}, "other"), ({}, {"store": "other"}, "other")],
)
@on_each_store
def test_an_open_circuit_is_listed_and_closing_it_runs_only_its_jobs(open_store, config, options, kept_in):
    shop = open_store(**config)
    outage = call_api(shop, lambda account: [breaker(f"api {account}", **options)], accounts="aaabb")
    listed = document(shop, "locks")
    text = command(shop, "locks").stdout
    unconfirmed = command(shop, "locks", "free", "errors/api a")
    outage.clear()
    closed = document(shop, "locks", "free", "errors/api a", "--force", "--why", "it is back")
    shop.work()

    found = {circuit["key"]: circuit for circuit in listed["circuits"]}
    first = found["errors/api a"]
    assert (len(found), first["delayed"], first["errors"], first["store"]) == (2, 2, 1, kept_in)
    assert datetime.fromisoformat(first["until"]).timestamp() == pytest.approx(clock.now() + 3_600, abs=600)
    assert (listed["locks"], listed["waiting"], listed["truncated"], listed["circuits_partial"]) == ([], [], [], False)
    assert "open after 1 error, ends in" in text
    assert "This would close the circuit 'errors/api a' and make 2 jobs due now." in unconfirmed.stderr
    assert (closed["freed"], closed["closed"], closed["promoted"]) == ([], True, 2)
    assert shop.noted == ["a", "a"]
    assert [circuit["key"] for circuit in circuits(shop)] == ["errors/api b"]
    (entry,) = document(shop, "log", "--connection", closed["connection"])["actions"]
    assert (entry["action"], entry["subject"], entry["why"]) == ("free", "lock errors/api a (circuit)", "it is back")


@on_each_store
def test_a_pause_that_has_failed_all_its_jobs_is_listed_and_can_be_closed(shop):
    call_api(shop, [breaker(retry_after=lambda error: 7_200)], retry_until=3_600)
    (circuit,) = circuits(shop)
    closed = document(shop, "locks", "free", "errors/api", "--force")

    assert (circuit["errors"], circuit["delayed"], closed["promoted"]) == (None, 0, 0)
    assert circuits(shop) == []
    assert shop.driver().count_failed() == 4


@on_one_store
def test_a_pause_without_any_job_can_be_closed_by_its_key(shop):
    call_api(shop, [breaker(retry_after=lambda error: 7_200)], retry_until=3_600)
    command(shop, "flush", "--force")

    assert document(shop, "locks", "free", "errors/api", "--force")["closed"]
    assert command(shop, "locks", "free", "errors/api", "--force").exit_code == 1


@on_each_store
def test_a_count_below_the_threshold_is_not_an_open_circuit(shop):
    call_api(shop, [breaker(max_exceptions=2)])
    backend = shop.driver().store
    backend.clear("errors/api")
    backend.tally("errors/api", seconds=3_600)

    result = command(shop, "locks", "free", "errors/api", "--force")

    assert circuits(shop) == []
    assert (result.exit_code, backend.counts(["errors/api"])) == (1, {"errors/api": 1})
    assert "No open circuit 'errors/api'" in result.stderr


@on_one_store
def test_a_shared_store_wakes_the_jobs_of_another_connection(open_store):
    shop = open_store(JOBS_STORE="main")
    call_api(shop, [breaker()], connection="other")

    assert [circuit["delayed"] for circuit in circuits(shop)] == [3]
    assert document(shop, "locks", "free", "errors/api", "--force")["promoted"] == 3


class Wrapper:
    def handle(self, job, call_next):
        breaker().handle(job, call_next)


@pytest.mark.parametrize(
    "middleware",
    [breaker(None), breaker('it\'s "ü" <b>\n is open until 1, after 9 errors'), breaker("x" * 9_000), Wrapper()],
    ids=["no key", "odd key", "long key", "wrapped"],
)
@on_one_store
def test_the_listed_key_closes_the_circuit(shop, middleware):
    call_api(shop, [middleware])
    (circuit,) = circuits(shop)

    assert document(shop, "locks", "free", circuit["key"], "--force")["promoted"] == 3


@on_one_store
def test_circuits_with_sensitive_keys_are_redacted_and_closed_separately(shop):
    accounts = ["secret-one", "secret-two"] * 3
    call_api(shop, lambda account: [breaker(account)], accounts=accounts, sensitive=["account"])
    first, second = circuits(shop)

    assert document(shop, "locks", "free", first["key"], "--force")["promoted"] == 2
    assert circuits(shop) == [second]
    assert "secret" not in json.dumps([first, second, document(shop, "log")])


@on_one_store
def test_a_list_that_omits_a_circuit_says_so(shop):
    call_api(shop, lambda account: [breaker(account)], accounts="aabb")

    listed = document(shop, "locks", "--limit", "1")

    assert (len(listed["circuits"]), listed["circuits_partial"], listed["truncated"]) == (1, True, [])


@on_one_store
def test_the_dashboard_closes_a_circuit_after_a_confirmation_and_hides_its_key_from_viewers(shop):
    for role in ("act", "view"):
        dashboard = shop.jobs.dashboard(authorize=lambda role=role: Access("ada", role))
        shop.app.register_blueprint(dashboard, url_prefix=f"/{role}", name=role)
    call_api(shop, [breaker("<acme>")])
    operator, viewer = Browser(shop.app, "/act/"), Browser(shop.app, "/view/")

    seen = [viewer.open("locks").html, viewer.open("locks?json").html]
    question = operator.press(operator.open("locks"), "Close")
    ready_before = shop.driver().size("default").ready
    after = operator.press(question, "Close circuit")
    again = operator.press(question, "Close circuit")

    assert "after 1 error" in seen[0]
    assert "acme" not in "".join([*seen, viewer.open("log").html])
    assert "Close circuit errors/<acme>? This makes 3 jobs due now" in question.text
    assert (ready_before, shop.driver().size("default").ready) == (0, 3)
    assert "closed: 3 jobs made due" in after.text
    assert "is no longer open" in again.text


@on_one_store
def test_the_circuit_of_a_subclass_that_delegates_is_listed(open_store):
    class Delegating(ThrottlesExceptions):
        def __init__(self):
            pass

        def handle(self, job, call_next):
            breaker().handle(job, call_next)

    shop = open_store()
    call_api(shop, [Delegating()])

    assert [circuit["key"] for circuit in circuits(shop)] == ["errors/api"]


@on_one_store
def test_locks_are_listed_although_the_driver_of_another_connection_raises_its_own_error(open_store, monkeypatch):
    def fail():
        raise OSError("The broker's certificate is missing.")

    shop = open_store(JOBS_STORE="main")
    call_api(shop, [breaker()])
    connections = shop.jobs.state.connections
    reader = connections.reader
    monkeypatch.setattr(connections, "reader", lambda name: fail() if name == "other" else reader(name))

    listed = document(shop, "locks")

    assert [circuit["key"] for circuit in listed["circuits"]] == ["errors/api"]
    assert listed["circuits_partial"]


@on_one_store
def test_the_list_does_not_depend_on_a_connection_that_has_its_own_lock_backend(shop, monkeypatch):
    call_api(shop, [breaker()])
    opened = []
    connections = shop.jobs.state.connections
    reader = connections.reader
    monkeypatch.setattr(connections, "reader", lambda name: opened.append(name) or reader(name))

    assert [circuit["key"] for circuit in circuits(shop)] == ["errors/api"]
    assert "other" not in opened


@on_one_store
def test_closing_a_circuit_wakes_the_jobs_of_any_connection_whose_middleware_names_its_store(shop):
    call_api(shop, [breaker(store="main")], connection="other")

    assert [circuit["store"] for circuit in circuits(shop, "--connection", "other")] == ["main"]
    assert document(shop, "locks", "free", "errors/api", "--force")["promoted"] == 3


@pytest.mark.parametrize("ending", [ReleaseJob(600), DiscardJob(), FailJob("closed")], ids=repr)
@on_one_store
def test_a_circuit_is_listed_although_the_middleware_of_its_job_now_ends_the_attempt(shop, ending):
    endings = []

    def middleware(account):
        if endings:
            raise endings[0]
        return [breaker()]

    call_api(shop, middleware)
    endings.append(ending)

    assert [circuit["key"] for circuit in circuits(shop)] == ["errors/api"]


@on_one_store
def test_the_list_saves_no_change_that_middleware_makes_to_a_row(shop):
    is_listing = False

    def middleware(order):
        if is_listing:
            order.state = "changed"
            shop.session.commit()
        return [breaker()]

    order = Order()
    shop.session.add(order)
    shop.session.commit()
    call_api(shop, middleware, accounts=[order, order])
    is_listing = True

    assert len(circuits(shop)) == 1
    shop.session.rollback()
    assert shop.session.scalar(sa.select(Order.state)) == "new"


@on_one_store
def test_a_circuit_is_listed_if_its_middleware_reads_a_lazy_relationship(shop):
    class Base(orm.DeclarativeBase):
        pass

    class Account(Base):
        __tablename__ = "accounts"
        id = sa.Column(sa.Integer, primary_key=True)
        parent_id = sa.Column(sa.ForeignKey("accounts.id"))
        parent = orm.relationship("Account", remote_side="Account.id")

    shop.jobs.model("account")(Account)
    Base.metadata.create_all(shop.session.get_bind())
    account = Account(id=2, parent=Account(id=1))
    shop.session.add(account)
    shop.session.commit()

    call_api(shop, lambda account: [breaker(f"api/{account.parent.id}", store="other")], accounts=[account, account])

    assert [(circuit["key"], circuit["store"]) for circuit in circuits(shop)] == [("errors/api/1", "other")]


@on_one_store
@pytest.mark.parametrize("takes_a_row", [True, False])
@pytest.mark.parametrize("change", ["update", "insert", "delete"])
def test_the_list_saves_no_change_that_middleware_makes_to_another_row(shop, change, takes_a_row):
    is_listing = False

    def middleware(account):
        if is_listing:
            other = shop.session.get(Order, 2)
            if change == "update":
                other.state = "changed"
            elif change == "insert":
                shop.session.add(Order(id=3))
            else:
                shop.session.delete(other)
            shop.session.commit()
        return [breaker()]

    order = Order(id=1)
    shop.session.add_all([order, Order(id=2)])
    shop.session.commit()
    call_api(shop, middleware, accounts=[order if takes_a_row else 1] * 2)
    is_listing = True

    assert len(circuits(shop)) == 1
    shop.session.rollback()
    assert shop.session.scalars(sa.select(Order.state)).all() == ["new", "new"]
