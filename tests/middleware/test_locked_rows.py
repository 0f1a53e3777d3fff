"""A job that holds a lock sees its rows as the previous holder left them."""

import pytest
import sqlalchemy as sa

from flask_jobs import ConcurrencyLimit, Job, ModelNotFound, Skip, WithoutOverlapping
from tests.support.apps import KINDS, Order
from tests.support.stores import EVERYWHERE, SERVERS, add, change_elsewhere, committed, drain, on

PAY = sa.update(Order).values(state="paid")


class Before:
    """Middleware that calls a function before the lock is taken."""

    def __init__(self, function):
        self._function = function

    def handle(self, job, call_next):
        self._function(job)
        call_next()


def run(shop, *middleware, handle, **options):
    """Run a job for a new order behind this middleware. Return its result, or None on `sync`."""
    members = {"middleware": lambda job: middleware, "handle": handle, **options}
    members["__init__"] = lambda job, order: setattr(job, "order", order)
    shop.jobs.dispatch(shop.jobs.register("locked")(type("Locked", (Job,), members))(shop.add_order()))
    shop.session.rollback()
    return next(iter(drain(shop.jobs)), None)


@on(*EVERYWHERE)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("lock", [WithoutOverlapping(), ConcurrencyLimit("key", 2)], ids=["lock", "slot"])
def test_rows_are_read_after_the_lock_and_no_transaction_stays_open(open_store, kind, lock):
    shop, seen = open_store(kind), []
    other = shop.add_order("other").id

    def read_and_lose_the_race(job):
        job.other = shop.session.get(Order, other)  # begins a transaction, and on MariaDB its snapshot
        change_elsewhere(shop, PAY)

    def handle(job):
        seen.extend((job.order.state, sa.orm.object_session(job.order).in_transaction(), job.other.state))

    run(shop, Before(read_and_lose_the_race), lock, Before(lambda job: seen.append(job.order.state)), handle=handle)

    assert seen == ["paid", "paid", False, "paid"]


@pytest.mark.parametrize("kind", KINDS)
def test_rows_are_reloaded_inside_middleware_that_pushes_an_app_context(open_store, kind):
    shop, seen = open_store(kind), []

    class InAppContext:
        def handle(self, job, call_next):
            change_elsewhere(shop, PAY)
            with shop.context():
                call_next()

    run(shop, InAppContext(), WithoutOverlapping(), handle=lambda job: seen.append(job.order.state))

    assert seen == ["paid"]


def test_skip_condition_inside_a_lock_sees_the_previous_holders_changes(shop):
    is_paid = Skip.when(lambda job: job.order.state == "paid")

    result = run(shop, Before(lambda job: change_elsewhere(shop, PAY)), WithoutOverlapping(), is_paid, handle=print)

    result.assert_skipped()


@pytest.mark.parametrize("delete_when_missing", [False, True])
def test_row_deleted_by_the_previous_lock_holder_is_treated_as_missing(shop, delete_when_missing):
    delete = Before(lambda job: change_elsewhere(shop, sa.delete(Order)))

    result = run(shop, delete, WithoutOverlapping(), handle=print, delete_when_missing=delete_when_missing)

    result.assert_skipped() if delete_when_missing else result.assert_failed_with(ModelNotFound)


@on(*SERVERS)
@pytest.mark.parametrize("commits", [False, True])
def test_uncommitted_work_of_outer_middleware_stays_in_the_jobs_transaction(open_store, store, commits):
    options = {"isolation_level": "READ COMMITTED" if store == "postgresql" else "REPEATABLE READ"}
    shop, seen = open_store(SQLALCHEMY_ENGINE_OPTIONS=options), []

    def audit(job):
        add(shop, "audit")
        shop.session.scalars(sa.select(Order)).all()
        change_elsewhere(shop, PAY.where(Order.id == job.order.id))

    def handle(job):
        seen.append(job.order.state)
        shop.session.commit() if commits else shop.session.rollback()

    run(shop, Before(audit), WithoutOverlapping(), handle=handle)

    assert (seen, committed(shop)) == (["paid"], ["paid", "audit"] if commits else ["paid"])


@pytest.fixture
def strict_shop(open_store):
    """A shop on MariaDB with the default of 11.6, under which locking a changed row rolls the transaction back."""
    shop = open_store()
    if not shop.session.execute(sa.text("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'")).all():
        pytest.skip("this server has no innodb_snapshot_isolation")
    shop.session.rollback()
    setting = "SET SESSION innodb_snapshot_isolation = ON"
    sa.event.listen(shop.engine, "connect", lambda raw, _: raw.cursor().execute(setting))
    shop.engine.dispose()
    return shop


@on("mariadb")
def test_reloading_under_a_lock_keeps_the_transaction_under_snapshot_isolation(strict_shop):
    shop, seen = strict_shop, []

    def audit(job):
        add(shop, "audit")
        shop.session.scalars(sa.select(Order)).all()
        change_elsewhere(shop, PAY.where(Order.id == job.order.id))

    def handle(job):
        seen.extend((job.order.state, shop.session.scalar(sa.text("SELECT @@innodb_snapshot_isolation"))))
        shop.session.commit()

    run(shop, Before(audit), WithoutOverlapping(), handle=handle).assert_done()

    assert (seen, committed(shop)) == (["paid", 1], ["paid", "audit"])


@on("mariadb")
@pytest.mark.parametrize("part", ["value", "meta"])
def test_reading_a_result_keeps_the_transaction_under_snapshot_isolation(strict_shop, part):
    shop, order = strict_shop, strict_shop.add_order()
    sent = shop.jobs.dispatch(
        shop.jobs.task("echo", keep_result=60)(lambda row: {"order": row})(order), meta={"order": order}
    )
    drain(shop.jobs)
    add(shop, "visit")
    shop.session.scalars(sa.select(Order)).all()
    change_elsewhere(shop, PAY.where(Order.id == order.id))

    state = getattr(shop.jobs.find_job(sent), part)["order"].state
    shop.session.commit()

    assert (state, committed(shop)) == ("paid", ["paid", "visit"])


SET_TENANT = "SET LOCAL app.tenant = '7'"
WAYS_TO_SET_THE_TENANT = {
    "statement": lambda session: session.execute(sa.text(SET_TENANT)),
    "function": lambda session: session.execute(sa.select(sa.func.set_config("app.tenant", "7", sa.true()))),
    "cursor": lambda session: session.connection().connection.cursor().execute(SET_TENANT),
}


@on("postgresql")
@pytest.mark.parametrize("way", WAYS_TO_SET_THE_TENANT)
def test_transaction_settings_of_outer_middleware_survive_taking_the_lock(shop, way):
    seen = []

    def handle(job):
        seen.append(shop.session.scalar(sa.text("SELECT current_setting('app.tenant')")))

    run(shop, Before(lambda job: WAYS_TO_SET_THE_TENANT[way](shop.session)), WithoutOverlapping(), handle=handle)

    assert seen == ["7"]


def test_connection_options_of_outer_middleware_survive_taking_the_lock(shop):
    options, seen = {"schema_translate_map": {None: "main"}}, []

    def choose_tenant(job):
        shop.session.connection(execution_options=options)
        shop.session.scalars(sa.select(Order)).all()

    def handle(job):
        seen.append(shop.session.connection().get_execution_options().get("schema_translate_map"))

    run(shop, Before(choose_tenant), WithoutOverlapping(), handle=handle)

    assert seen == [options["schema_translate_map"]]


def test_query_filter_set_by_outer_middleware_does_not_hide_a_job_argument(shop):
    seen = []

    def hide_paid_orders(query):
        if query.is_select and not query.is_column_load:
            query.statement = query.statement.options(sa.orm.with_loader_criteria(Order, Order.state != "paid"))

    def pay_and_filter(job):
        change_elsewhere(shop, PAY)
        sa.event.listen(shop.session(), "do_orm_execute", hide_paid_orders)

    def handle(job):
        seen.extend((shop.session().in_transaction(), job.order.state))

    run(shop, Before(pay_and_filter), WithoutOverlapping(), handle=handle, delete_when_missing=True)

    assert seen == [False, "paid"]


@on("postgresql")
def test_a_stale_snapshot_that_cannot_be_closed_fails_the_attempt(shop):
    def take_snapshot(job):
        shop.session.execute(sa.text("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"))
        shop.session.scalars(sa.select(Order)).all()
        change_elsewhere(shop, PAY)

    result = run(shop, Before(take_snapshot), WithoutOverlapping(), handle=print)

    assert "could not serialize" in str(result.error)
