"""Differences between servers that must not affect jobs: deadlocks, characters, time zones, sizes, isolation."""

import os
import re
import threading
import time

import pymysql
import pytest
import sqlalchemy as sa

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Envelope, Progress, Room
from flask_jobs.driver.notes import Note
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver, metadata, open_engine
from flask_jobs.drivers.database.schema import missing_sql
from flask_jobs.errors import ConfigurationError, SchemaMissing, StoreRefused
from tests.support.databases import MARIADB, POSTGRESQL, own_database, required_server
from tests.support.faults.support import count, job
from tests.support.processes import wait_until


def test_a_deadlocked_transaction_is_retried_transparently(engine, driver):
    first, second = (pushed.id for pushed in driver.push([job(), job()]))
    cleared = []
    lock = sa.text("UPDATE flask_jobs SET progress = :much WHERE id = :id")
    with engine.connect().execution_options(isolation_level="READ COMMITTED") as other:
        # The server aborts the transaction that has written less.
        other.execute(lock, {"much": "x" * 100_000, "id": second})
        clearing = threading.Thread(target=lambda: cleared.append(driver.clear("default")))
        clearing.start()
        wait_for_a_blocked_session(engine)

        other.execute(lock, {"much": "x" * 100_000, "id": first})

        other.commit()
    clearing.join(20)
    assert cleared == [2]
    assert count(driver, "flask_jobs") == 0


def wait_for_a_blocked_session(engine):
    wait_until(lambda: count_blocked_sessions(engine) > 0, what="a session that waits for a lock")


def count_blocked_sessions(engine):
    """Count the sessions of this database that are waiting for a lock."""
    if engine.dialect.name != "postgresql":
        time.sleep(0.15)  # InnoDB refreshes this table only after 0.1 s without a read
    query = (
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
        if engine.dialect.name == "postgresql"
        else "SELECT count(*) FROM information_schema.innodb_trx t JOIN information_schema.processlist p "
        "ON p.id = t.trx_mysql_thread_id WHERE p.db = database() AND t.trx_state = 'LOCK WAIT'"
    )
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        return connection.exec_driver_sql(query).scalar()


def test_names_and_ids_are_case_sensitive(driver):
    driver.push([Push(Envelope("id-a", "shop.a", "Mail", "{}")), Push(Envelope("ID-A", "shop.A", "mail", "{}"))])
    driver.pause("MAIL")

    assert driver.queues() == ["MAIL", "Mail", "mail"]
    assert [one.envelope.id for one in driver.pop(["mail"], new_id(), Room()).reservations] == ["ID-A"]
    assert driver.size("Mail") == Sizes(ready=1)
    assert driver.find("Id-a") is None


def test_special_characters_survive_a_round_trip(driver):
    text = "žluťoučký 🐎 '\"\\ %s %(x)s {now} ; --"
    driver.push([Push(Envelope(new_id(), "shop.send-invoice", "default", text))])

    (reservation,) = driver.pop(["default"], new_id(), Room()).reservations

    assert reservation.envelope.body == text


def test_the_server_clock_does_not_depend_on_the_session_time_zone(server, engine):
    zoned = sa.create_engine(engine.url)
    driver = DatabaseDriver(zoned)
    statement = "SET TIME ZONE 'America/St_Johns'" if server == POSTGRESQL else "SET time_zone = '-03:30'"

    @sa.event.listens_for(zoned, "checkout")
    def zone(connection, *_):
        connection.cursor().execute(statement)

    try:
        driver.push([job()])
        (reservation,) = driver.pop(["default"], new_id(), Room()).reservations
    finally:
        driver.close()

    assert reservation.now == pytest.approx(clock.now(), abs=5.0)
    assert reservation.pushed_at == pytest.approx(reservation.now, abs=5.0)


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_the_apps_engine_may_use_any_isolation_level(server, engine, isolation):
    app_engine = sa.create_engine(engine.url, isolation_level=isolation)
    driver = DatabaseDriver(app_engine, app_engine=app_engine)
    with app_engine.begin() as connection:
        driver.push_within(connection, [job(), job()])
    room = Room(2, 1.0, {"shop.send-invoice": 0.001})

    settlements = [Ack(one) for one in driver.exchange([], ["default"], new_id(), room).popped.reservations]

    assert len(settlements) == 2
    assert driver.exchange(settlements, ["default"], new_id(), room).stale == ()
    assert count(driver, "flask_jobs") == 0
    with app_engine.connect() as connection:
        assert connection.get_isolation_level() == isolation
    driver.close()
    app_engine.dispose()


def test_two_app_transactions_can_push_concurrently(open_driver, app_engine):
    driver = open_driver(app_engine=app_engine)
    with app_engine.connect() as one, app_engine.connect() as other:
        for connection in (one, other, one, other):
            driver.push_within(connection, [job()])
        one.commit()
        other.commit()

    assert driver.size("default") == Sizes(ready=4)


def test_tables_can_be_created_concurrently(open_driver):
    drivers = [open_driver() for _ in range(4)]
    errors = []

    def prepare(driver):
        try:
            driver.prepare()
        except Exception as error:  # any error fails the test
            errors.append(error)

    with drivers[0].engine.begin() as connection:
        connection.execute(sa.text("DROP TABLE flask_jobs_paused"))
    threads = [threading.Thread(target=prepare, args=(driver,)) for driver in drivers]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert errors == []


@pytest.fixture
def restricted_url(server):
    """The URL of a database without tables, for a user who may not create any."""
    url, user = required_server(server), f"flask_jobs_reader_{os.getpid()}"
    with own_database(url, f"flask_jobs_bare_{os.getpid()}") as bare:
        make, drop = {
            POSTGRESQL: ([f"CREATE ROLE {user} LOGIN", "REVOKE CREATE ON SCHEMA public FROM PUBLIC"], f"ROLE {user}"),
            MARIADB: (
                [
                    f"CREATE USER {user}@'%%'",
                    f"GRANT SELECT, INSERT, UPDATE, DELETE ON {bare.database}.* TO {user}@'%%'",
                ],
                f"USER {user}@'%%'",
            ),
        }[server]
        execute(bare, *make)
        yield bare.set(username=user, password=None)
        execute(bare, f"DROP {drop}")


def execute(url, *statements):
    engine = open_engine(url)
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)
    engine.dispose()


def test_a_user_who_cannot_create_tables_is_told_that_they_are_missing(open_driver, restricted_url):
    driver = open_driver(restricted_url)

    with pytest.raises(SchemaMissing, match=r"are missing in .* its user lacks permission to create them") as caught:
        driver.prepare()

    (problem,) = driver.problems()
    driver.close()
    assert "flask jobs init-db" in str(caught.value)
    assert re.search("tables of flask_jobs are missing in .* `flask jobs init-db`", problem)


def test_a_user_without_table_privileges_is_told_what_to_grant(open_driver, restricted_url, server):
    prepared = open_driver(restricted_url.set(username="root" if server == MARIADB else "postgres"))
    prepared.prepare()
    if server == MARIADB:
        user = f"{restricted_url.username}@'%%'"
        execute(prepared.engine.url, f"REVOKE INSERT ON {restricted_url.database}.* FROM {user}")
    driver = open_driver(restricted_url)

    with pytest.raises(StoreRefused, match="Grant the user SELECT, INSERT, UPDATE and DELETE on the flask_jobs"):
        driver.push([job()])

    driver.close()
    prepared.close()


@pytest.fixture
def outdated_driver(restricted_url, open_driver, server):
    """An administrator's driver, on tables that lack the additions of a later release."""
    owner = open_driver(restricted_url.set(username="root" if server == MARIADB else "postgres"))
    owner.prepare()
    changes = ["DROP TABLE flask_jobs_notes", "ALTER TABLE flask_jobs DROP COLUMN progress"]
    changes.append("DROP INDEX ix_flask_jobs_failed_at" + (" ON flask_jobs_failed" if server == MARIADB else ""))
    if server == POSTGRESQL:
        changes += [
            f"GRANT {rights} IN SCHEMA public TO {restricted_url.username}"
            for rights in ("SELECT, INSERT, UPDATE, DELETE ON ALL TABLES", "USAGE ON ALL SEQUENCES")
        ]
    execute(owner.engine.url, *changes)
    yield owner
    if server == POSTGRESQL:
        execute(owner.engine.url, f"DROP OWNED BY {restricted_url.username}")


def test_a_user_who_cannot_upgrade_tables_runs_jobs_and_is_told_what_is_missing(
    open_driver, restricted_url, outdated_driver, caplog
):
    driver = open_driver(restricted_url)

    driver.prepare()
    driver.push([job()])
    assert len(driver.pop(["default"], new_id(), Room()).reservations) == 1

    pattern = r"need an upgrade for this release.* Run `flask jobs init-db`.* CREATE TABLE flask_jobs_notes"
    assert re.search(pattern, caplog.text)
    assert "need an upgrade" in driver.problems()[0]
    with pytest.raises(SchemaMissing, match=pattern):
        driver.create_tables()
    with pytest.raises(SchemaMissing, match="flask jobs init-db"):
        driver.write_notes([Note("roster", "web-1", "{}", 60.0)])


def test_a_prepared_driver_does_not_compare_the_tables_again(driver):
    driver.prepare()
    statements = []
    sa.event.listen(driver.engine, "before_cursor_execute", lambda *args: statements.append(str(args[2:4])))

    assert driver.problems() == []
    assert [statement for statement in statements if "flask_jobs_notes" in statement] == []


def test_tables_of_an_earlier_release_are_upgraded(outdated_driver):
    outdated_driver.push([job()])
    (problem,) = outdated_driver.problems()

    outdated_driver.create_tables()

    assert re.search("need an upgrade for this release. Run `flask jobs init-db`", problem)
    assert outdated_driver.problems() == []
    with outdated_driver.engine.connect() as connection:
        assert missing_sql(connection) == []
    (reservation,) = outdated_driver.pop(["default"], new_id(), Room()).reservations
    assert outdated_driver.note_progress(reservation, Progress(1))
    outdated_driver.write_notes([Note("roster", "web-1", "{}", 60.0)])


def test_create_sql_uses_the_servers_dialect(server, driver):
    statements = driver.create_sql()

    assert ("BIGSERIAL" if server == POSTGRESQL else "utf8mb4_bin") in statements
    assert statements.count("CREATE TABLE") == len(metadata.tables)


@pytest.mark.parametrize(
    ("url", "install"),
    [
        ("postgresql+psycopg://localhost/shop", 'pip install "psycopg[binary]>=3.1"'),
        ("mysql+pymysql://localhost/shop", 'pip install "PyMySQL[rsa]>=1.1"'),
    ],
)
def test_the_error_for_a_missing_package_shows_the_install_command(monkeypatch, url, install):
    def missing(*_):
        raise ModuleNotFoundError("no such package")

    monkeypatch.setattr(sa.make_url(url).get_dialect(), "import_dbapi", missing)

    with pytest.raises(ConfigurationError) as caught:
        open_engine(url)

    assert install in str(caught.value)


class TestMariadbOnly:
    @pytest.fixture
    def server(self):
        return MARIADB

    def test_a_job_above_max_allowed_packet_is_rejected_and_nothing_is_stored(self, engine, driver):
        with engine.connect() as connection:
            limit = connection.exec_driver_sql("SELECT @@max_allowed_packet").scalar()

        with pytest.raises(StoreRefused, match="max_allowed_packet"):
            driver.push([job(), job(body="x" * limit)])

        assert driver.size("default") == Sizes()

    def test_many_large_jobs_are_split_across_statements(self, driver):
        pushed = driver.push([job(body="x" * 900_000) for _ in range(25)])

        assert all(result.stored for result in pushed)
        assert driver.size("default") == Sizes(ready=25)
        driver.clear("default")

    def test_a_server_without_skip_locked_is_rejected(self, engine, monkeypatch):
        queries = []

        class OldServer(pymysql.cursors.Cursor):
            def execute(self, query, args=None):
                queries.append(query)
                return super().execute(query.replace("SKIP LOCKED", "SKIP NOTHING"), args)

        old = sa.create_engine(engine.url, connect_args={"cursorclass": OldServer})

        with pytest.raises(ConfigurationError, match="SKIP LOCKED"):
            DatabaseDriver(old).push([job()])

        old.dispose()
        assert queries

    def test_tables_use_utf8mb4_in_a_latin1_database(self, engine):
        with engine.connect() as connection:
            table = connection.exec_driver_sql("SHOW CREATE TABLE flask_jobs").one()[1]

        assert "utf8mb4_bin" in table
        assert "latin1" not in table


class TestPostgresqlOnly:
    @pytest.fixture
    def server(self):
        return POSTGRESQL

    def test_pushes_commit_synchronously_but_pops_and_acks_do_not(self, engine, open_driver):
        driver = open_driver(engine.url.update_query_dict({"options": "-c synchronous_commit=on"}))
        driver.push([job(), job()])
        with engine.connect() as connection:
            connection.exec_driver_sql(_RECORD_DURABILITY)
        try:
            driver.push([job()])
            popped = driver.exchange([], ["default"], new_id(), Room()).popped.reservations
            driver.settle([Ack(popped[0])])
            driver.push([job(due=After(60.0)), job(front=True)])
            with engine.connect() as connection:
                found = connection.exec_driver_sql("SELECT DISTINCT what, level FROM levels ORDER BY what").all()
        finally:
            with engine.connect() as connection:
                connection.exec_driver_sql("DROP TABLE levels; DROP FUNCTION note_level CASCADE")

        assert found == [("DELETE", "off"), ("INSERT", "on"), ("UPDATE", "off")]

    def test_prepared_statement_names_have_the_flask_jobs_prefix(self, driver):
        driver.push([job()])
        driver.exchange([], ["default"], new_id(), Room())
        with driver.checkout() as connection:
            cursor = connection.cursor()
            cursor.execute("SELECT name FROM pg_prepared_statements")
            prepared = cursor.fetchall()

        assert prepared
        assert all(name.startswith("flask_jobs_") for (name,) in prepared)

    def test_no_statement_is_prepared_in_the_apps_sessions(self, app_engine):
        driver = DatabaseDriver(app_engine, owns_engine=False)
        driver.push([job()])
        driver.exchange([], ["default"], new_id(), Room())
        with app_engine.connect() as connection:
            names = connection.exec_driver_sql("SELECT name FROM pg_prepared_statements").scalars().all()

        # psycopg itself prepares what the app's session has executed several times.
        assert [name for name in names if name.startswith("flask_jobs_")] == []


_RECORD_DURABILITY = """
CREATE TABLE levels (what text, level text);
CREATE FUNCTION note_level() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO levels VALUES (TG_OP, current_setting('synchronous_commit'));
    RETURN NULL;
END $$;
CREATE TRIGGER note_level AFTER INSERT OR UPDATE OR DELETE ON flask_jobs
FOR EACH STATEMENT EXECUTE FUNCTION note_level();
"""
