"""Which rows a database lock refreshes, and on which connection."""

import shutil

import pytest
import sqlalchemy as sa
from flask import Flask
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from flask_jobs import ConfigurationError, Job, Jobs, WithoutOverlapping
from tests.support.apps import Base, Draft, Order
from tests.support.stores import SQL, change_elsewhere, drain, on, warnings_in

PAY = sa.update(Order).values(state="paid")

LOCKS = {
    "instance": lambda session, order: session.scalars(sa.select(Order).filter_by(id=order.id).with_for_update()).one(),
    "refresh": lambda session, order: session.refresh(order, with_for_update=True),
    "column": lambda session, order: session.scalar(sa.select(Order.state).with_for_update()),
    "other model": lambda session, order: session.scalar(sa.select(Draft).with_for_update()),
    "text": lambda session, order: session.execute(sa.text("BEGIN IMMEDIATE")),
}
RETURNING = ("instance", "refresh")

under_each_setting = pytest.mark.parametrize("setting", [None, "all", "returned"])


def expected_states(setting, lock):
    """The states of the row that the job locks, and of its other row, after both were paid elsewhere."""
    if setting != "returned":
        return ["paid", "paid"]
    return ["paid" if lock in RETURNING else "new", "new"]


@under_each_setting
@pytest.mark.parametrize("lock", LOCKS)
def test_the_setting_decides_whether_a_lock_refreshes_rows_that_it_did_not_return(open_store, caplog, setting, lock):
    shop, seen = open_store(JOBS_LOCK_REFRESH=setting), []

    @shop.jobs.task("compare")
    def compare(order, other):
        change_elsewhere(shop, PAY)
        LOCKS[lock](shop.session, order)
        seen.extend((order.state, other.state))

    shop.jobs.run(compare(shop.add_order(), shop.add_order())).assert_done()

    assert seen == expected_states(setting, lock)
    assert ["JOBS_LOCK_REFRESH" in warning for warning in warnings_in(caplog)] == ([] if setting else [True])


def test_the_warning_is_logged_once_per_job_name(shop, jobs, caplog):
    def lock(order):
        change_elsewhere(shop, PAY)
        LOCKS["column"](shop.session, order)

    @jobs.register("refund")
    class Refund(Job):
        max_attempts = 1

        def __init__(self, order):
            self.order = order

        def handle(self):
            raise RuntimeError("declined")

        def failed(self, error):
            lock(self.order)

    for make_job in [jobs.task("translate")(lock), Refund] * 2:
        jobs.dispatch(make_job(shop.add_order()))
        drain(jobs)

    warnings = [warning for warning in warnings_in(caplog) if "JOBS_LOCK_REFRESH" in warning]
    assert [warning.split()[1] for warning in warnings] == ["translate", "refund"]
    assert "(Order)" in warnings[0]


def test_nothing_is_logged_if_only_a_returned_row_has_changed(shop, jobs, caplog):
    @jobs.task("lock")
    def lock(order, other):
        change_elsewhere(shop, PAY.filter_by(id=order.id))
        assert LOCKS["instance"](shop.session, order).state == "paid"

    jobs.run(lock(shop.add_order(), shop.add_order())).assert_done()

    assert warnings_in(caplog) == []


def test_an_unknown_value_is_rejected(open_store):
    with pytest.raises(ConfigurationError, match=r'JOBS_LOCK_REFRESH.*"all" or "returned"'):
        open_store(JOBS_LOCK_REFRESH="locked")


def test_a_similar_key_is_only_warned_about(open_store, caplog):
    open_store(JOBS_LOCKS_REFRESH="all", TESTING=False).app.test_client().get("/")

    assert "Did you mean JOBS_LOCK_REFRESH?" in caplog.text


RELOADING_LOCKS = {
    "refresh": LOCKS["refresh"],
    "populate_existing": lambda session, order: session.query(Order).populate_existing().with_for_update().one(),
    "expired": lambda session, order: (session.commit(), session.query(Order).with_for_update().one()),
}


@on(*SQL)
@pytest.mark.parametrize("setting", ["all", "returned"])
@pytest.mark.parametrize("lock", RELOADING_LOCKS)
def test_what_the_locking_query_has_loaded_is_not_read_again(open_store, setting, lock):
    shop, statements = open_store(JOBS_LOCK_REFRESH=setting), []
    sa.event.listen(shop.engine, "before_cursor_execute", lambda *call: statements.append(call[2]))

    @shop.jobs.task("lock")
    def take_lock(order):
        change_elsewhere(shop, PAY)
        statements.clear()
        RELOADING_LOCKS[lock](shop.session, order)
        assert order.state == "paid"
        assert len(statements) == 1

    shop.jobs.run(take_lock(shop.add_order())).assert_done()


def test_what_a_parameter_of_the_query_has_loaded_before_the_lock_is_read_again(shop, jobs):
    @jobs.task("lock")
    def lock(order):
        def read_key():
            key = order.id
            change_elsewhere(shop, PAY)
            return key

        shop.session.commit()
        shop.session.query(Order).filter_by(id=sa.bindparam("key", callable_=read_key)).with_for_update().one()
        assert order.state == "paid"

    jobs.run(lock(shop.add_order())).assert_done()


@pytest.fixture
def engines(tmp_path):
    engines = [sa.create_engine(f"sqlite:///{tmp_path}/{name}.db", poolclass=sa.NullPool) for name in "ab"]
    for engine in engines:
        Base.metadata.create_all(engine)
    return engines


def states_after_lock(factory, *, setting, lock, paid_in, replicate=lambda: None, middleware=()):
    """Run a job with two orders in an app with this session factory, and return their states under the lock."""
    session, seen = scoped_session(factory), []
    app = Flask("bank")
    app.config.update(JOBS_DEFAULT="fake", JOBS_LOCK_REFRESH=setting)
    app.teardown_appcontext(lambda error: session.remove())
    jobs = Jobs(app, session=session)
    jobs.model("order")(Order)

    @jobs.task("compare", middleware=middleware)
    def compare(order, other):
        for engine in paid_in:
            with engine.begin() as connection:
                connection.execute(PAY)
        lock(session, order)
        seen.extend((order.state, other.state))

    with app.app_context():
        session.add_all(orders := [Order(id=1), Order(id=2)])
        session.commit()
        replicate()
        jobs.run(compare(*orders)).assert_done()
    return seen


@under_each_setting
@pytest.mark.parametrize("lock", [*RETURNING, "column", "other model"])
def test_a_sharded_session_refreshes_each_row_from_its_shard(engines, setting, lock):
    factory = sessionmaker(
        class_=ShardedSession,
        shards={"even": engines[0], "odd": engines[1]},
        shard_chooser=lambda mapper, instance, clause=None: "odd" if instance.id % 2 else "even",
        identity_chooser=lambda *args, **kwargs: ["even", "odd"],
        execute_chooser=lambda context: ["even", "odd"],
    )
    middleware = [WithoutOverlapping()]

    seen = states_after_lock(factory, setting=setting, lock=LOCKS[lock], paid_in=engines, middleware=middleware)

    assert seen == expected_states(setting, lock)


@under_each_setting
@pytest.mark.parametrize("lock", LOCKS)
def test_a_routing_session_does_not_refresh_from_its_replica(engines, setting, lock):
    primary, replica = engines

    class RoutingSession(Session):
        def get_bind(self, mapper=None, clause=None):
            return replica if isinstance(clause, sa.Select) and "FOR UPDATE" not in str(clause) else primary

    seen = states_after_lock(
        sessionmaker(class_=RoutingSession),
        setting=setting,
        lock=LOCKS[lock],
        paid_in=[primary],
        replicate=lambda: shutil.copy(primary.url.database, replica.url.database),
    )

    assert seen == expected_states(setting, lock)


def test_a_row_is_refreshed_from_the_bind_that_its_query_names(engines):
    default, named = engines

    def lock(session, order):
        session.execute(sa.select(Order).with_for_update(), bind_arguments={"bind": named})

    seen = states_after_lock(
        sessionmaker(default),
        setting="returned",
        lock=lock,
        paid_in=[named],
        replicate=lambda: shutil.copy(default.url.database, named.url.database),
    )

    assert seen == ["paid", "paid"]


def test_a_lock_in_one_database_refreshes_the_rows_of_another(engines):
    factory = sessionmaker(binds={Order: engines[0], Draft: engines[1]})

    assert states_after_lock(factory, setting="all", lock=LOCKS["other model"], paid_in=engines) == ["paid", "paid"]
