"""A job that is stopped, times out or is killed leaves nothing running, and the other jobs carry on."""

from __future__ import annotations

import json
import os
import secrets
import signal

import psutil
import pytest
import sqlalchemy as sa

from tests.support.databases import own_database, required_server
from tests.support.faults.app import Brief, Gated, db
from tests.support.faults.hard_jobs import RunsProgram, RunsStatement
from tests.support.faults.stores import SERVERS
from tests.support.processes import wait_until

# Unlike SLEEP(), BENCHMARK() does not check whether its client is still connected.
STATEMENTS = {"postgresql": "SELECT pg_sleep(100)", "mariadb": "SELECT BENCHMARK(200000000, SHA2('a', 512))"}
ACTIVE = {
    "postgresql": "SELECT query FROM pg_stat_activity WHERE state = 'active'",
    "mariadb": "SELECT info FROM information_schema.processlist",
}


@pytest.fixture(params=["postgresql+psycopg", "postgresql+psycopg2", "mariadb+pymysql"])
def slow_statement(request, site):
    """A job that runs a slow statement in the app's database, and a function that checks whether it is running."""
    kind, name = request.param.partition("+")[0], f"flask_jobs_test_{secrets.token_hex(4)}"
    statement = f"{STATEMENTS[kind]} AS {name}"

    def is_running():
        with site.app.app_context():
            return statement in db.session.scalars(sa.text(ACTIVE[kind])).all()

    with own_database(required_server(SERVERS[kind]), name) as url:
        if kind == "postgresql":
            url = url.set(drivername=request.param)
        site.config["SQLALCHEMY_DATABASE_URI"] = url.render_as_string(hide_password=False)
        site.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"pool_size": 1, "max_overflow": 0}
        site.connection["url"] = f"sqlite:///{site.folder / 'jobs.sqlite'}"
        yield RunsStatement(statement), is_running
        site.close()


def is_alive(pid):
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.parametrize("ending", ["stop", "shutdown", "kill"])
def test_the_statement_of_an_aborted_job_is_cancelled_on_the_server(site, slow_statement, ending):
    job, is_running = slow_statement
    (job_id,) = site.dispatch(job)
    supervisor = site.supervise("--preload", "--grace", "0")
    wait_until(is_running)

    match ending:
        case "stop":
            site.command("stop", job_id)
        case "shutdown":
            supervisor.send(signal.SIGTERM)
        case "kill":
            os.kill(site.ledger("begin")[0]["pid"], signal.SIGKILL)

    assert wait_until(lambda: not is_running())


@pytest.mark.parametrize("slow_statement", ["postgresql+psycopg", "postgresql+psycopg2"], indirect=True)
@pytest.mark.parametrize("isolation_level", ["READ COMMITTED", "AUTOCOMMIT"])
def test_the_statement_of_a_killed_worker_is_cancelled_even_if_its_session_switched_roles(
    site, slow_statement, isolation_level
):
    job, is_running = slow_statement
    # This role sees the text of every statement, but may cancel none of the login role's.
    options = {"connect_args": {"options": "-crole=pg_read_all_stats"}, "isolation_level": isolation_level}
    site.config["SQLALCHEMY_ENGINE_OPTIONS"] |= options
    with sa.create_engine(site.config["SQLALCHEMY_DATABASE_URI"], poolclass=sa.NullPool).begin() as connection:
        connection.exec_driver_sql("GRANT CREATE ON SCHEMA public TO PUBLIC")
    site.dispatch(job)
    site.supervise("--preload")
    wait_until(is_running)

    os.kill(site.ledger("begin")[0]["pid"], signal.SIGKILL)

    assert wait_until(lambda: not is_running())


def test_stopping_a_job_during_a_query_does_not_interrupt_other_threads(site, slow_statement):
    job, is_running = slow_statement
    _, job_id = site.dispatch(Gated("long"), job)
    site.supervise("--preload", "--threads", "2")
    wait_until(lambda: is_running() and site.ledger("begin", label="long"))

    site.command("stop", job_id)
    wait_until(lambda: site.failed() and not is_running())
    site.open_gate("long", 1)
    wait_until(lambda: site.ledger("end", label="long"))

    assert len(site.ledger("begin", label="long")) == 1


@pytest.mark.parametrize("wait", ["blocks", "polls", "detaches", "os.system"])
def test_stopping_a_job_kills_only_its_own_subprocesses(site, wait):
    if wait == "os.system" and not os.path.exists("/proc/thread-self/children"):
        pytest.skip("this kernel does not list the children of a thread")
    job_id, _ = site.dispatch(RunsProgram("stopped", wait), RunsProgram("other", wait))
    site.supervise("--preload", "--threads", "2")
    stopped, other = program_pid(site, "stopped"), program_pid(site, "other")

    site.command("stop", job_id)
    wait_until(lambda: site.failed() and not is_alive(stopped))

    assert is_alive(other)
    os.kill(other, signal.SIGKILL)


@pytest.mark.parametrize(("wait", "option"), [("blocks", "--in-process"), ("ignores", "--preload")])
def test_a_timeout_kills_subprocesses_not_covered_by_a_process_group(site, wait, option):
    site.dispatch(RunsProgram("late", wait))

    site.supervise(option, "--timeout", "2")
    pid = program_pid(site, "late")

    assert wait_until(lambda: not is_alive(pid))


def program_pid(site, label):
    file = site.folder / f"{label}.pid"
    return int(wait_until(lambda: file.exists() and file.read_text()))


@pytest.mark.parametrize("cause", ["stop", "leave"])
def test_new_jobs_keep_running_while_a_replaced_process_finishes_a_long_job(site, cause):
    site.dispatch(Gated("long"))
    supervisor = site.supervise("--preload", "--threads", "2")
    (long,) = wait_until(lambda: site.ledger("begin"))
    if cause == "stop":
        (job_id,) = site.dispatch(Gated("stopped"))
        wait_until(lambda: site.ledger("begin", label="stopped"))
        site.command("stop", job_id)
    else:
        os.kill(long["pid"], signal.SIGTERM)
    wait_until(lambda: supervisor.log.count("worker started") == 2)

    site.dispatch(*(Brief("short", 0.1) for _ in range(4)))
    wait_until(lambda: len(site.ledger("end", label="short")) == 4)
    site.open_gate("long", 1)
    site.dispatch(Gated("after"), Gated("after"))

    assert [line["event"] for line in site.ledger(label="short")] == ["begin", "end"] * 4  # --threads still holds
    assert wait_until(lambda: len(site.ledger("begin", label="after")) == 2)
    assert [line["pid"] for line in site.ledger(label="long")] == [long["pid"]] * 2


def test_a_long_job_does_not_block_other_jobs_while_its_process_is_recycled(site):
    site.dispatch(Gated("long"))
    site.supervise("--preload", "--threads", "2", "--recycle", "2")
    wait_until(lambda: site.ledger("begin"))

    site.dispatch(*(Brief("short") for _ in range(4)))

    assert wait_until(lambda: len(site.ledger("end", label="short")) == 4)
    assert not site.ledger("end", label="long")


def test_status_reports_a_queue_as_unserved_while_a_long_job_delays_a_restart(site):
    site.dispatch(Gated("long"))
    site.supervise("--preload")
    wait_until(lambda: site.ledger("begin"))
    site.dispatch(Brief("next"))

    site.command("restart")
    status = wait_until(lambda: (read := json.loads(site.command("status", "--json")))["findings"] and read)

    assert status["queues"][0]["served"] is False
    assert "All workers of queue default are shutting down" in status["findings"][0]["problem"]
    assert "shutting down" in site.command("workers")
