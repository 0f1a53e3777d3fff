"""Jobs in tests whose fixture wraps each test in a transaction, and rolls it back."""

import logging
import uuid
from contextlib import ExitStack, contextmanager
from contextvars import Context
from unittest import mock

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import scoped_session, sessionmaker

from flask_jobs import Status, current_job
from tests.support.apps import Note, Order, Ship
from tests.support.databases import MARIADB, POSTGRESQL

SERVERS = {"postgresql": POSTGRESQL, "mariadb": MARIADB}


@contextmanager
def outer_transaction(shop):
    with shop.engine.connect() as connection:
        connection.begin()
        yield connection


@contextmanager
def replace_session(shop, **options):
    db = shop.app.extensions["sqlalchemy"]
    with outer_transaction(shop) as connection:
        replacement = scoped_session(sessionmaker(connection, **options))
        with mock.patch.object(db, "session", replacement):
            yield
            db.session.remove()


def replace_session_with_savepoints(shop):
    return replace_session(shop, join_transaction_mode="create_savepoint")


@contextmanager
def replace_engine(shop, *, savepoint=False):
    with shop.context():
        engines = shop.app.extensions["sqlalchemy"].engines
    with outer_transaction(shop) as connection, mock.patch.dict(engines, {None: connection}):
        if savepoint:
            connection.begin_nested()
        yield


def replace_engine_with_savepoints(shop):
    return replace_engine(shop, savepoint=True)


@contextmanager
def configure_session(shop):
    with outer_transaction(shop) as connection:
        shop.session.configure(bind=connection, join_transaction_mode="create_savepoint")
        yield
        shop.session.remove()


@contextmanager
def lite_isolation(shop):
    db = shop.app.extensions["sqlalchemy"]
    if not hasattr(db, "test_isolation"):
        pytest.skip("needs Flask-SQLAlchemy-Lite 0.2")
    with db.test_isolation():
        # Since SQLAlchemy 2.1, a session that connects through the patched engine commits the outer transaction.
        if not sa.__version__.startswith("2.0."):
            with shop.context():
                db.sessionmaker.configure(bind=db.engine.connect())
        yield


FIXTURES = {
    replace_session: "flask_sqlalchemy",
    replace_session_with_savepoints: "flask_sqlalchemy",
    replace_engine: "flask_sqlalchemy",
    replace_engine_with_savepoints: "flask_sqlalchemy",
    configure_session: "scoped_session",
    lite_isolation: "flask_sqlalchemy_lite",
}


@pytest.fixture(params=["sqlite", *(pytest.param(server, marks=pytest.mark.release) for server in SERVERS)])
def url(request):
    if request.param == "sqlite":
        return None
    return request.getfixturevalue("databases").url(SERVERS[request.param]).render_as_string(False)


@pytest.fixture(params=FIXTURES, ids=lambda fixture: fixture.__name__)
def shop(request, open_shop, url, caplog):
    """A shop in a rollback fixture and an app context. Afterwards, no row, job or error may remain."""
    shop = open_shop(FIXTURES[request.param], url=url, TESTING=True, JOBS_ON_MISSING_COMMIT="raise")
    if shop.engine.name == "postgresql":
        shop.engine.update_execution_options(isolation_level="READ COMMITTED")

    def pay(order):
        order.state = "paid"
        shop.jobs.dispatch(Ship(order))

    def pay_in_steps(order):
        for state in ("paid", "shipped"):
            current_job.step(state, setattr, order, "state", state)

    shop.tasks = {
        "atomic_steps": shop.jobs.task("atomic_steps", atomic=True)(pay_in_steps),
        "plain": shop.jobs.task("plain")(lambda order: (pay(order), shop.session.commit())),
        "step": shop.jobs.task("step")(lambda order: current_job.step("pay", pay, order)),
        "ordered": shop.jobs.task("ordered", partition_key=lambda: "one")(lambda: None),
        "atomic": shop.jobs.task("atomic", atomic=True)(lambda order: pay(order)),
    }
    shop.app.post("/")(lambda: shop.view() or "")
    with shop.context():
        shop.driver().prepare()
    with request.param(shop), shop.context():
        yield shop

    assert not [record for record in caplog.get_records("call") if record.levelno >= logging.ERROR]
    with shop.engine.connect() as connection:
        for table in ("orders", "flask_jobs", "flask_jobs_batches"):
            assert connection.scalar(sa.text(f"SELECT count(*) FROM {table}")) == 0


def state_of(shop, order_id):
    return shop.session.scalar(sa.select(Order.state).filter_by(id=order_id))


def count_stored(shop):
    """Count with a locking read on MariaDB, whose snapshot hides what other connections have committed."""
    lock = " LOCK IN SHARE MODE" if shop.engine.name in ("mysql", "mariadb") else ""
    return shop.session.scalar(sa.text(f"SELECT count(*) FROM flask_jobs{lock}"))


def request(shop, view):
    """Send a request in a separate app context."""
    shop.view = view
    assert Context().run(shop.app.test_client().post, "/").status_code == 200


@pytest.mark.parametrize("kind", ["plain", "step", "atomic"])
@pytest.mark.parametrize("runner", ["drain", "run", "sync"])
def test_job_sees_rows_created_by_the_test_and_its_writes_persist(shop, kind, runner):
    order = shop.add_order()
    order_id, job = order.id, shop.tasks[kind](order)

    with shop.jobs.fake(connection="database") as queue:
        if runner == "run":
            shop.jobs.run(job).assert_done()
        else:
            shop.jobs.dispatch(job, connection="sync" if runner == "sync" else None)
        for result in queue.drain():
            result.assert_done()
    shop.session.close()

    queue.assert_pushed_once(Ship, lambda job: job.order.state == "paid")
    assert state_of(shop, order_id) == "paid"
    assert shop.noted == ["ship paid"]


def test_commits_in_other_sessions_do_not_defer_a_dispatch_after_a_read(shop):
    order = shop.add_order()

    with shop.jobs.fake() as queue:
        shop.jobs.dispatch(shop.tasks["plain"](order))
        state_of(shop, order.id)
        queue.drain()
        request(shop, lambda: shop.add_order() and None)
        state_of(shop, 1)
        shop.jobs.dispatch(Note("after a read"))

    queue.assert_pushed_once(Note)


def test_read_only_view_needs_no_commit(shop):
    shop.add_order()

    def view():
        shop.session.execute(sa.text("SELECT 1"))
        if shop.engine.name == "postgresql":
            shop.session.execute(sa.text("SET LOCAL search_path = public"))
        shop.jobs.dispatch(Note("read"))

    with shop.jobs.fake() as queue:
        request(shop, view)

    queue.assert_pushed_once(Note)


def test_job_is_deferred_until_the_session_commits(shop):
    with shop.jobs.fake() as queue:
        shop.session.add(Order())
        shop.jobs.dispatch(Note("with the order"))
        queue.assert_nothing_pushed()
        shop.session.commit()

    queue.assert_pushed_after_commit(Note)


def test_stored_jobs_are_rolled_back_with_the_test(shop):
    shop.jobs.dispatch(Note("before any write"))
    shop.session.add(Order())
    shop.jobs.dispatch(shop.tasks["ordered"]())
    shop.session.commit()
    shop.jobs.dispatch(Note("after a write"), after_commit=False)
    shop.jobs.dispatch_many([Note("one"), Note("two")])
    shop.jobs.chain([Note("first"), Note("second")])
    shop.jobs.batch([Note("member")])

    assert count_stored(shop) == 7


def test_job_dispatched_after_a_read_survives_session_teardown(shop):
    order_id = shop.add_order().id

    def view():
        order = shop.session.get(Order, order_id)
        shop.jobs.dispatch(Ship(order))
        shop.jobs.dispatch(Ship(order))

    request(shop, view)

    assert count_stored(shop) == 2


def test_unique_key_or_id_held_by_the_test_transaction_does_not_block_dispatch(shop):
    unique, job_id = shop.jobs.task("unique", unique=True)(lambda: None), uuid.uuid4()
    shop.session.add(Order())
    shop.jobs.dispatch(unique())
    shop.jobs.dispatch(Note("first"), id=job_id)
    shop.session.commit()

    shop.jobs.dispatch(Note("again"), id=job_id)

    assert shop.jobs.dispatch(unique()).status is Status.DUPLICATE
    assert count_stored(shop) == 2


def test_immediate_dispatch_can_be_cancelled_or_run_on_a_database_server(shop):
    if shop.engine.name == "sqlite":
        shop.add_order()
        shop.jobs.dispatch(Note("in the test's transaction"))
        assert shop.jobs.work_one() is None
        return

    assert shop.jobs.cancel(shop.jobs.dispatch(Note("cancelled")))
    shop.jobs.dispatch(shop.tasks["atomic_steps"](shop.add_order()))
    shop.jobs.work_one().assert_done()
    assert shop.jobs.batch([Note("member")], finally_=Note("callback")).state().total == 1


def test_a_rollback_after_an_inline_job_still_expires_rows(shop):
    order = shop.add_order()
    assert order.state == "new"

    with shop.jobs.fake():
        shop.jobs.run(shop.tasks["plain"](order)).assert_done()
    shop.session.rollback()

    assert order.state == "paid"


def test_work_one_logs_a_hint_if_the_rollback_fixture_hides_the_job(shop, caplog):
    shop.session.add(Order())
    shop.jobs.dispatch(Note("in the test's transaction"))
    shop.session.commit()

    assert shop.jobs.work_one() is None
    assert "rollback fixture" in caplog.text


def test_session_bound_to_a_plain_connection_is_not_treated_as_a_fixture(open_shop, url):
    shop = open_shop("scoped_session", url=url, TESTING=True)
    with shop.engine.connect() as connection, shop.context():
        shop.session.configure(bind=connection)
        state_of(shop, 1)
        shop.jobs.dispatch(Note("kept"))
        shop.session.rollback()

        shop.jobs.work_one().assert_done()


def test_consecutive_tests_can_use_the_same_job_id(open_shop, url):
    shop, job_id = open_shop(url=url, TESTING=True), uuid.uuid4()

    for _ in range(2):
        with replace_engine_with_savepoints(shop), shop.context():
            assert shop.jobs.dispatch(Note("first in its test"), id=job_id).status is Status.PUSHED


def test_the_original_session_is_used_again_after_the_fixture(open_shop):
    shop = open_shop(TESTING=True)
    with replace_session(shop), shop.context():
        shop.jobs.run(Ship(shop.add_order("rolled back"))).assert_done()

    with shop.context():
        shop.jobs.dispatch(Ship(shop.add_order("committed")))
        shop.jobs.work_one().assert_done()

    assert shop.noted == ["ship rolled back", "ship committed"]


def test_a_thread_local_session_works_outside_an_app_context(open_shop):
    shop = open_shop(TESTING=True)
    with ExitStack() as stack:
        stack.enter_context(replace_session_with_savepoints(shop))
        with shop.context():
            queue = stack.enter_context(shop.jobs.fake())
        order = shop.add_order()
        state_of(shop, order.id)
        with shop.context():
            shop.jobs.dispatch(Ship(order))
            queue.assert_pushed(Ship)
        other = shop.add_order("still attached")

        queue.drain()[0].assert_done()

        assert other.state == "still attached"


def test_a_mocked_session_does_not_break_a_dispatch(open_shop):
    shop = open_shop(TESTING=True)

    with shop.context(), mock.patch.object(shop.app.extensions["sqlalchemy"], "session"), shop.jobs.fake() as queue:
        shop.jobs.dispatch(Note("mocked"))

    queue.assert_pushed_once(Note)


def test_outside_of_tests_an_immediate_dispatch_is_independent_of_the_outer_transaction(open_shop):
    shop = open_shop()

    with replace_session(shop), shop.context():
        shop.jobs.dispatch(Note("independent"), after_commit=False)

    assert shop.stored() == ["note"]
