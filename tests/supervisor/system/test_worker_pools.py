"""One supervisor runs the pools of `JOBS_POOLS`, each with its own queues and settings."""

from __future__ import annotations

import json
import os
import signal
import urllib.request
from typing import Any

import pytest

from flask_jobs.cli import jobs_cli
from tests.support.faults.app import Brief, Gated
from tests.support.faults.workers import Site
from tests.support.processes import free_port, wait_until

MAIL_AND_VIDEO = {"mail": {"queue": "mail", "threads": 2}, "video": {"queue": "video"}}


def heartbeats(site: Site, name: str) -> list[dict[str, Any]]:
    return [pool for pool in json.loads(site.command("workers", "--json"))["supervisors"] if pool["name"] == name]


def pids(site: Site, name: str) -> list[int]:
    return [worker["pid"] for pool in heartbeats(site, name) for worker in pool["workers"] if worker["is_ready"]]


def run_brief_job(site: Site, queue: str) -> int:
    """Dispatch a job, wait until it has run, and return the pid of its worker."""
    (job_id,) = site.dispatch(Brief(queue), queue=queue)
    return int(wait_until(lambda: site.ledger("end", job=job_id))[0]["pid"])


def test_mail_starts_while_long_jobs_fill_the_video_pool(site: Site) -> None:
    site.config["JOBS_POOLS"] = MAIL_AND_VIDEO
    site.dispatch(Gated("video"), Gated("video"), queue="video")
    port = free_port()
    site.supervise("--health-port", str(port))
    wait_until(lambda: site.ledger("begin", label="video"))

    pid = run_brief_job(site, "mail")

    assert wait_until(lambda: pids(site, "mail")) == [pid]
    assert len(site.ledger("begin", label="video")) == 1
    assert f"mail-1 (pid {pid})" in site.command("workers")
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as response:
        metrics = response.read().decode()
    assert 'flask_jobs_wanted_processes{pool="mail"} 1.0\nflask_jobs_wanted_processes{pool="video"} 1.0' in metrics


@pytest.mark.release
@pytest.mark.parametrize("timeout", [600, 0])
def test_a_pool_does_not_inherit_the_timeout_of_another_pool(site: Site, timeout: int) -> None:
    video = {"queue": "video", "processes": "0-1", "timeout": timeout}
    site.config["JOBS_POOLS"] = {"mail": {"queue": "mail"}, "video": video}
    site.dispatch(Gated("mail"), queue="mail")
    site.supervise()

    (job,) = wait_until(
        lambda: [job for pool in heartbeats(site, "mail") for worker in pool["workers"] for job in worker["jobs"]]
    )

    assert job["limit"] == 60


@pytest.mark.release
@pytest.mark.parametrize("options", [[], ["--queue", "default,reports", "--processes", "3-4", "--balance"]])
def test_a_balanced_pool_keeps_a_process_for_each_queue(site: Site, options: list[str]) -> None:
    site.config["JOBS_POOLS"] = {"main": {"queue": "default,reports", "processes": "3-4", "balance": True}}
    site.dispatch(*(Gated("report") for _ in range(200)), queue="reports")
    site.supervise(*options)
    wait_until(lambda: len(site.ledger("begin", label="report")) == 3)

    run_brief_job(site, "default")

    assert len(site.ledger("begin", label="report")) == 3


@pytest.mark.release
def test_pools_with_a_minimum_of_zero_start_on_demand(site_on_each_store: Site) -> None:
    site = site_on_each_store
    site.config["JOBS_POOLS"] = {name: {"queue": name, "processes": "0-1"} for name in ("video", "mail")}
    site.supervise()
    wait_until(lambda: site.command("workers").count("scaled to zero") == 2)

    assert run_brief_job(site, "mail") != run_brief_job(site, "video")


def test_preloaded_pools_share_a_fork_server_even_if_the_first_has_no_worker(site: Site) -> None:
    site.config["JOBS_POOLS"] = {"video": {"queue": "video", "processes": "0-1"}, "mail": {"queue": "mail"}}
    supervisor = site.supervise("--preload").started()

    workers = {run_brief_job(site, "mail"), run_brief_job(site, "video")}

    assert len(workers) == 2
    assert len(set(supervisor.children) - workers) == 1


def test_a_dead_worker_is_replaced_in_its_pool_and_its_job_follows_the_pools_options(site: Site) -> None:
    site.config["JOBS_POOLS"] = {
        "mail": {"queue": "mail", "tries": 1},
        "video": {"queue": "video", "tries": 2, "timeout": 0.5, "backoff": [0]},
    }
    (killed,), (slow,) = site.dispatch(Gated("mail"), queue="mail"), site.dispatch(Gated("video"), queue="video")
    site.supervise("--preload")
    wait_until(lambda: site.failed() and site.ledger("begin", label="mail"))

    os.kill(site.ledger("begin", label="mail")[0]["pid"], signal.SIGKILL)
    wait_until(lambda: len(site.failed()) == 2)

    failures = {job.envelope.id: (job.error.type.rpartition(".")[2], job.counters.attempts) for job in site.failed()}
    assert failures == {killed: ("WorkerDied", 1), slow: ("JobTimeout", 2)}
    for name in ("mail", "video"):
        pid = run_brief_job(site, name)
        wait_until(lambda name=name, pid=pid: pids(site, name) == [pid])


@pytest.mark.release
@pytest.mark.parametrize("edited", [{"queue": "letters"}, {"queues": "letters"}], ids=["valid", "misspelled"])
def test_edited_pools_apply_only_after_a_restart(site: Site, edited: dict[str, str]) -> None:
    settings = site.folder / "pools.json"
    settings.write_text(json.dumps({"mail": {"queue": "mail"}}))
    site.environment["FAULTS_POOLS"] = str(settings)
    supervisor = site.supervise()
    first = run_brief_job(site, "mail")

    settings.write_text(json.dumps({"mail": edited}))
    site.dispatch(Brief("letters"), queue="letters")
    os.kill(first, signal.SIGKILL)
    assert run_brief_job(site, "mail") != first
    site.command("restart")

    assert supervisor.wait() == 0
    assert site.ledger("begin", label="letters") == []
    successor = site.supervise("--stop-when-empty")
    successor.wait()
    assert bool(site.ledger("end", label="letters")) == ("queue" in edited)
    assert ("Did you mean 'queue'?" in successor.log) == ("queues" in edited)


@pytest.mark.release
def test_two_supervisors_share_the_total_of_a_pool(site: Site) -> None:
    video = {"queue": "video", "processes": "0-3", "jobs_each": 1, "total": 2}
    site.config["JOBS_POOLS"] = {"mail": {"queue": "mail"}, "video": video}
    site.supervise("--preload")
    site.supervise("--preload", "--pool", "video")
    wait_until(lambda: len(heartbeats(site, "video")) == 2)
    site.dispatch(*(Gated("video") for _ in range(6)), queue="video")

    wait_until(lambda: [len(pool["workers"]) for pool in heartbeats(site, "video")] == [1, 1])
    wait_until(lambda: len(site.ledger("begin")) >= 2)
    site.open_gate("video", 1)
    wait_until(lambda: len(site.ledger("end")) == 6)

    assert len({line["pid"] for line in site.ledger("end")}) == 2
    assert len(heartbeats(site, "mail")) == 1


@pytest.mark.release
def test_remote_control_of_one_pool_leaves_the_others_running(site: Site) -> None:
    site.config["JOBS_POOLS"] = MAIL_AND_VIDEO
    supervisor = site.supervise("--preload")
    mail, video = run_brief_job(site, "mail"), run_brief_job(site, "video")

    output = site.command("workers", "pause", "mail")
    wait_until(lambda: [worker["is_paused"] for worker in heartbeats(site, "mail")[0]["workers"]] == [True])
    site.dispatch(Brief("paused"), queue="mail")
    run_brief_job(site, "video")
    assert site.ledger("begin", label="paused") == []
    assert output.startswith(f"The workers of pool mail of supervisor {supervisor.pid} on ")

    site.command("workers", "resume", "mail")
    wait_until(lambda: site.ledger("end", label="paused"))
    site.command("workers", "leave", "mail")
    wait_until(lambda: pids(site, "mail") not in ([], [mail]))
    assert pids(site, "video") == [video]

    assert site.command("workers", "leave", str(supervisor.pid)).count("\n") == 1
    assert supervisor.wait() == 0
    assert site.command("workers") == "No workers.\n"


def test_the_command_exits_when_one_pool_reaches_max_jobs(site: Site) -> None:
    site.config["JOBS_POOLS"] = MAIL_AND_VIDEO
    site.dispatch(Brief(), Brief(), queue="video")

    assert site.supervise("--preload", "--max-jobs", "1").wait() == 0
    assert len(site.ledger("end")) == 1


def test_a_pool_option_on_the_command_line_is_a_usage_error(site: Site) -> None:
    site.config["JOBS_POOLS"] = MAIL_AND_VIDEO

    supervisor = site.supervise("--threads", "4")

    assert supervisor.wait() == 2
    assert "Set --threads for each pool in JOBS_POOLS, or pass --queue to ignore pools." in supervisor.log


@pytest.mark.release
def test_a_pool_that_has_stopped_does_not_count_as_serving_its_queue(site: Site) -> None:
    site.config["JOBS_POOLS"] = MAIL_AND_VIDEO
    site.dispatch(Gated("video"), queue="video")
    supervisor = site.supervise("--preload", "--grace", "600")
    wait_until(lambda: site.ledger("begin", label="video") and pids(site, "mail"))

    os.kill(supervisor.pid, signal.SIGTERM)
    wait_until(lambda: "stopped" in site.command("workers"))
    site.dispatch(Brief("mail"), queue="mail")

    wait_until(lambda: "All workers of queue mail are shutting down" in site.command("status"))


@pytest.mark.release
def test_stop_when_empty_runs_jobs_that_arrive_while_another_pool_is_busy(site: Site) -> None:
    site.config["JOBS_POOLS"] = MAIL_AND_VIDEO
    site.dispatch(Gated("video"), queue="video")
    supervisor = site.supervise("--preload", "--stop-when-empty")
    wait_until(lambda: site.ledger("begin", label="video") and "stopped" in site.command("workers"))

    (job_id,) = site.dispatch(Brief("mail"), queue="mail")
    site.open_gate("video", 1)

    assert supervisor.wait() == 0
    assert site.ledger("end", job=job_id)


def test_variables_are_the_defaults_of_pools(site: Site) -> None:
    site.config["JOBS_POOLS"] = {"mail": {"queue": "mail"}, "video": {"queue": "video", "threads": 2}}

    supervisor = site.supervise("--stop-when-empty", FLASK_JOBS_WORK_THREADS="3")

    assert supervisor.wait() == 0
    assert "queues mail, 3 threads." in supervisor.log
    assert "queues video, 2 threads." in supervisor.log


@pytest.mark.release
@pytest.mark.parametrize("processes", ["1", "0-1"])
def test_a_wildcard_pool_idles_until_a_new_queue_appears(site_on_each_store: Site, processes: str) -> None:
    site = site_on_each_store
    site.config["JOBS_POOLS"] = {"main": {"queue": "default"}, "rest": {"queue": "*", "processes": processes}}
    site.dispatch(Brief("default"))
    supervisor = site.supervise("--pool", "rest")
    wait_until(lambda: pids(site, "rest") if processes == "1" else heartbeats(site, "rest"))

    run_brief_job(site, "new")

    wait_until(lambda: heartbeats(site, "rest")[0]["queues"] == ["new"])
    queues = json.loads(site.app.test_cli_runner().invoke(jobs_cli, ["status", "--json"]).stdout)["queues"]
    assert [queue["queue"] for queue in queues if queue["served"]] == ["new"]
    assert not site.ledger("begin", label="default")
    assert "ERROR" not in supervisor.log
