"""A process that starts while its store is read-only waits for it, and `status` says why."""

import json
import signal
import sys
from contextlib import ExitStack

import pytest
import sqlalchemy as sa

from flask_jobs import ConfigurationError, StoreRefused
from flask_jobs.cli import jobs_cli
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from tests.support.database_users import restricted_database
from tests.support.databases import run_statements
from tests.support.faults.app import Brief, create_app, jobs
from tests.support.faults.stores import own_server, store_on
from tests.support.processes import free_port, wait_until

COMMANDS = {
    "supervisor": ["work", "--sleep", "1"],
    "standalone": ["work", "--sleep", "1", "--in-process"],
    "serve": ["serve", "--", sys.executable, "-c", "import signal; signal.pause()"],
}


@pytest.fixture(scope="module")
def start_server():
    """Returns this module's own server of a kind."""
    servers = {}

    def start(kind):
        if kind not in servers:
            servers[kind] = stack.enter_context(own_server(kind))
        return servers[kind]

    with ExitStack() as stack:
        yield start


@pytest.fixture(params=["mariadb", "postgresql", "redis"])
def kind(request):
    return request.param


@pytest.fixture
def set_read_only(kind, start_server, site):
    """Gives the site a prepared store and an unprivileged user, and returns the switch for its server's mode."""
    server = start_server(kind)

    def switch(is_read_only):
        if kind == "redis":
            with server.client() as client:
                client.execute_command("REPLICAOF", *(("127.0.0.1", free_port()) if is_read_only else ("NO", "ONE")))
        elif kind == "mariadb":
            server.execute(f"SET GLOBAL read_only = {is_read_only}")
        else:
            server.execute(f"ALTER SYSTEM SET default_transaction_read_only = {is_read_only}")
            server.execute("SELECT pg_reload_conf()")
            wait_until(lambda: (server.execute("SHOW transaction_read_only") == "on") == is_read_only)

    with ExitStack() as stack:
        if kind == "redis":
            store_on(server).serve(site)
        else:
            site.connection["url"] = stack.enter_context(restricted_database(server.url)).owner.render_as_string(False)
        _ = site.app  # creates the tables
        stack.callback(switch, False)
        stack.callback(site.close)
        yield switch


def start_web_process(site):
    """Return an app that has not used its store yet."""
    config = {key: site.app.config[key] for key in ("JOBS_DEFAULT", "JOBS_CONNECTIONS")}
    return create_app(str(site.folder), config)


def run_command(site, *arguments):
    return start_web_process(site).test_cli_runner().invoke(jobs_cli, arguments)


@pytest.mark.parametrize(
    ("kind", "command"),
    [*(("mariadb", command) for command in COMMANDS), ("postgresql", "supervisor"), ("redis", "supervisor")],
)
def test_a_worker_runs_its_job_once_the_store_is_writable(site, set_read_only, command):
    site.dispatch(Brief())
    set_read_only(True)

    worker = site.flask("jobs", *COMMANDS[command])
    wait_until(lambda: "read-only" in worker.log.partition("worker started")[2] or not worker.is_alive)
    assert worker.is_alive, worker.log
    set_read_only(False)

    assert [entry["attempt"] for entry in wait_until(lambda: site.ledger("end"))] == [1]
    worker.send(signal.SIGTERM)
    assert worker.wait() == 0


@pytest.mark.parametrize(("kind", "table"), [("mariadb", "flask_jobs_refs"), ("postgresql", "flask_jobs_schema")])
def test_a_worker_creates_missing_tables_once_the_store_is_writable(site, set_read_only, table):
    run_statements(sa.make_url(site.connection["url"]), f"DROP TABLE {table}")
    set_read_only(True)

    worker = site.work("--stop-when-empty")
    wait_until(lambda: "read-only" in worker.log or not worker.is_alive)
    set_read_only(False)

    assert worker.wait() == 0, worker.log
    assert run_command(site, "check").exit_code == 0


def test_a_first_dispatch_can_be_repeated_once_the_store_is_writable(site, set_read_only):
    set_read_only(True)

    with start_web_process(site).app_context():
        with pytest.raises(StoreRefused, match="read-only") as caught:
            jobs.dispatch(Brief())
        set_read_only(False)
        jobs.push_again(caught.value)
        jobs.driver().close()

    assert site.sizes() == (1, 0, 0, 0)


def test_the_status_reports_a_read_only_store_and_still_shows_its_queues(site, set_read_only):
    site.dispatch(Brief())
    set_read_only(True)

    result = run_command(site, "status", "--check", "--json")

    status = json.loads(result.stdout)
    assert result.exit_code == 1
    assert ["read-only" in finding["problem"] for finding in status["findings"]] == [True]
    assert [queue["ready"] for queue in status["queues"]] == [1]


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
def test_a_postgresql_standby_is_reported_and_a_worker_waits_for_its_promotion(site, isolation):
    with own_server("postgresql") as primary:
        primary.execute("CREATE DATABASE shop")
        primary.execute(f"ALTER DATABASE shop SET default_transaction_isolation = '{isolation}'")
        site.connection["url"] = primary.url.set(database="shop").render_as_string()
        site.dispatch(Brief())
        (folder := primary.folder / "standby").mkdir()
        standby = primary.start_standby(folder)
        site.connection["url"] = standby.url.set(database="shop").render_as_string()
        try:
            status = run_command(site, "status", "--check")
            worker = site.work("--max-jobs", "1")
            wait_until(lambda: "read-only" in worker.log or not worker.is_alive)
            standby.promote()
            assert worker.wait() == 0, worker.log
        finally:
            standby.kill()

    assert status.exit_code == 1
    assert "read-only" in status.output
    assert len(site.ledger("end")) == 1


@pytest.mark.parametrize("kind", ["mariadb"])
def test_a_privileged_user_of_a_read_only_server_is_warned_but_can_work(site, set_read_only, start_server):
    url = start_server("mariadb").url.set(database=sa.make_url(site.connection["url"]).database)
    site.connection["url"] = url.render_as_string(hide_password=False)
    site.reset_app()
    assert run_command(site, "status", "--check").exit_code == 0
    set_read_only(True)

    status = run_command(site, "status", "--check")
    site.dispatch(Brief())

    assert status.exit_code == 1
    assert "is read-only, but its user is privileged" in " ".join(status.stdout.split())
    assert run_command(site, "check").exit_code == 0
    assert site.sizes() == (1, 0, 0, 0)


@pytest.mark.parametrize("kind", ["mariadb"])
@pytest.mark.parametrize("is_read_only", [False, True])
def test_a_server_that_cannot_parse_skip_locked_is_too_old(site, set_read_only, is_read_only):
    def garble(_connection, _cursor, statement, parameters, *_):
        return statement.replace("SKIP LOCKED", "SKIP UNKNOWN"), parameters

    driver = DatabaseDriver(open_engine(site.connection["url"]))
    sa.event.listen(driver.engine, "before_cursor_execute", garble, retval=True)
    set_read_only(is_read_only)

    with pytest.raises(ConfigurationError, match="Upgrade to at least MySQL"):
        driver.prepare()
    driver.close()
