"""A migration of the app's tables costs an unstarted job no attempt, but a test sees its error at once."""

import json
import threading
from contextlib import ExitStack, contextmanager

import pytest
import sqlalchemy as sa

from flask_jobs import FailOnException, JobTimeout, Skip, WithoutOverlapping, current_job
from tests.support.apps import Order, note
from tests.support.clients import CLIENTS, POSTGRESQL_CLIENTS, with_client
from tests.support.processes import wait_until
from tests.support.stores import DAY, command, drain, warnings_in

BLOCKED = "is locked or too slow"
LACKS_COLUMN = "lacks a column"


@pytest.fixture
def shop(client, open_store, databases):
    if client == "sqlite":
        return open_store(separate={})
    url = with_client(databases.url(CLIENTS[client]), client).render_as_string(hide_password=False)
    return open_store(separate={}, url=url, SQLALCHEMY_ENGINE_OPTIONS={"isolation_level": "READ COMMITTED"})


@contextmanager
def migrating(shop):
    engine = sa.create_engine(shop.url, poolclass=sa.NullPool)
    with engine.connect() as connection:
        yield connection


@contextmanager
def configuring_connections(shop, statement):
    def configure(connection, entry):
        connection.cursor().execute(statement)
        connection.commit()

    shop.session.close()
    shop.engine.dispose()
    sa.event.listen(shop.engine, "connect", configure)
    yield
    sa.event.remove(shop.engine, "connect", configure)
    shop.engine.dispose()


def locked_table(timeouts):
    @contextmanager
    def lock(shop):
        name = shop.engine.dialect.name
        locks = {"sqlite": "BEGIN EXCLUSIVE", "postgresql": "LOCK TABLE orders", "mariadb": "LOCK TABLES orders WRITE"}
        with configuring_connections(shop, timeouts[name]), migrating(shop) as migration:
            migration.exec_driver_sql(locks[name])
            yield

    return lock


lock_timeout = locked_table(
    {"sqlite": "PRAGMA busy_timeout = 1", "postgresql": "SET lock_timeout = 1", "mariadb": "SET lock_wait_timeout = 0"}
)
statement_timeout = locked_table(
    {"postgresql": "SET statement_timeout = 200", "mariadb": "SET max_statement_time = 0.2"}
)


@contextmanager
def missing_column(shop):
    shop.session.close()
    with migrating(shop) as migration:
        migration.exec_driver_sql("ALTER TABLE orders RENAME COLUMN state TO status")
        migration.commit()
        try:
            yield
        finally:
            migration.exec_driver_sql("ALTER TABLE orders RENAME COLUMN status TO state")
            migration.commit()


FAULTS = [
    *((lock_timeout, client, BLOCKED) for client in ["sqlite", *CLIENTS]),
    *((statement_timeout, client, BLOCKED) for client in CLIENTS),
    *((missing_column, client, LACKS_COLUMN) for client in CLIENTS),
]
IDS = {lock_timeout: "lock timeout", statement_timeout: "statement timeout", missing_column: "missing column"}


def register_ship(shop, **options):
    return shop.jobs.task("deliver", max_attempts=1, **options)(lambda order: note(f"attempt {current_job.attempt}"))


@pytest.mark.parametrize(("fault", "client", "cause"), FAULTS, ids=IDS.get)
@pytest.mark.parametrize("is_under_lock", [False, True], ids=["load", "reload"])
def test_a_job_waits_for_the_migration(shop, jobs, travel, fault, cause, is_under_lock):
    with ExitStack() as stack:
        pending = [fault(shop)]
        begin = Skip.when(lambda job: bool(pending and stack.enter_context(pending.pop())))
        order = shop.add_order()
        jobs.dispatch(register_ship(shop, middleware=[begin, WithoutOverlapping()])(order))
        if not is_under_lock:
            stack.enter_context(pending.pop())
        result = jobs.work_one()
    travel(3)
    drain(jobs)

    assert f"the app's database {cause}" in result.outcome.reason
    assert shop.noted == ["attempt 1"]


@pytest.mark.parametrize("client", POSTGRESQL_CLIENTS)
def test_a_job_that_deadlocks_with_a_migration_keeps_its_attempt(shop, jobs):
    waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted AND relation = CAST('drafts' AS regclass)"
    order = shop.add_order()
    with migrating(shop) as migration, migrating(shop) as observer:
        migration.exec_driver_sql("SET deadlock_timeout = '1h'")
        lock_drafts = threading.Thread(target=migration.exec_driver_sql, args=["LOCK TABLE drafts"])

        def lock_in_the_other_order(tenant):
            shop.session.execute(sa.text("SET LOCAL deadlock_timeout = 1"))
            shop.session.execute(sa.text("SELECT FROM drafts"))
            migration.exec_driver_sql("LOCK TABLE orders")
            lock_drafts.start()
            wait_until(lambda: observer.exec_driver_sql(waiting).scalar())

        jobs.carry("tenant", read=lambda: 1, restore=lock_in_the_other_order)
        jobs.dispatch(register_ship(shop)(order))
        shop.session.close()
        result = jobs.work_one()
        lock_drafts.join()

    assert "deadlock" in result.outcome.reason
    assert result.settlement.counters.attempts == 0


@pytest.mark.parametrize("client", ["psycopg"])
class TestOnOneClient:
    @pytest.mark.parametrize(
        ("fault", "cause", "advice"),
        [(lock_timeout, BLOCKED, "Look for a migration"), (missing_column, LACKS_COLUMN, "Run the pending migration")],
        ids=IDS.get,
    )
    def test_the_log_and_the_finding_name_the_cause_and_what_to_do(
        self, shop, jobs, travel, caplog, fault, cause, advice
    ):
        jobs.dispatch(register_ship(shop)(shop.add_order()))

        with fault(shop):
            shop.work()
            travel(20)
            drain(jobs)
            (finding,) = json.loads(command(shop, "status", "--json"))["findings"]

        (warning,) = warnings_in(caplog)
        assert cause in warning
        assert advice in warning
        assert finding["title"] == f"The app's database {cause}"
        assert advice in finding["advice"]

    def test_a_job_that_times_out_while_its_rows_are_reloaded_keeps_its_attempt(self, shop, jobs):
        with migrating(shop) as migration:
            lock_table = Skip.when(lambda job: migration.exec_driver_sql("LOCK TABLE orders").close())
            ship = register_ship(shop, timeout=3, middleware=[lock_table, WithoutOverlapping()])
            jobs.dispatch(ship(shop.add_order()))
            shop.session.close()
            result = jobs.work_one()

        assert BLOCKED in result.outcome.reason
        assert result.settlement.counters.attempts == 0

    def test_outer_middleware_can_handle_the_error_of_a_reload(self, shop, jobs):
        with ExitStack() as stack:
            begin = Skip.when(lambda job: stack.enter_context(missing_column(shop)))
            layers = [FailOnException(sa.exc.ProgrammingError), begin, WithoutOverlapping()]
            jobs.dispatch(register_ship(shop, middleware=layers)(shop.add_order()))

            jobs.work_one().assert_failed_with(sa.exc.ProgrammingError)

    def test_a_timeout_outside_the_query_uses_an_attempt(self, shop, jobs):
        def time_out(*_):
            raise JobTimeout

        slow_down = Skip.when(lambda job: sa.event.listen(Order, "refresh", time_out))
        jobs.dispatch(register_ship(shop, middleware=[slow_down, WithoutOverlapping()])(shop.add_order()))
        try:
            jobs.work_one().assert_failed_with(JobTimeout)
        finally:
            sa.event.remove(Order, "refresh", time_out)

    def test_attempts_count_again_after_an_hour(self, shop, jobs, travel):
        jobs.dispatch(register_ship(shop)(shop.add_order()))

        with missing_column(shop):
            for seconds in (3_500, 200, DAY):
                assert jobs.work_one().settlement.counters.attempts == 0
                travel(seconds)
            result = jobs.work_one()

        assert isinstance(result.error, sa.exc.ProgrammingError)
        assert result.settlement.counters.attempts == 1

    @pytest.mark.parametrize("where", ["middleware", "job"])
    def test_the_apps_own_query_uses_an_attempt(self, shop, jobs, where):
        def query(job=None):
            shop.session.get(Order, 1)

        layers = [Skip.when(query)] if where == "middleware" else []
        jobs.dispatch(jobs.task("query", max_attempts=1, middleware=layers)(lambda: query())())

        with missing_column(shop):
            jobs.work_one().assert_failed_with(sa.exc.ProgrammingError)

    def test_the_apps_own_query_for_a_carried_value_uses_an_attempt(self, shop, jobs):
        jobs.carry("tenant", read=lambda: 1, restore=lambda key: shop.session.get(Order, key))
        jobs.dispatch(jobs.task("plain")(lambda: None)())

        with missing_column(shop):
            assert jobs.work_one().settlement.counters.attempts == 1

    def test_tests_and_sync_get_the_error_at_once(self, shop, jobs):
        job = register_ship(shop)(shop.add_order())

        with missing_column(shop):
            assert isinstance(jobs.run(job).error, sa.exc.ProgrammingError)
            with pytest.raises(sa.exc.ProgrammingError):
                jobs.dispatch(job, connection="sync")
            with jobs.fake() as fake:
                jobs.dispatch(job)
                with pytest.raises(sa.exc.ProgrammingError):
                    fake.drain(raise_errors=True)
