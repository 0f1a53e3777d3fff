"""Jobs are dispatched and fetched while the store's tables change, are missing, or cannot be maintained."""

import time
from contextlib import ExitStack

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import ConcurrencyLimit, Jobs
from flask_jobs.drivers.database import DatabaseDriver, metadata, open_engine
from flask_jobs.errors import ConnectionLost
from tests.support.database_users import restricted_database
from tests.support.databases import MARIADB, POSTGRESQL, required_server, run_statements
from tests.support.servers import plain_client, redis_server


class Shop:
    """An app whose user may only read and write rows."""

    def __init__(self, stack, server, connection):
        self.users = stack.enter_context(restricted_database(server))
        owner = DatabaseDriver(open_engine(self.users.owner))
        owner.prepare()
        owner.close()
        self.migrate("CREATE TABLE note (id int)")
        app = Flask(__name__)
        app.config.update(SECRET_KEY="test", SQLALCHEMY_DATABASE_URI=self.users.app, JOBS_DEFAULT="main")
        app.config["JOBS_CONNECTIONS"] = {"main": {"driver": "database", **connection}}
        self.db, self.jobs = SQLAlchemy(app), Jobs(app)
        self.plain = self.jobs.task("plain")(lambda: None)
        self.unique = self.jobs.task("unique", unique=True)(lambda: None)
        self.limited = self.jobs.task("limited", middleware=[ConcurrencyLimit("api", 2)])(lambda: None)
        stack.enter_context(app.app_context())
        stack.callback(self.db.engine.dispose)
        stack.callback(self.db.session.remove)
        stack.callback(self.jobs.close)

    def migrate(self, *statements):
        run_statements(self.users.owner, *statements)

    def write(self):
        self.db.session.execute(sa.text("INSERT INTO note VALUES (1)"))

    def run(self, *jobs):
        """Dispatch the jobs in a transaction, and check that a worker runs them."""
        self.write()
        for job in jobs:
            self.jobs.dispatch(job)
        self.db.session.commit()
        for _ in jobs:
            self.jobs.work_one().assert_done()


@pytest.fixture
def create_shop():
    with ExitStack() as stack:
        yield lambda server, **connection: Shop(stack, server, connection)


@pytest.fixture
def skip_ahead(monkeypatch):
    """Return a function that moves the monotonic clock this many seconds ahead of the real one."""
    return lambda seconds: monkeypatch.setattr("flask_jobs.clock.monotonic", lambda: time.monotonic() + seconds)


@pytest.mark.parametrize("server", [POSTGRESQL, MARIADB])
def test_a_limited_job_joins_its_line_in_a_schema_whose_name_needs_quotes(create_shop, server):
    shop = create_shop(server)

    shop.write()
    for _ in range(20):
        shop.jobs.dispatch(shop.limited())
    shop.db.session.commit()

    assert shop.jobs.driver().has_lines
    assert len(list(iter(shop.jobs.work_one, None))) == 20


@pytest.mark.parametrize("server", [POSTGRESQL, MARIADB])
def test_limited_jobs_run_without_the_partitions_table(create_shop, server, skip_ahead, caplog):
    shop = create_shop(server)
    shop.migrate("DROP TABLE flask_jobs_partitions")
    shop.run(shop.limited())

    skip_ahead(100)
    shop.run(shop.plain())

    assert "stalled partitions" not in caplog.text


def test_limited_jobs_run_on_mariadb_with_grants_that_omit_the_partitions_table(create_shop):
    shop = create_shop(MARIADB)
    user = shop.users.app
    accounts = f"{user.username}@localhost, {user.username}@'%'"
    tables = {"note", *metadata.tables} - {"flask_jobs_partitions"}
    run_statements(
        required_server(MARIADB).set(database=user.database),
        f"REVOKE ALL PRIVILEGES, GRANT OPTION FROM {accounts}",
        *(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {accounts}" for table in tables),
    )

    shop.run(shop.limited())


@pytest.mark.parametrize(
    ("privilege", "task"),
    [
        ("SELECT ON flask_jobs_partitions", "advance stalled partitions"),
        ("DELETE ON flask_jobs_failed", "delete old failed jobs"),
        ("DELETE ON flask_jobs_ended", "prune the ids of finished jobs"),
    ],
)
def test_failing_maintenance_is_logged_once_and_jobs_still_run(create_shop, skip_ahead, caplog, privilege, task):
    shop = create_shop(POSTGRESQL, keep_failed=0.001)
    shop.run(shop.limited())
    shop.jobs.dispatch(shop.jobs.task("broken", max_attempts=1)(lambda: 1 / 0)())
    shop.jobs.work_one()
    shop.migrate(f"REVOKE {privilege} FROM {shop.users.app.username}")

    for seconds in (100, 200):
        skip_ahead(seconds)
        shop.run(*(shop.plain() for _ in range(55)))

    assert caplog.text.count(f"Could not {task}") == 1


def test_the_fetch_after_an_aborted_scan_on_redis_skips_the_scan(create_shop, tmp_path, skip_ahead):
    with redis_server(tmp_path) as server, plain_client(server.url) as client:
        shop = create_shop(POSTGRESQL, driver="redis", url=server.url, prefix="shop")
        shop.run(shop.plain())
        client.set("{shop:main}:partitions", "a value of the wrong type")

        for seconds in (100, 200):
            shop.jobs.dispatch(shop.plain())
            skip_ahead(seconds)
            with pytest.raises(ConnectionLost, match="type of a key"):
                shop.jobs.work_one()
            shop.jobs.work_one().assert_done()


@pytest.mark.parametrize("kind", ["plain", "unique", "cancelled"])
def test_prepared_statements_survive_retyped_columns_in_the_job_tables(create_shop, kind):
    shop = create_shop(POSTGRESQL)

    def use_store():
        if kind != "cancelled":
            shop.run(getattr(shop, kind)())
            shop.run(getattr(shop, kind)(), shop.plain())
            return
        job = shop.jobs.dispatch(shop.plain())
        shop.write()
        assert shop.jobs.cancel(job.id)
        shop.db.session.commit()

    for _ in range(8):  # psycopg prepares a statement after five executions
        use_store()
    shop.migrate(
        *(
            f'ALTER TABLE {table.name} ALTER COLUMN "{column.name}" TYPE varchar(9999)'
            for table in metadata.tables.values()
            for column in table.columns
            if isinstance(column.type, sa.String)
        )
    )
    use_store()

    assert shop.jobs.work_one() is None
