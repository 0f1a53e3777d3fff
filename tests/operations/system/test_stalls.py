"""However work is stopped, `status --check` names the cause, and passes again after the repair."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable

import pytest

from flask_jobs.cli import jobs_cli
from tests.support.faults.app import Stalling
from tests.support.faults.workers import Site
from tests.support.processes import wait_until

Repair = Callable[[], object]


def redeploying(config=None, **environment):
    """Run workers with a wrong setting or the wrong code. The repair replaces them."""

    def stop(site: Site) -> Repair:
        site.dispatch(Stalling(), Stalling(), Stalling())
        right, site.config = site.config, {**site.config, **(config or {})}
        wrong = site.supervise(**environment).started()
        site.config = right

        def repair():
            wrong.send(signal.SIGTERM)
            wrong.wait()
            site.supervise()
            site.command("retries", "--run-now")

        return repair

    return stop


def stalling(way, *, threads=2, then=()):
    """Let a job hold up the others. The repair makes it succeed, and runs the command `then`."""

    def stop(site: Site) -> Repair:
        site.supervise("--threads", str(threads)).started()
        site.dispatch(Stalling(way), Stalling(way), Stalling(way))
        return lambda: ((site.folder / "repaired").touch(), then and site.command(*then))

    return stop


def open_circuit(site: Site) -> Repair:
    touch = stalling("circuit", threads=1)(site)

    def repair():
        touch()
        with site.driver() as driver:
            driver.store.clear("errors/faults.stalling")
        site.command("retries", "--run-now")

    return repair


def maintenance(start):
    def stop(site: Site) -> Repair:
        (flag := site.folder / "maintenance").touch()
        site.environment["FAULTS_MAINTENANCE"] = str(flag)
        if start is Site.work:  # without heartbeats, `status` relies on its own settings
            site.config["JOBS_MAINTENANCE"], right = True, dict(site.config)
            site.dispatch(Stalling(), Stalling(), Stalling())
            site.config = right
        else:
            site.dispatch(Stalling(), Stalling(), Stalling())
        start(site).started()
        return flag.unlink

    return stop


def no_worker(site: Site) -> Repair:
    site.supervise("--queue", "other").started()
    site.dispatch(Stalling(), Stalling(), Stalling())
    return site.supervise


def paused_workers(site: Site) -> Repair:
    site.supervise().started()
    wait_until(lambda: "pid" in site.command("workers"))
    site.command("workers", "pause", os.uname().nodename)
    wait_until(lambda: "paused" in site.command("workers"))
    site.dispatch(Stalling(), Stalling(), Stalling())
    return lambda: site.command("workers", "resume", os.uname().nodename)


def frozen_worker(site: Site) -> Repair:
    site.environment["FAULTS_CONSTANTS"] = json.dumps({"flask_jobs.supervisor.probes.FETCH_WITHIN": 1})
    supervisor = site.supervise().started()
    (pid,) = supervisor.children
    wait_until(lambda: "starting" not in (listed := site.command("workers")) and str(pid) in listed)
    os.kill(pid, signal.SIGSTOP)
    site.dispatch(Stalling(), Stalling(), Stalling())
    return lambda: os.kill(pid, signal.SIGKILL)


WAYS = {
    "frozen worker": (frozen_worker, "are unresponsive"),
    "wrong key": (redeploying({"SECRET_KEY": "another"}), "cannot verify its signature"),
    "old code": (redeploying(FAULTS_OLD_CODE="1"), "code is older than the job"),
    "unknown job": (redeploying(FAULTS_UNKNOWN="1"), "do not know its name"),
    "open circuit": (open_circuit, "circuit breaker is open"),
    "polled lock": (stalling("lock"), "holds its lock"),
    "line": (stalling("line"), "held by job"),
    "unforeseen": (stalling("middleware"), "middleware keeps releasing it"),
    "retrying partition": (stalling("retrying partition", then=("retries", "--run-now")), "is retrying"),
    "running partition": (stalling("running partition"), "which is running"),
    "stopped partition": (stalling("stopped partition", then=("retry", "--all")), "stopped"),
    "busy worker": (stalling("hang", threads=1), "backed up"),
    "maintenance": (maintenance(Site.supervise), "maintenance mode"),
    "maintenance in process": (maintenance(Site.work), "maintenance mode"),
    "no worker": (no_worker, "No worker serves"),
    "paused workers": (paused_workers, "are paused"),
}


def check(site: Site) -> tuple[int, str]:
    result = site.app.test_cli_runner().invoke(jobs_cli, ["status", "--check", "--json"])
    return result.exit_code, json.dumps(json.loads(result.stdout)["findings"])


@pytest.mark.release
@pytest.mark.parametrize("way", WAYS)
def test_status_fails_while_work_is_stopped_and_passes_after_the_repair(site: Site, way: str) -> None:
    site.config["JOBS_LATE_AFTER"] = 1
    stop, cause = WAYS[way]

    repair = stop(site)
    wait_until(lambda: (result := check(site))[0] == 1 and cause in result[1])
    assert not site.ledger("end")
    repair()

    wait_until(lambda: len(site.ledger("end")) == 3 and check(site)[0] == 0)


@pytest.mark.release
def test_a_stalled_job_is_found_among_delayed_jobs_that_are_due_first(site_on_each_store: Site) -> None:
    site = site_on_each_store
    site.config["JOBS_LATE_AFTER"] = 1
    site.dispatch(*(Stalling() for _ in range(100)), delay=1000)
    site.dispatch(Stalling("retrying partition"), Stalling("retrying partition"))
    site.dispatch(*(Stalling("sleeping partition") for _ in range(50)), queue="a")
    site.command("pause", "a")
    site.supervise()

    wait_until(lambda: "stalled-partition" in check(site)[1])


@pytest.mark.parametrize(("run", "text"), [("failing", "unique_run did not run"), ("hanging", "has fallen due again")])
def test_a_schedule_is_reported_while_an_earlier_run_holds_its_unique_key(site: Site, run: str, text: str) -> None:
    site.config["JOBS_LATE_AFTER"] = 1
    site.environment["FAULTS_UNIQUE_SCHEDULE"] = run
    site.environment["FAULTS_CONSTANTS"] = json.dumps({"flask_jobs.operations.health.anomalies.LONG_RUN": 1})
    site.supervise()

    def status():  # in another process, because this one does not declare the schedule
        (command := site.flask("jobs", "status")).wait()
        return command.output

    wait_until(lambda: text in status())

    (site.folder / "repaired").touch()
    site.command("retries", "--run-now")
    wait_until(lambda: text not in status())


@pytest.mark.release
def test_the_alert_for_failing_attempts_follows_its_retries_among_other_delayed_jobs(site: Site) -> None:
    site.dispatch(*(Stalling() for _ in range(100)), delay=1000)
    failing = site.dispatch(*(Stalling("failing") for _ in range(12)))
    site.supervise()
    wait_until(lambda: "failing-attempts" in check(site)[1])

    site.command("cancel", "--force", *failing)
    wait_until(lambda: check(site)[0] == 0)


def test_the_run_time_of_a_resumed_job_is_its_total(site: Site) -> None:
    (job_id,) = site.dispatch(Stalling("resumed"))
    site.supervise()
    wait_until(lambda: job_id in site.command("list", "--state", "finished"))

    assert json.loads(site.command("show", job_id, "--json"))["run_seconds"] >= 0.5
    assert "in total" in site.command("explain", job_id)
    last_hour = wait_until(lambda: json.loads(site.command("status", "--json"))["last_hour"]["run_p95"])
    assert last_hour >= 0.5
