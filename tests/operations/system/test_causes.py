"""With real processes, findings name the cause of a delay, and stay silent about progress and ordinary stops."""

from __future__ import annotations

import json
import secrets
import signal

import pytest
import sqlalchemy as sa

from flask_jobs.operations import queues
from tests.support.databases import own_database, required_server
from tests.support.faults.app import Brief, Gated
from tests.support.faults.hard_jobs import RunsStatement
from tests.support.faults.stores import SERVERS
from tests.support.faults.workers import APP, Worker
from tests.support.processes import wait_until

SHORT_INTERVALS = {
    "flask_jobs.supervisor.diagnostics._LOCK_INTERVAL": 0.3,
    "flask_jobs.supervisor.diagnostics._PROGRESS_INTERVAL": 0.3,
    "flask_jobs.operations.notes.heartbeats._REPORT_INTERVAL": 0.5,
}


@pytest.fixture(autouse=True)
def short_intervals(site):
    site.environment["FAULTS_CONSTANTS"] = json.dumps(SHORT_INTERVALS)
    site.config["JOBS_LATE_AFTER"] = 1


def findings(site):
    found = json.loads(site.command("status", "--json"))["findings"]
    return " ".join(f"{finding['problem']} {finding['advice']}" for finding in found)


def running_jobs(site):
    reports = json.loads(site.command("workers", "--json"))["supervisors"]
    return [job for report in reports for worker in report["workers"] for job in worker["jobs"]]


def supervise_with(site, code) -> Worker:
    """Start a supervisor whose workers run this code when they import the app."""
    module = site.folder / "deployed.py"
    module.write_text(
        "import os\n"
        "from flask.cli import ScriptInfo\n"
        "from flask_jobs.worker.process import VARIABLE\n"
        f"app = ScriptInfo('{APP}:create_app').load_app()\n"
        f"if VARIABLE in os.environ: exec({code!r})\n"
    )
    return site.flask("--app", str(module), "jobs", "work", "--no-preload")


@pytest.mark.release
@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("import left_out", "ModuleNotFoundError: No module named 'left_out'"),
        ("raise ValueError('bad: redis://me:a secret@cache/0')", "ValueError: bad: redis://me:***@cache/0"),
    ],
)
def test_a_load_error_is_shown_until_a_worker_starts(site, code, error):
    site.dispatch(Brief())

    assert supervise_with(site, code).wait() == 1
    assert error in wait_until(lambda: findings(site))
    assert "Start " not in findings(site)
    assert error in " ".join(site.command("workers").split())

    site.supervise()

    assert wait_until(lambda: "could not load" not in site.command("workers"))


@pytest.mark.release
@pytest.mark.parametrize("kind", ["postgresql", "mariadb"])
def test_a_job_that_waits_for_a_database_lock_says_so(site, kind):
    update = "UPDATE stock SET amount = amount + 1"
    with own_database(required_server(SERVERS[kind]), f"flask_jobs_test_{secrets.token_hex(4)}") as url:
        site.config["SQLALCHEMY_DATABASE_URI"] = url.render_as_string(hide_password=False)
        site.connection["url"] = f"sqlite:///{site.folder / 'jobs.sqlite'}"
        with sa.create_engine(url, poolclass=sa.NullPool).connect() as blocker:
            blocker.exec_driver_sql("CREATE TABLE stock AS SELECT 1 AS amount")
            blocker.commit()
            blocker.exec_driver_sql(update)
            job_id, _ = site.dispatch(RunsStatement(update), Brief())
            site.supervise()

            wait_until(lambda: f"(job {job_id}) is waiting for a database lock" in findings(site))
            assert "more workers" not in findings(site)
            assert ("behind session" in findings(site)) == (kind == "postgresql")
            assert "waiting for a database lock" in " ".join(site.command("explain", job_id).split())
            assert "database lock" in " ".join(site.command("workers").split())
        assert wait_until(lambda: not findings(site))
        site.close()


@pytest.mark.release
@pytest.mark.parametrize("report", ["progress(number)", "step(str(number), int)"])
def test_the_supervisor_sees_a_job_make_progress_and_then_stall(site, report):
    code = f"""
import itertools, time
from flask_jobs import current_job, Job
def handle(self):
    for number in itertools.takewhile(lambda _: not os.path.exists("stall"), itertools.count()):
        current_job.{report}
        time.sleep(0.2)
    time.sleep(60)
next(cls for cls in Job.__subclasses__() if cls.__name__ == "Brief").handle = handle
"""
    site.dispatch(Brief())
    supervise_with(site, code)

    def observed():
        return [job for job in running_jobs(site) if job["progressed_ago"] is not None]

    assert wait_until(lambda: any(job["seconds"] - job["progressed_ago"] > 2 for job in observed()))
    (site.folder / "stall").touch()
    assert wait_until(lambda: any(job["progressed_ago"] > 2 for job in observed()))


def test_an_ordinary_stop_raises_no_alert(site, monkeypatch):
    monkeypatch.setattr(queues, "DRAINING_AFTER", 0.0)
    site.dispatch(Gated("long"), Brief())
    supervisor = site.supervise("--grace", "60")
    wait_until(lambda: site.ledger("begin"))

    supervisor.send(signal.SIGTERM)
    wait_until(lambda: "shutting down" in site.command("workers"))
    wait_until(lambda: json.loads(site.command("status", "--json"))["queues"][0]["served"] is False)

    assert not findings(site)
