"""An app behind PgBouncer in transaction mode. The pool has one server connection, so requesting a second hangs."""

from contextlib import ExitStack
from types import SimpleNamespace

import psycopg
import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Jobs, current_job
from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import Ack, At
from flask_jobs.drivers.database.servers import engines
from flask_jobs.drivers.database.servers.postgresql import dialect
from flask_jobs.errors import ConfigurationError, ConnectionLost, SchemaMissing
from flask_jobs.testing.contract.support import pop_one
from flask_jobs.testing.contract.unique_keys import keyed
from tests.support.apps import worker
from tests.support.databases import POSTGRESQL, own_database, required_server
from tests.support.faults.support import job
from tests.support.pooler import pgbouncer

pytestmark = pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)
with_each_client = pytest.mark.parametrize("client", ["psycopg", "psycopg2"])


def text(url):
    return url.render_as_string(hide_password=False)


@pytest.fixture
def client():
    return "psycopg"


@pytest.fixture
def pool_size():
    return 1


@pytest.fixture
def pooled_url(engine, client, pool_size):
    with engine.connect() as connection:
        connection.exec_driver_sql("CREATE TABLE pooled_order (id serial PRIMARY KEY)")
    try:
        with pgbouncer(engine.url, size=pool_size) as url:
            yield url.set(drivername=f"postgresql+{client}")
    finally:
        with engine.connect() as connection:
            connection.exec_driver_sql("DROP TABLE pooled_order")


@pytest.fixture
def direct_url(engine):
    """The URL as a hosted service shows it, without a DBAPI driver name."""
    return text(engine.url.set(drivername="postgres"))


@pytest.fixture
def open_app(pooled_url, client):
    """A factory for apps that have not used their job store yet. It also pushes an app context."""
    with ExitStack() as closing:

        def open_(engine_options=(), **connection):
            app = Flask("shop")
            options = {"isolation_level": "READ COMMITTED", **dict(engine_options)}
            options.setdefault("connect_args", {"prepare_threshold": None} if client == "psycopg" else {})
            app.config.update(SECRET_KEY="test", JOBS_CONNECTIONS={"database": connection})
            app.config.update(SQLALCHEMY_DATABASE_URI=text(pooled_url), SQLALCHEMY_ENGINE_OPTIONS=options)
            db, jobs = SQLAlchemy(app), Jobs(app)
            mail = jobs.task("mail")(lambda: None)

            def add_order():
                db.session.execute(sa.text("INSERT INTO pooled_order DEFAULT VALUES"))

            def orders():
                return db.session.scalar(sa.text("SELECT count(*) FROM pooled_order"))

            def command(*words):
                return app.test_cli_runner().invoke(jobs_cli, words)

            with app.app_context():
                closing.callback(db.engine.dispose)
            closing.enter_context(app.app_context())
            closing.callback(jobs.close)
            return SimpleNamespace(
                app=app, db=db, jobs=jobs, mail=mail, add_order=add_order, orders=orders, command=command
            )

        yield open_


@with_each_client
@pytest.mark.parametrize("options", [{}, {"front": True}, {"id": new_id()}], ids=["plain", "front", "own id"])
def test_the_first_dispatch_in_a_transaction_needs_no_second_connection(open_app, driver, options):
    shop = open_app()

    shop.add_order()
    shop.jobs.dispatch(shop.mail(), **options)
    shop.db.session.commit()

    assert driver.size("default").ready == 1


def test_the_first_dispatch_of_a_tenant_needs_no_second_connection(open_app, driver):
    shop = open_app()

    shop.add_order()
    shop.db.session.execute(sa.text("SET LOCAL search_path = tenant"))
    shop.jobs.dispatch(shop.mail())
    shop.db.session.commit()

    assert driver.size("default").ready == 1


def test_the_first_dispatch_in_a_transaction_rejects_tables_of_a_newer_release(open_app):
    shop = open_app()
    shop.db.session.execute(sa.text("UPDATE flask_jobs_schema SET version = 99"))
    shop.jobs.dispatch(shop.mail())

    with pytest.raises(SchemaMissing, match="newer release"):
        shop.db.session.commit()


def test_duplicate_ids_and_unique_keys_are_looked_up_on_the_apps_connection(open_app, driver):
    shop, finished, holder = open_app(), job(), keyed(new_id(), seconds=600.0)
    driver.push([finished, holder])
    driver.settle([Ack(pop_one(driver))])
    digest = holder.envelope.ties.key.digest

    with shop.db.engine.begin() as connection:
        found = shop.jobs.driver().holder_within(connection, digest)
        results = shop.jobs.driver().push_within(connection, [finished, job(), keyed(new_id(), seconds=600.0)])

    assert found == holder.envelope.id
    assert [result.stored for result in results] == [False, True, True]


@with_each_client
def test_the_first_dispatch_of_a_unique_job_in_a_transaction_needs_no_second_connection(open_app, driver):
    results = []
    for shop in (open_app(), open_app()):
        report = shop.jobs.task("report", unique=True)(lambda: None)
        with shop.app.app_context():
            shop.add_order()
            results.append(shop.jobs.dispatch(report()).status.name)
            shop.db.session.commit()

    assert results == ["DEFERRED", "DUPLICATE"]
    assert driver.size("default").ready == 1


def test_comparing_the_tenant_of_a_duplicate_needs_no_second_connection(open_app, driver, caplog):
    shop, tenants = open_app(), ["acme", "birch"]
    shop.jobs.carry("tenant", tenants.pop, lambda tenant: None)
    report = shop.jobs.task("report", unique=True)(lambda: None)

    for _ in range(2):
        shop.add_order()
        shop.jobs.dispatch(report())
        shop.db.session.commit()

    assert "differ in the carried value of 'tenant'" in caplog.text
    assert shop.orders() == 2


@with_each_client
def test_an_atomic_job_with_steps_and_follow_up_jobs_needs_no_second_connection(open_app, driver):
    shop = open_app()

    report = shop.jobs.task("report", unique=True)(lambda: None)

    @shop.jobs.task("pay", atomic=True, max_attempts=1)
    def pay():
        current_job.step("report", lambda: shop.orders() + bool(shop.jobs.dispatch(report(), queue="reports")))
        current_job.step("first", shop.add_order)
        shop.add_order()
        for options in ({}, {"front": True}, {"id": new_id()}):
            shop.jobs.dispatch(shop.mail(), queue="mail", **options)

    shop.jobs.dispatch(pay())
    worker(shop.app).run()

    assert shop.orders() == 2
    assert (driver.size("mail").ready, driver.size("reports").ready) == (3, 1)


@with_each_client
@pytest.mark.parametrize("is_warm", [False, True], ids=["new process", "warm process"])
def test_the_error_for_an_exhausted_pool_mentions_the_pooler_and_direct_url(open_app, monkeypatch, is_warm):
    shop = open_app()
    if is_warm:
        shop.jobs.dispatch(shop.mail())
        monkeypatch.setattr(shop.jobs.driver().dialect, "_response_timeout", dialect.ResponseTimeout(0.1))
    else:
        monkeypatch.setattr(engines, "RESPONSE_TIMEOUT", 1)
    shop.orders()

    with pytest.raises(ConnectionLost, match=r"PgBouncer.*`direct_url`"):
        shop.jobs.dispatch(shop.mail())


def test_the_apps_connect_listener_does_not_wait_indefinitely_for_the_pool(open_app, monkeypatch):
    monkeypatch.setattr(engines, "RESPONSE_TIMEOUT", 1)
    shop = open_app()
    sa.event.listen(shop.db.engine, "connect", lambda raw, _: raw.execute("SELECT 1"))
    shop.orders()

    with pytest.raises(ConnectionLost, match=r"PgBouncer.*`direct_url`"):
        shop.jobs.dispatch(shop.mail())


@with_each_client
def test_a_direct_url_allows_dispatching_after_the_app_has_run_a_query(open_app, direct_url, driver):
    shop = open_app(direct_url=direct_url)

    shop.orders()
    shop.jobs.dispatch(shop.mail())

    assert driver.size("default").ready == 1


@with_each_client
def test_with_a_direct_url_jobs_still_join_the_apps_transaction(open_app, direct_url, engine):
    shop = open_app(direct_url=direct_url)

    shop.add_order()
    shop.jobs.dispatch(shop.mail())
    shop.db.session.commit()

    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT j.xmin = o.xmin FROM flask_jobs j, pooled_order o").scalar()


def test_a_direct_url_keeps_the_apps_connect_args_and_listeners(open_app, direct_url, pooled_url):
    arguments = {"client_encoding": "LATIN1", "port": pooled_url.port}
    shop = open_app({"connect_args": arguments}, direct_url=direct_url)
    sa.event.listen(shop.db.engine, "connect", lambda raw, _: raw.execute("SET timezone = 'Asia/Tokyo'"))
    shop.orders()

    with shop.jobs.driver().engine.connect() as connection:
        found = [connection.exec_driver_sql(f"SHOW {name}").scalar() for name in ("client_encoding", "timezone")]

    assert found == ["LATIN1", "Asia/Tokyo"]


def test_a_direct_url_overrides_the_apps_creator_option(open_app, direct_url, pooled_url, driver):
    address = text(pooled_url.set(drivername="postgresql"))
    shop = open_app({"creator": lambda: psycopg.connect(address)}, direct_url=direct_url)

    shop.orders()
    shop.jobs.dispatch(shop.mail())

    assert driver.size("default").ready == 1


def test_a_direct_url_to_a_different_database_is_rejected(open_app, open_driver, engine):
    with own_database(required_server(POSTGRESQL), f"{engine.url.database}_copy") as other:
        open_driver(other).prepare()
        shop = open_app(direct_url=text(other.set(password=other.password or "hunter2")))
        results = [shop.command("check"), shop.command("init-db")]
        shop.add_order()
        shop.jobs.dispatch(shop.mail())

        with pytest.raises(ConfigurationError, match="another database") as raised:
            shop.db.session.commit()

    shop.db.session.rollback()
    assert shop.orders() == 0
    assert "hunter2" not in str(raised.value)
    assert all(result.exit_code and "another database" in " ".join(result.output.split()) for result in results)


@pytest.mark.parametrize("has_read", [False, True])
def test_an_immediate_dispatch_is_not_stored_in_the_wrong_database(open_app, open_driver, engine, has_read):
    with own_database(required_server(POSTGRESQL), f"{engine.url.database}_copy") as other:
        copy, shop = open_driver(other), open_app(direct_url=text(other))
        copy.prepare()
        if has_read:
            shop.orders()

        with pytest.raises(ConfigurationError, match="another database"):
            shop.jobs.dispatch(shop.mail())

        assert copy.size("default").ready == 0


@pytest.mark.parametrize("command", ["check", "init-db"])
def test_a_direct_url_to_a_different_schema_is_rejected(open_app, direct_url, driver, command):
    result = open_app(direct_url=f"{direct_url}?options=-csearch_path%3Dinformation_schema").command(command)

    assert result.exit_code
    assert "does not find the app's job tables" in " ".join(result.output.split())


def test_check_reports_that_the_apps_database_user_cannot_store_jobs(open_app, direct_url, driver):
    shop = open_app(direct_url=direct_url)
    sa.event.listen(
        shop.db.engine, "begin", lambda connection: connection.connection.execute("SET LOCAL ROLE pg_monitor")
    )

    result = shop.command("check")

    assert result.exit_code
    assert "cannot write to" in " ".join(result.output.split())


@pytest.mark.parametrize(
    "connection",
    [
        {"direct_url": "sqlite:///jobs.db"},
        {"direct_url": "shop:hunter2@db"},
        {"direct_url": "postgresql://shop:hunter2@x@db/shop"},
        {"direct_url": "postgresql://127.0.0.1/shop", "url": "postgresql://127.0.0.1/shop"},
    ],
    ids=["other server", "no URL", "unescaped password", "with url"],
)
def test_an_invalid_direct_url_is_rejected_without_showing_its_password(open_app, connection):
    with pytest.raises(ConfigurationError, match="direct_url") as raised:
        open_app(**connection).jobs.driver()

    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("pool_size", [2])
@pytest.mark.parametrize("setting", ["unset", "the pooler", "the server"])
def test_check_warns_of_a_pooler_unless_a_direct_url_bypasses_it(open_app, direct_url, pooled_url, setting):
    shop = open_app(direct_url={"unset": "", "the pooler": text(pooled_url), "the server": direct_url}[setting])

    result = shop.command("check")

    assert result.exit_code == 0, result.output
    assert ("PgBouncer" in result.output and "`direct_url`" in result.output) == (setting != "the server")


@with_each_client
def test_an_idle_worker_leaves_no_state_in_the_pooled_session(open_app):
    shop = open_app()
    state = sa.text(
        "SELECT current_setting('extra_float_digits'), current_setting('jit'), array(SELECT pg_listening_channels())"
    )
    with shop.db.engine.connect() as connection:
        before = connection.execute(state).one()

    shop.jobs.driver().wait(["default"], timeout=60, stopping=iter([False, True]).__next__)
    shop.jobs.driver().size("default")

    assert shop.db.session.execute(state).one() == before == ("0", before[1], [])


@with_each_client
def test_due_times_are_not_rounded(open_app):
    driver, due = open_app().jobs.driver(), 4_102_444_800.1234565
    (pushed,) = driver.push([job(due=At(due))])

    assert driver.find(pushed.id).due == due


@with_each_client
def test_no_statement_is_prepared_behind_a_pooler(open_app):
    shop = open_app()

    shop.jobs.dispatch(shop.mail())
    shop.jobs.work_one().assert_done()

    assert shop.db.session.scalar(sa.text("SELECT count(*) FROM pg_prepared_statements")) == 0


@pytest.mark.parametrize(
    ("is_proxied", "pooler", "is_direct"),
    [(True, None, False), (True, "", False), (True, False, True), (True, "false", True), (False, True, False)],
)
def test_the_pooler_option_overrides_the_detection(open_app, direct_url, monkeypatch, is_proxied, pooler, is_direct):
    if is_proxied:
        monkeypatch.setattr(psycopg.ConnectionInfo, "backend_pid", property(lambda _connection: -1))
    name = new_id()
    shop = open_app(direct_url=f"{direct_url}?application_name={name}", pooler=pooler)
    driver = shop.jobs.driver()
    listeners = f"SELECT FROM pg_stat_activity WHERE application_name = '{name}' AND starts_with(query, 'LISTEN')"

    shop.jobs.dispatch(shop.mail())
    driver.wait(["default"], timeout=60, stopping=lambda: False)
    shop.jobs.dispatch(shop.mail())

    with driver.checkout() as connection:
        state = f"SELECT EXISTS ({listeners}), EXISTS (SELECT FROM pg_prepared_statements)"
        assert connection.execute(state).fetchone() == (is_direct, is_direct)
    assert ("`pooler`" in shop.command("check").output) == (pooler in (None, ""))


@pytest.mark.parametrize("pool_size", [2])
@pytest.mark.parametrize("pooler", [None, False])
def test_the_warning_of_a_pooler_names_the_option_that_overrides_it(open_app, pooler):
    assert ("`pooler`" in open_app(pooler=pooler).command("check").output) == (pooler is None)


def test_the_pooler_option_must_be_a_boolean(open_app):
    with pytest.raises(ConfigurationError, match="pooler"):
        open_app(pooler="pgbouncer").jobs.driver()
