"""Worker processes are recycled between jobs before they grow too large, and the supervisor does not grow."""

from __future__ import annotations

import psutil
import pytest

from tests.support.faults.app import Brief
from tests.support.faults.hard_jobs import Ballast
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


@pytest.mark.release
@pytest.mark.parametrize(
    ("amount", "every"), [(100, 25), pytest.param(2_000, 10, marks=[pytest.mark.volume, pytest.mark.timeout(900)])]
)
def test_recycling_workers_neither_duplicates_jobs_nor_leaks_supervisor_memory(
    site: Site, amount: int, every: int
) -> None:
    worker = site.supervise("--processes", "2", "--recycle", "20", "--memory", "150").started()
    text = "x" * 200_000
    for begin in range(0, amount, 50):
        site.dispatch(*(Ballast(text, 100 if number % every == 7 else 0) for number in range(begin, begin + 50)))
    wait_until(lambda: len(site.ledger("end")) >= amount // 10, within=60)
    before = psutil.Process(worker.pid).memory_info().rss
    wait_until(lambda: site.sizes() == (0, 0, 0, 0), within=800)
    after = psutil.Process(worker.pid).memory_info().rss

    begun, ended = site.ledger("begin"), site.ledger("end")
    assert len(begun) == len(ended) == amount
    assert {line["attempt"] for line in begun} == {1}
    assert [(line["job"], line["pid"]) for line in sorted(begun, key=lambda line: line["job"])] == [
        (line["job"], line["pid"]) for line in sorted(ended, key=lambda line: line["job"])
    ]
    per_process = [sum(line["pid"] == pid for line in ended) for pid in {line["pid"] for line in ended}]
    assert max(per_process) <= 20
    assert "memory limit was exceeded" in worker.log
    assert "per-process job limit was reached" in worker.log
    assert after < before * 1.2
    assert worker.lines("WARNING") == []


@pytest.mark.parametrize("threads", ["1", "2"])
def test_a_worker_is_recycled_after_every_job_if_the_app_alone_exceeds_the_memory_limit(
    site: Site, threads: str
) -> None:
    worker = site.supervise("--memory", "1", "--threads", threads).started()
    for number in range(2):
        site.dispatch(Brief(str(number)))
        wait_until(lambda number=number: site.ledger("end", label=str(number)))
        done_by = site.ledger("end", label=str(number))[0]["pid"]
        wait_until(lambda gone=done_by: worker.children and gone not in worker.children)
        wait_until(lambda number=number: worker.log.count("worker started") >= number + 2)

    assert len({line["pid"] for line in site.ledger("begin")}) == 2
    assert site.sizes() == (0, 0, 0, 0)
    assert worker.log.count("memory limit was exceeded") == 2 * int(threads)
    assert worker.log.count("worker started") == 3
