"""Atomic jobs: what is committed, what is rejected, and how a worker that lost its lease is fenced."""

from __future__ import annotations

from contextlib import suppress
from types import NoneType

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy_lite import SQLAlchemy as SQLAlchemyLite

from flask_jobs import CheckpointError, ConfigurationError, Job, Jobs, JobTimeout, current_job
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from flask_jobs.execution.outcome import Interrupted
from tests.support.apps import KINDS, Note, Order, note
from tests.support.brokers import own_queues, required_rabbitmq
from tests.support.databases import POSTGRESQL
from tests.support.stores import SERVERS, SQL, add, command, committed, drain, on


def take_snapshot(shop):
    """Begin a snapshot transaction, where supported, which cannot update rows that others change afterwards."""
    dialect = shop.engine.dialect
    if dialect.name == "postgresql":
        shop.session.execute(sa.text("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"))
    elif getattr(dialect, "is_mariadb", False):
        shop.session.execute(sa.text("SET SESSION innodb_snapshot_isolation = ON"))
    shop.session.scalars(sa.select(Order)).all()


@on(*SQL, "fake", "sync")
@pytest.mark.parametrize("kind", KINDS)
def test_writes_and_dispatches_are_committed_when_the_job_returns(open_store, kind):
    shop = open_store(kind)

    @shop.jobs.task("credit", atomic=True, keep_result=60)
    def credit():
        status = shop.jobs.dispatch(Note("receipt")).status
        with shop.session.begin_nested():
            add(shop, status.value)
        return add(shop, "entry")

    sent = shop.jobs.dispatch(credit())
    drain(shop.jobs)

    assert (committed(shop), shop.noted) == (["deferred", "entry"], ["receipt"])
    assert shop.jobs.find_job(sent).value.state == "entry"


@on(*SQL)
@pytest.mark.parametrize("ending", ["error", "release", "fail", "delete"])
def test_job_that_does_not_succeed_rolls_back_to_its_last_checkpoint(shop, jobs, ending):
    class CommitsAfterwards:
        def handle(self, job, call_next):
            try:
                call_next()
            finally:
                shop.session.commit()

    @jobs.register("credit")
    class Credit(Job):
        atomic = True
        max_attempts = 1

        def middleware(self):
            return [CommitsAfterwards()]

        def handle(self):
            current_job.step("first", add, shop, "kept")
            jobs.dispatch(Note("never"))
            add(shop, "lost")
            shop.session.flush()
            if ending == "error":
                raise ValueError
            current_job.fail("no") if ending == "fail" else getattr(current_job, ending)()

    jobs.dispatch(Credit())
    drain(jobs)

    assert (committed(shop), shop.noted) == (["kept"], [])


def write_elsewhere(shop):
    other = shop.app.extensions["sqlalchemy"].engines["other"]
    shop.session.execute(sa.text("CREATE TABLE other (id INTEGER)"), bind_arguments={"bind": other})


MISTAKES = {
    "must not commit": lambda shop: shop.session.commit(),
    "Use flush()": lambda shop: shop.session.connection().commit(),
    "second engine": write_elsewhere,
    "cannot join": lambda shop: shop.jobs.dispatch(Note("x"), connection="elsewhere"),
    "replaced its session": lambda shop: shop.session.remove(),
}


@on(*SQL, "fake")
@pytest.mark.parametrize("message", MISTAKES)
def test_misuse_rolls_back_and_fails_the_job_permanently(open_store, tmp_path, message):
    url = f"sqlite:///{tmp_path}/other.db"
    connections = {"elsewhere": {"driver": "database", "url": url}}
    shop = open_store(SQLALCHEMY_BINDS={"other": url}, JOBS_CONNECTIONS=connections)

    @shop.jobs.task("mistaken", atomic=True)
    def mistaken():
        add(shop, "lost")
        shop.session.flush()
        with suppress(BaseException):
            MISTAKES[message](shop)

    shop.jobs.dispatch(mistaken())
    result = shop.jobs.work_one()
    shop.app.extensions["sqlalchemy"].engines["other"].dispose()

    result.assert_failed_with(CheckpointError, message)
    assert committed(shop) == []


@on("redis")
def test_a_store_outside_the_apps_database_is_rejected_by_every_entry_point(shop, jobs):
    def credit():
        note("ran")

    jobs.dispatch(jobs.task("credit")(credit)())
    atomic = jobs.task("credit", atomic=True)(credit)

    jobs.work_one().assert_failed_with(ConfigurationError, "app's engine")
    assert "app's engine" in " ".join(command(shop, "check", exit_code=1).split())
    for call in (jobs.dispatch, jobs.run):
        with pytest.raises(ConfigurationError, match="app's engine"):
            call(atomic())
    with jobs.fake(), pytest.raises(ConfigurationError, match="app's engine"):
        jobs.dispatch(atomic())
    assert shop.noted == []


@on(*SQL)
@pytest.mark.parametrize("nested", [False, True])
def test_an_autocommit_engine_is_rejected_at_dispatch(open_store, nested):
    options = {"isolation_level": "AUTOCOMMIT"}
    jobs = open_store(SQLALCHEMY_ENGINE_OPTIONS={"execution_options": options} if nested else options).jobs

    with pytest.raises(ConfigurationError, match="autocommit"):
        jobs.dispatch(jobs.task("credit", atomic=True)(lambda: None)())


@on(*SQL)
def test_autocommit_in_connect_args_is_rejected_before_the_job_runs(open_store, store):
    arguments = {"isolation_level": None} if store == "sqlite" else {"autocommit": True}
    shop = open_store(SQLALCHEMY_ENGINE_OPTIONS={"connect_args": arguments})
    shop.jobs.dispatch(shop.jobs.task("credit", atomic=True)(lambda: note("ran"))())

    shop.jobs.work_one().assert_failed_with(ConfigurationError, "autocommit")
    assert "autocommit" in command(shop, "check", exit_code=1)
    assert shop.noted == []
    writing = shop.jobs.task("writing", atomic=True)(lambda: add(shop, "entry"))
    shop.jobs.run(writing()).assert_failed_with(CheckpointError, "autocommit")


@pytest.mark.parametrize("session", [None, sa.orm.sessionmaker()])
def test_app_without_a_shared_session_supports_steps_but_not_atomic_jobs(session):
    app = Flask("bare")
    app.config["JOBS_DEFAULT"] = "sync"
    jobs = Jobs(app, session=session)

    with app.app_context():
        jobs.run(jobs.task("steps")(lambda: current_job.step("a", int))(), resume=True).assert_done()
        with pytest.raises(ConfigurationError, match="no session"):
            jobs.dispatch(jobs.task("credit", atomic=True)(lambda: None)())


@on(*SQL)
@pytest.mark.parametrize("fault", ["timeout", "disconnect"])
@pytest.mark.parametrize("is_committed", [True, False])
def test_an_ambiguous_commit_is_resolved_by_reading_the_record(shop, jobs, monkeypatch, fault, is_committed):
    def faulty_commit(connection):
        monkeypatch.undo()
        if is_committed:
            connection.commit()
        if fault == "timeout":
            raise JobTimeout
        connection.dbapi_connection.close()
        connection.commit()

    @jobs.register("credit")
    class Credit(Job):
        atomic = True
        max_attempts = 1

        def handle(self):
            add(shop, "entry")
            jobs.dispatch(Note("receipt"))
            monkeypatch.setattr(shop.engine.dialect, "do_commit", faulty_commit)

        def failed(self, error):
            note("failed")

    jobs.chain([Credit(), Note("next")], catch=Note("catch"))
    drain(jobs)

    expected = (["entry"], ["next", "receipt"]) if is_committed else ([], ["catch", "failed"])
    assert (committed(shop), sorted(shop.noted)) == expected


@on(*SQL)
def test_rows_created_by_a_step_stay_writable_after_a_lost_commit_reply(shop, jobs, monkeypatch):
    def lose_the_reply(connection):
        monkeypatch.undo()
        connection.commit()
        connection.dbapi_connection.close()
        connection.commit()

    def create():
        monkeypatch.setattr(shop.engine.dialect, "do_commit", lose_the_reply)
        return add(shop, "draft")

    @jobs.task("bill", atomic=True, max_attempts=1)
    def bill():
        current_job.step("create", create).state = "final"

    jobs.dispatch(bill())
    drain(jobs)[-1].assert_done()

    assert committed(shop) == ["final"]


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("commits", [False, True])
def test_an_async_session_must_commit_in_a_step_and_cannot_be_atomic(databases, atomic, commits):
    app, engine = Flask("lite"), {"url": databases.url(POSTGRESQL), "poolclass": sa.NullPool}
    app.config.update(SQLALCHEMY_ENGINES={"default": engine}, SQLALCHEMY_ASYNC_ENGINES={"default": engine})
    db, jobs = SQLAlchemyLite(app), Jobs(app)

    async def write():
        db.async_session.add(Order())
        await (db.async_session.commit() if commits else db.async_session.flush())

    @jobs.task("credit", atomic=atomic)
    async def credit():
        await current_job.step("write", write)

    with app.app_context():
        Order.__table__.create(db.engine, checkfirst=True)
        result = jobs.run(credit())
        stored = db.session.query(Order).count()

    assert (type(result.error), stored) == ((NoneType, 1) if commits and not atomic else (CheckpointError, 0))


@pytest.mark.parametrize("jobs_bind", [None, "other"])
@pytest.mark.parametrize("written_bind", [None, "other"])
def test_every_runner_rejects_writes_outside_the_job_store_database(open_store, tmp_path, jobs_bind, written_bind):
    connections = {"database": {"bind": jobs_bind}}
    shop = open_store(SQLALCHEMY_BINDS={"other": f"sqlite:///{tmp_path}/other.db"}, JOBS_CONNECTIONS=connections)
    jobs, engines = shop.jobs, shop.app.extensions["sqlalchemy"].engines
    Order.__table__.create(engines["other"])

    @jobs.task("audit", atomic=True)
    def audit():
        shop.session.execute(sa.insert(Order.__table__), bind_arguments={"bind": engines[written_bind]})

    jobs.dispatch(audit())
    results = [jobs.work_one(), jobs.run(audit())]
    with jobs.fake() as queue:
        jobs.dispatch(audit())
        results += queue.drain()
    with suppress(CheckpointError):
        assert jobs.dispatch(audit(), connection="sync")
        assert jobs_bind == written_bind
    engines["other"].dispose()

    assert [type(result.error) for result in results] == [
        NoneType if jobs_bind == written_bind else CheckpointError
    ] * 3


def test_check_warns_if_an_atomic_job_takes_a_model_from_a_different_database(open_store, tmp_path):
    binds = {"other": f"sqlite:///{tmp_path}/other.db"}
    shop = open_store(SQLALCHEMY_BINDS=binds, JOBS_CONNECTIONS={"database": {"bind": "other"}})

    @shop.jobs.task("pack", atomic=True)
    def pack(order: Order | None, remark: str) -> None: ...

    output = command(shop, "check", "--timeout", "30")
    shop.app.extensions["sqlalchemy"].engines["other"].dispose()

    assert "pack is atomic, and fails if it writes to the database of its argument 'order'" in output
    assert "remark" not in output


@on(*SQL)
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_stale_worker_rolls_back_after_a_second_worker_claims_the_record(shop, jobs, travel, has_snapshot):
    @jobs.task("credit", atomic=True)
    def credit():
        if current_job.attempt == 1:
            if has_snapshot:
                take_snapshot(shop)
            travel(1_000)
            jobs.work_one().assert_done()
        add(shop, current_job.attempt)
        jobs.dispatch(Note(str(current_job.attempt)))

    jobs.dispatch(credit())
    late, _ = drain(jobs)

    assert isinstance(late.outcome, Interrupted)
    assert committed(shop) == shop.noted == ["2"]


@on(*SQL)
def test_step_is_kept_if_a_stale_worker_commits_before_the_record_is_reclaimed(shop, jobs, travel):
    driver, token = jobs.driver(), new_id()

    def lose_the_lease():
        travel(1_000)
        assert driver.pop(["default"], token, Room()).reservations
        add(shop, "once")

    @jobs.task("credit", atomic=True)
    def credit():
        current_job.step("entry", lose_the_lease)
        if current_job.attempt == 1:
            raise ValueError

    jobs.dispatch(credit())
    jobs.work_one()
    driver.recover(token)
    other = jobs.work_one()

    other.assert_done()
    assert (other.steps, committed(shop)) == ([], ["once"])


@on(*SERVERS)
def test_leases_are_renewed_while_a_worker_is_between_update_and_commit(shop, jobs):
    driver, lost = jobs.driver(), []

    @jobs.task("credit", atomic=True)
    def credit():
        leases = [current_job.run.reservation, *driver.pop(["default"], new_id(), Room()).reservations]
        jobs.dispatch(Note("receipt"))
        sa.event.listen(shop.session.connection(), "commit", lambda _: lost.append(driver.renew(leases)))

    jobs.dispatch_many([credit(), Note("other")])
    jobs.work_one().assert_done()

    assert lost == [[]]


def run_long_step(shop, travel):
    """Run an atomic step whose record becomes due for deletion while its snapshot is open and its lease renewed."""
    jobs, driver = shop.jobs, shop.jobs.driver()

    def long_step():
        for _ in range(2):
            travel(4 * 86_400)
            assert driver.renew([current_job.run.reservation]) == []
        driver.delete_old_records()
        add(shop, "entry")
        jobs.dispatch(Note("receipt"), connection="database")

    @jobs.task("long", atomic=True, max_attempts=1, keep_result=60)
    def long():
        take_snapshot(shop)
        current_job.step("long", long_step)

    sent = jobs.dispatch(long())
    assert jobs.find_job(sent).state == "waiting"
    for result in drain(jobs):
        result.assert_done()
    assert shop.noted == ["receipt"]


LONG_LEASE = {"retry_after": 5 * 86_400}


@on(*SQL)
def test_a_long_step_commits_under_snapshot_isolation_with_a_pool_size_of_one(open_store, travel):
    pool = {"pool_size": 1, "max_overflow": 0, "pool_timeout": 1}
    shop = open_store(SQLALCHEMY_ENGINE_OPTIONS=pool, JOBS_CONNECTIONS={"database": LONG_LEASE})

    run_long_step(shop, travel)

    assert committed(shop) == ["entry"]


@on("postgresql")
def test_a_long_step_commits_with_a_tenants_search_path(open_store, travel):
    shop = open_store(JOBS_CONNECTIONS={"database": LONG_LEASE})
    with shop.engine.begin() as connection:
        connection.exec_driver_sql("CREATE SCHEMA acme; CREATE TABLE acme.orders (id SERIAL, state TEXT)")

    @sa.event.listens_for(shop.session, "after_begin")
    def use_tenant(session, transaction, connection):
        connection.exec_driver_sql("SET LOCAL search_path = acme")

    try:
        run_long_step(shop, travel)
    finally:
        with shop.engine.begin() as connection:
            states = connection.exec_driver_sql("SELECT state FROM acme.orders").scalars().all()
            connection.exec_driver_sql("DROP SCHEMA acme CASCADE")

    assert (states, committed(shop)) == (["entry"], [])


@on(*SQL)
def test_a_long_step_commits_in_a_worker_of_a_broker_connection(open_store, travel):
    with own_queues() as queues:
        queues.transport().depth("default")  # so that the queue is deleted afterwards
        broker = {"driver": "rabbitmq", "url": required_rabbitmq(), "store": "database", "prefix": queues.prefix}
        shop = open_store(JOBS_DEFAULT="broker", JOBS_CONNECTIONS={"broker": {**broker, **LONG_LEASE}})

        run_long_step(shop, travel)
        shop.jobs.close()

    assert committed(shop) == ["entry"]


@on(*SQL)
def test_every_checkpoint_stores_its_jobs_within_its_transaction(shop, jobs, monkeypatch):
    @jobs.task("fan-out", atomic=True, timeout=0)
    def fan_out():
        cursor = current_job.cursor("jobs", start=0)
        while cursor.value < 50:
            jobs.dispatch(Note("x"))
            cursor.commit(cursor.value + 1)

    jobs.dispatch(fan_out())
    monkeypatch.setattr(jobs.driver(), "push", None)
    jobs.work_one().assert_done()

    assert jobs.driver().size("default").ready == 50
