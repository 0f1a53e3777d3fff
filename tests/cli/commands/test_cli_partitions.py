from __future__ import annotations

from typing import Any

import pytest


@pytest.fixture
def waiting(shop: Any) -> list[str]:
    """Three jobs in one customer's partition."""
    return [shop.dispatch(shop.module.Change("7", f"change {number}")) for number in range(3)]


def test_explain_shows_the_blocking_job_and_the_position_in_the_partition(shop: Any, waiting: list[str]) -> None:
    explained = shop.invoke("explain", waiting[2]).output

    assert f"it is third in line behind job {waiting[0]} of customer:7" in explained
    assert "partition" in shop.invoke("show", waiting[0]).output


def test_waiting_jobs_are_listed_and_counted(shop: Any, waiting: list[str]) -> None:
    listed = shop.json("list", "--state", "waiting")["jobs"]
    (queue,) = shop.json("status")["queues"]

    assert [(job["id"], job["state"], job["partition"]) for job in listed] == [
        (id_, "waiting", "customer:7") for id_ in waiting[1:]
    ]
    assert (queue["ready"], queue["waiting"]) == (1, 2)
    assert "In line" in shop.invoke("status").output


def test_cancel_and_clear_remove_waiting_jobs(shop: Any, waiting: list[str]) -> None:
    shop.invoke("cancel", "--force", waiting[1])
    remaining = [job["id"] for job in shop.json("list")["jobs"]]
    cleared = shop.json("clear", "--force")["cleared"]

    assert remaining == [waiting[0], waiting[2]]
    assert cleared == 2
    assert shop.json("list")["jobs"] == []


def test_worker_runs_a_partition_in_order(shop: Any, waiting: list[str]) -> None:
    shop.work()

    assert shop.notes == ["change 0", "change 1", "change 2"]


def test_run_now_cannot_reorder_a_partition(shop: Any, waiting: list[str]) -> None:
    result = shop.invoke("run-now", waiting[1])

    assert result.exit_code == 1
    assert f"{waiting[1]} is in line behind other jobs" in result.stderr
    assert shop.json("run-now", waiting[1], exit_code=1)["waiting"] == waiting[1:2]
