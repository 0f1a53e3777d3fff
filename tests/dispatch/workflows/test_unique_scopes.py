"""Carried values in unique keys, and the warnings about duplicates that are probably lost work."""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
import sqlalchemy as sa
from flask import g

from flask_jobs import InvalidArgument, Job, KeyHeld, Status, clock
from tests.support.apps import Order, note
from tests.support.tiers import first_then

from .conftest import Once, Stage, Step, UntilRunning, open_stage

on_sqlite = pytest.mark.parametrize("stage", ["sqlite"], indirect=True)


class Report(Job):
    """Records its tenant."""

    unique = True

    def handle(self) -> None:
        note(str(g.get("tenant")))


@pytest.fixture(params=first_then(pytest.mark.ci, ["sqlite", "postgresql", "mariadb"]))
def sql(request: pytest.FixtureRequest) -> Iterator[Stage]:
    with ExitStack() as stack:
        yield open_stage(request, stack)


def carry(stage: Stage, name: str = "tenant", **options: Any) -> None:
    stage.shop.jobs.carry(name, lambda: g.get(name), lambda value: setattr(g, name, value), **options)


def carry_tenant(stage: Stage, **options: Any) -> None:
    carry(stage, **options)
    stage.shop.jobs.register("report")(Report)


def dispatch_for(stage: Stage, tenant: object, job: Job | None = None, **options: Any) -> Any:
    g.tenant = tenant
    return stage.dispatch(job or Report(), **options)


def for_each(*tenants: object) -> Iterator[Job]:
    for g.tenant in tenants:
        yield Report()


def write(stage: Stage) -> None:
    stage.shop.session.add(Order(state="new"))
    stage.shop.session.flush()


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    records = [record for record in caplog.records if record.name == "flask_jobs.dispatch.duplicates"]
    return [record.getMessage() for record in records if record.levelno == logging.WARNING]


def record_lookups(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    looked_up, find = list[str](), stage.driver.find_in_store
    monkeypatch.setattr(stage.driver, "find_in_store", lambda job_id: (looked_up.append(job_id), find(job_id))[1])
    return looked_up


def test_each_tenant_has_its_own_key_however_the_job_is_dispatched(stage: Stage, caplog: Any) -> None:
    carry_tenant(stage, scope=True)
    jobs = stage.shop.jobs

    jobs.dispatch_many(for_each("a", "a", "b", None, None, 7, "7"), connection=stage.connection)
    for g.tenant in ("c", "d"):
        stage.batch([Report(), Report()])
    write(stage)
    deferred = [dispatch_for(stage, tenant).status for tenant in ("e", "e", "f")]
    stage.shop.session.commit()
    for g.tenant in ("g", "h"):
        stage.chain([Report(), Report()])
    stage.work()

    assert deferred == [Status.DEFERRED, Status.DUPLICATE, Status.DEFERRED]
    assert sorted(stage.noted) == ["7", "None", *"abcdefgghh"]
    assert warnings(caplog) == []


@on_sqlite
@pytest.mark.parametrize(("scope", "tenant"), [(None, "acme"), (False, "acme"), (True, None)])
def test_a_key_without_a_scoped_value_is_that_of_earlier_releases(stage: Stage, scope: Any, tenant: Any) -> None:
    carry_tenant(stage, scope=scope)

    key = stage.driver.find(dispatch_for(stage, tenant, Once("a")).id).envelope.ties.key

    assert (key.digest, key.said) == (hashlib.sha256(b"once\0a").hexdigest(), "once:a")


@on_sqlite
def test_a_scoped_key_is_stable_and_shows_the_names_but_not_the_values(stage: Stage) -> None:
    carry_tenant(stage, scope=True)
    carry(stage, "meta", scope=True)
    carry(stage, "request")
    g.meta, g.request = 7, "r1"

    key = stage.driver.find(dispatch_for(stage, "acme", Once("a")).id).envelope.ties.key

    assert key.digest == hashlib.sha256(b'{"meta": "7", "tenant": "acme"}\0once\0a').hexdigest()
    assert key.said == "once:a (per meta, tenant)"


@on_sqlite
def test_a_retry_reacquires_the_key_of_the_jobs_own_tenant(stage: Stage) -> None:
    carry_tenant(stage, scope=True)
    acme, birch = (dispatch_for(stage, tenant, Once("a", does="fail")) for tenant in ("acme", "birch"))
    stage.work()
    dispatch_for(stage, "birch", Once("a"))

    retried = stage.shop.jobs.retry(acme.id)

    assert dispatch_for(stage, "acme", Once("a")).holder == retried
    with pytest.raises(KeyHeld):
        stage.shop.jobs.retry(birch.id)


@on_sqlite
def test_a_scope_must_be_a_bool(stage: Stage) -> None:
    with pytest.raises(InvalidArgument, match="must be True or False, not str"):
        carry(stage, scope="tenant")


def test_another_tenants_duplicate_is_logged_once_per_job_name_without_the_values(stage: Stage, caplog: Any) -> None:
    carry_tenant(stage)
    carry(stage, "locale")
    g.locale = "de"

    for _ in range(2):
        stage.shop.jobs.dispatch_many(for_each("acme", "acme", "birch", "cedar"), connection=stage.connection)

    (warning,) = warnings(caplog)
    assert warning.startswith("report was dropped as a duplicate of [job:")
    assert "differ in the carried value of 'tenant'. " in warning
    assert all(advice in warning for advice in ("scope=True", "scope=False"))
    assert not any(tenant in caplog.text for tenant in ("acme", "birch", "cedar"))


def test_each_way_of_dropping_another_tenants_job_warns(queued: Stage, caplog: Any) -> None:
    carry_tenant(queued)
    session = queued.shop.session

    def in_transaction(job: Job, end: Any) -> None:
        write(queued)
        queued.dispatch(job)
        end()

    def behind_a_deferred_job(job: Job) -> None:
        queued.shop.jobs.cancel(holder)
        write(queued)
        dispatch_for(queued, "acme", job)
        dispatch_for(queued, "birch", job)
        session.rollback()

    ways = {
        "dispatch": queued.dispatch,
        "commit": lambda job: in_transaction(job, session.commit),
        "rollback": lambda job: in_transaction(job, session.rollback),
        "same-transaction": behind_a_deferred_job,
        "until-processing": lambda job: in_transaction(job, session.commit),
        "batch": lambda job: queued.batch([job]),
        "deferred-batch": lambda job: (write(queued), queued.batch([job]), session.commit()),
        "first-link": lambda job: queued.chain([job, Step("a")]),
        "later-link": lambda job: (queued.chain([Step("a"), job]), queued.work()),
        "callback": lambda job: (queued.batch([Step("a")], then=job), queued.work()),
    }
    for name, dispatch in ways.items():
        unique = "until_processing" if name == "until-processing" else True
        task = queued.shop.jobs.task(name, unique=unique)(lambda: None)
        holder = dispatch_for(queued, "acme", task(), delay=600)
        g.tenant = "birch"
        dispatch(task())

    assert [warning.split()[0] for warning in warnings(caplog)] == list(ways)


@pytest.mark.parametrize("stage", ["fake"], indirect=True)
@pytest.mark.parametrize(("scope", "ran", "warned"), [(None, [], 1), (True, ["None"], 0)])
def test_a_tenants_job_blocks_a_schedule_only_without_a_scope(
    stage: Stage, caplog: Any, scope: Any, ran: list[str], warned: int
) -> None:
    carry_tenant(stage, scope=scope)
    stage.shop.jobs.schedule(every=60, job=Report)
    dispatch_for(stage, "acme", delay=3_600)

    stage.queue.travel(60)
    stage.work()

    assert (stage.noted, len(warnings(caplog))) == (ran, warned)


@on_sqlite
@pytest.mark.parametrize("scopes", [{}, {"request": False}, {"request": False, "tenant": True}])
def test_the_holder_is_not_read_unless_a_value_has_no_scope(
    stage: Stage, monkeypatch: Any, caplog: Any, scopes: dict[str, bool]
) -> None:
    for name, scope in scopes.items():
        carry(stage, name, scope=scope)
    looked_up = record_lookups(stage, monkeypatch)

    results = [dispatch_for(stage, "acme", Once("a")) for g.request in ("r1", "r2")]

    assert results[1].status is Status.DUPLICATE
    assert (looked_up, warnings(caplog)) == ([], [])


@on_sqlite
def test_at_most_ten_holders_are_read_per_minute(stage: Stage, monkeypatch: Any, caplog: Any) -> None:
    carry_tenant(stage)
    looked_up, now = record_lookups(stage, monkeypatch), clock.monotonic()
    monkeypatch.setattr(clock, "monotonic", lambda: now)
    g.tenant = "acme"

    stage.shop.jobs.dispatch_many(Once(str(number)) for number in range(20) for _ in range(3))

    assert (len(looked_up), len(set(looked_up)), warnings(caplog)) == (10, 10, [])
    now += 60
    dispatch_for(stage, "birch", Once("19"))
    assert len(warnings(caplog)) == 1


@on_sqlite
def test_a_failed_lookup_fails_neither_the_dispatch_nor_the_commit(stage: Stage, monkeypatch: Any, caplog: Any) -> None:
    carry_tenant(stage)
    attempts = []
    monkeypatch.setattr(stage.driver, "find_in_store", lambda job_id: (attempts.append(job_id), 1 / 0))
    for job in (Report(), Once("a")):
        dispatch_for(stage, "acme", job)

    results = [dispatch_for(stage, "birch") for _ in range(2)]
    write(stage)
    results.append(dispatch_for(stage, "birch", Once("a")))
    stage.shop.session.commit()

    assert {result.status for result in results} == {Status.DUPLICATE}
    assert stage.shop.rows("SELECT count(*) FROM flask_jobs") == [(2,)]
    assert (len(attempts), warnings(caplog)) == (2, [])


def test_the_holder_is_not_read_while_the_apps_transaction_is_open(sql: Stage, monkeypatch: Any) -> None:
    carry_tenant(sql)
    dispatch_for(sql, "acme")
    looked_up, session = record_lookups(sql, monkeypatch), sql.shop.session
    at_commit = []
    sa.event.listen(sql.shop.engine, "commit", lambda connection: at_commit.extend(looked_up))

    write(sql)
    with session.begin_nested():
        holder = dispatch_for(sql, "birch").holder
    sql.batch([Report()])
    session.commit()

    assert (at_commit, looked_up) == ([], [holder])


def test_the_holder_is_not_read_within_an_outer_transaction(open_shop: Any, monkeypatch: Any) -> None:
    shop = open_shop("scoped_session")
    with shop.context(), shop.engine.connect() as connection:
        stage = Stage(shop, "sqlite", lambda fake: None)
        carry_tenant(stage)
        dispatch_for(stage, "acme")
        looked_up = record_lookups(stage, monkeypatch)
        connection.begin()
        shop.session.remove()
        shop.session.configure(bind=connection)

        write(stage)
        result = dispatch_for(stage, "birch")
        stage.batch([Report()])
        shop.session.commit()

    assert (result.status, looked_up) == (Status.DUPLICATE, [])


@pytest.mark.parametrize("writes", [False, True], ids=["immediate", "deferred"])
def test_a_successor_that_is_dropped_as_its_own_duplicate_is_logged_once(
    stage: Stage, caplog: Any, writes: bool
) -> None:
    @stage.shop.jobs.task("poll", unique=True)
    def poll() -> None:
        if writes:
            write(stage)
        stage.dispatch(poll())
        stage.shop.session.commit()

    first = stage.dispatch(poll())
    stage.work()
    stage.dispatch(poll())
    stage.work()

    (warning,) = warnings(caplog)
    assert warning.startswith(f"The unique job poll [job:{first.id}] dispatched its successor")
    assert 'unique="until_processing"' in warning


@on_sqlite
def test_a_job_that_dispatches_the_duplicate_of_another_job_is_not_warned_of(stage: Stage, caplog: Any) -> None:
    results = []

    @stage.shop.jobs.task("poll", unique="until_processing")
    def poll() -> None:
        results.extend(stage.dispatch(job, delay=600).status for job in (poll(), poll(), UntilRunning("a")))

    stage.dispatch(UntilRunning("a"), delay=600)
    stage.dispatch(poll())
    stage.work()

    assert results == [Status.PUSHED, Status.DUPLICATE, Status.DUPLICATE]
    assert warnings(caplog) == []
