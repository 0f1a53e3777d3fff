"""Autoscaling with a `--processes` range: workers start for a backlog, and none while the queue is empty."""

from __future__ import annotations

import json
from pathlib import Path

import psutil
import pytest

from tests.support.faults.app import Brief, Gated, GatedInOrder
from tests.support.faults.stores import common_store
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def test_workers_scale_up_with_the_backlog_and_run_it_concurrently(site: Site) -> None:
    worker = site.supervise("--processes", "0-3", "--jobs-each", "1", "--preload")
    wait_until(lambda: "0 to 3 processes" in worker.log)

    site.dispatch(*(Gated(f"job-{number}") for number in range(4)))
    wait_until(lambda: len(site.ledger("begin")) == 3)
    for number in range(4):
        site.open_gate(f"job-{number}", 1)
    wait_until(lambda: len(site.ledger("end")) == 4)

    assert len({line["pid"] for line in site.ledger("begin")}) == 3
    worker.process.terminate()
    assert worker.wait() == 0


@pytest.mark.release
def test_a_pool_grows_for_jobs_that_wait_in_partitions(site: Site) -> None:
    site.dispatch(*(GatedInOrder(f"customer-{number % 3}") for number in range(60)))

    site.supervise("--processes", "1-3", "--jobs-each", "10", "--preload", "--grace", "0")
    wait_until(lambda: len(site.ledger("begin")) == 3)

    assert len({line["pid"] for line in site.ledger("begin")}) == 3


def test_stop_when_empty_works_with_an_autoscaling_pool(site: Site) -> None:
    site.dispatch(Brief("one"), Brief("two"))

    worker = site.supervise("--processes", "0-3", "--stop-when-empty")

    assert worker.wait() == 0
    assert len(site.ledger("end")) == 2


def test_two_supervisors_share_the_total_process_limit(site: Site) -> None:
    commands = [site.supervise("--processes", "0-3", "--jobs-each", "1", "--total", "2", "--preload") for _ in range(2)]
    wait_until(lambda: len(json.loads(site.command("workers", "--json"))) == 2)
    site.dispatch(*(Gated(f"job-{number}") for number in range(4)))
    wait_until(lambda: len(site.ledger("begin")) == 2)

    supervisors = {psutil.Process(line["pid"]).ppid() for line in site.ledger("begin")}
    for number in range(4):
        site.open_gate(f"job-{number}", 1)
    wait_until(lambda: len(site.ledger("end")) == 4)

    assert supervisors == {command.pid for command in commands}
    assert len({line["pid"] for line in site.ledger("begin")}) == 2


@pytest.mark.release
@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "mariadb", "redis"])
def test_an_idle_pool_scales_to_twenty_workers_before_any_job_of_a_burst_finishes(
    site: Site, tmp_path: Path, kind: str
) -> None:
    with common_store(kind, tmp_path) as store:
        store.serve(site)
        worker = site.supervise("--processes", "1-20", "--preload").started()
        site.dispatch(Brief("first"))  # afterwards the worker is known to be idle
        wait_until(lambda: site.ledger("end"))

        site.dispatch(*(Gated("burst") for _ in range(1_000)))
        wait_until(lambda: len({line["pid"] for line in site.ledger("begin")}) == 20)

        assert len(site.ledger("end")) == 1
        worker.process.terminate()
        site.open_gate("burst", 1)
        assert worker.wait() == 0
        site.close()
