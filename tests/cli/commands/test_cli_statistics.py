from __future__ import annotations

import os
import signal
import sqlite3
from contextlib import closing
from typing import Any

import pytest

from flask_jobs import finding_opened
from flask_jobs.operations.notes.stats import read_stats, sum_stats
from flask_jobs.supervisor import leader
from tests.support.processes import wait_until


def outcomes(shop: Any) -> dict[str, int]:
    """Return the number of attempts per outcome, across all jobs."""
    with shop.driver() as driver:
        return dict(sum_stats(read_stats(driver, since=0.0).values()).total().outcomes)


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_attempts_are_counted_across_workers_including_a_killed_one(shop: Any) -> None:
    for number in range(20):
        shop.dispatch(shop.module.Note(str(number)))
    shop.dispatch(shop.module.Boom())
    shop.dispatch(shop.module.Sleep(60))
    with shop.running("work", "--processes", "2", "--grace", "0") as process:
        wait_until(lambda: "asleep" in shop.notes, what="the start of the last job", within=60)
        os.kill(pid_of_busy_worker(shop), signal.SIGKILL)
        wait_until(lambda: shop.notes.count("asleep") == 2, what="the second attempt", within=60)
        process.terminate()
        process.communicate(timeout=30)

    assert outcomes(shop)["done"] == 20
    assert outcomes(shop)["retried"] >= 2


def pid_of_busy_worker(shop: Any) -> int:
    def busy() -> list[int]:
        supervisors = shop.json("workers")["supervisors"]
        workers = [worker for supervisor in supervisors for worker in supervisor["workers"]]
        return [worker["pid"] for worker in workers if any(job["name"] == "shop.sleep" for job in worker["jobs"])]

    wait_until(busy, what="the report of the running job", within=60)
    return busy()[0]


def test_a_worker_without_supervisor_counts_its_attempts_too(shop: Any) -> None:
    shop.dispatch(shop.module.Note("x"))

    shop.work()

    assert outcomes(shop) == {"done": 1}


@pytest.mark.usefixtures("running_clock")
def test_finished_jobs_are_paginated_newest_first(shop: Any) -> None:
    ids = [
        shop.dispatch(shop.module.Sleep(0.01), queue="mail") for _ in range(3)
    ]  # the clock has millisecond resolution
    shop.dispatch(shop.module.Note("x"))
    shop.work("--queue", "mail,default")

    pages = [shop.json("list", "--state", "finished", "--queue", "mail", "--limit", "2")["jobs"]]
    pages.append(shop.json("list", "--state", "finished", "--queue", "mail", "--after", pages[0][-1]["id"])["jobs"])
    output = shop.invoke("list", "--state", "finished").stdout

    assert [[job["id"] for job in page] for page in pages] == [[ids[2], ids[1]], [ids[0]]]
    assert pages[0][0]["state"] == "finished"
    assert all(job_id in output for job_id in ids)


def test_a_finished_job_is_shown_and_explained(shop: Any) -> None:
    shop.config["JOBS_CONNECTIONS"] = {"database": {"keep_fields": True}}
    job_id = shop.dispatch(shop.module.Note("hello", token="secret"))
    shop.work()

    document, output = shop.json("show", job_id), shop.invoke("show", job_id).stdout
    explained = shop.invoke("explain", job_id).stdout

    assert (document["id"], document["outcome"], document["attempts"]) == (job_id, "done", 1)
    assert document["fields"]["text"] == "'hello'"
    assert "secret" not in output
    assert "It succeeded now on " in explained


def test_finished_jobs_are_counted_but_not_stored_if_keep_finished_is_0(shop: Any) -> None:
    shop.config["JOBS_CONNECTIONS"] = {"database": {"keep_finished": 0}}
    job_id = shop.dispatch(shop.module.Note("x"))
    shop.work()

    shown = shop.invoke("show", job_id)
    assert (shown.exit_code, "The job succeeded." in shown.stdout) == (0, True)
    assert "keep_finished is 0" in shop.invoke("list", "--state", "finished").stdout
    assert outcomes(shop) == {"done": 1}


def test_status_reports_the_throughput_of_each_queue(shop: Any) -> None:
    for _ in range(6):
        shop.dispatch(shop.module.Note("x"), queue="mail")
    shop.dispatch(shop.module.Note("x"), queue="mail", delay=60)
    shop.work("--queue", "mail")

    (_, mail), output = shop.json("status")["queues"], shop.invoke("status").stdout

    assert 0.9 <= mail["out_a_minute"] <= 1.3
    assert mail["in_a_minute"] is None
    assert " Jobs/min" in output  # the arrival rate is not known yet


def test_status_reports_the_outcomes_of_the_last_hour(shop: Any) -> None:
    before = shop.json("status")["last_hour"]
    shop.dispatch(shop.module.Note("x"))
    shop.dispatch(shop.module.Boom())
    shop.work("--tries", "1")

    document, output = shop.json("status")["last_hour"], shop.invoke("status").stdout

    assert (before["done"], before["wait_p95"]) == (0, None)
    assert (document["done"], document["failed"], document["retried"]) == (1, 1, 0)
    assert document["run_p95"] > 0
    assert "Last hour: 1 succeeded, 1 failed, wait p95 " in output


def test_status_reports_jobs_that_are_waiting_to_retry(shop: Any) -> None:
    shop.dispatch(shop.module.Boom())
    shop.work("--tries", "2", "--backoff", "60")

    assert "Last hour: 0 succeeded, 0 failed, 1 retried, " in shop.invoke("status").stdout
    assert "retrying, next attempt in " in shop.invoke("list").stdout


def test_failed_jobs_are_grouped_retried_and_flushed_by_cause(shop: Any) -> None:
    ids = [shop.dispatch(shop.module.Boom(f"order {number}")) for number in range(3)]
    shop.fail(1, queue="mail", error="elsewhere")
    shop.work("--tries", "1")

    boom, note = sorted(shop.json("failed", "--by-cause")["causes"], key=lambda cause: -cause["count"])
    output = shop.invoke("failed", "--by-cause").stdout
    listed = shop.json("failed", "--cause", boom["cause"])["failed"]
    retried = shop.json("retry", "--cause", boom["cause"])["retried"]
    flushed = shop.json("flush", "--cause", note["cause"], "--force")["flushed"]

    assert (boom["name"], boom["count"], boom["place"]) == ("shop.boom", 3, "shop.py, handle")
    assert boom["cause"] in output
    assert [job["id"] for job in listed] == ids[2::-1]
    assert [job["id"] for job in retried] == ids[:3]
    assert flushed == 1
    assert shop.invoke("failed", "--by-cause").stdout == "No failed jobs.\n"


def test_by_cause_option_cannot_be_combined_with_a_queue_filter(shop: Any) -> None:
    assert shop.invoke("failed", "--by-cause", "--queue", "mail").exit_code == 2


def test_a_failure_spike_is_reported_until_the_failed_jobs_are_deleted(shop: Any) -> None:
    for _ in range(10):
        shop.dispatch(shop.module.Boom())
    shop.work("--tries", "1")

    (finding,) = shop.json("status")["findings"]
    shop.invoke("flush", "--force")

    assert finding["kind"] == "rising-failure"
    assert finding["problem"].startswith(
        "Failure spike in shop.boom: it has failed 10 times in the last ten minutes with ValueError in shop.py"
    )
    assert shop.json("status")["findings"] == []


def test_worker_sends_the_finding_opened_signal(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader, "ROUND_EVERY", 0.01)
    received = []

    def receive(sender: object, **payload: Any) -> None:
        received.append((payload["kind"], payload["subject"]))

    job_id = shop.dispatch(shop.module.Note("x"), queue="mail")
    with closing(sqlite3.connect(shop.folder / "shop.sqlite")) as connection, connection:
        connection.execute("UPDATE flask_jobs SET pushed_at = pushed_at - 600 WHERE id = ?", [job_id])
    with finding_opened.connected_to(receive, shop.app):
        shop.dispatch(shop.module.Sleep(1))
        shop.work()

    assert received == [("unserved-queue", "mail")]
