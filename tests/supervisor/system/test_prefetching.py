"""Short jobs are prefetched, but never wait behind a long job, rerun, or lose an attempt because of another job."""

from __future__ import annotations

import os
import signal

import pytest

from flask_jobs.driver.envelope import Counters
from tests.support.faults.hard_jobs import Misbehaving, SlowHook
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until


def quick(amount: int) -> list[Misbehaving]:
    return [Misbehaving("sleep", bad=0) for _ in range(amount)]


def warm(site: Site, *arguments: str) -> Worker:
    """Start a worker, and let it learn that these jobs are short."""
    worker = site.supervise(*arguments).started()
    site.dispatch(*quick(3))
    wait_until(lambda: site.sizes() == (0, 0, 0, 0) and len(site.ledger("end")) == 3)
    return worker


def test_a_crash_neither_reruns_finished_jobs_nor_counts_as_an_attempt_for_prefetched_jobs(
    site_on_each_store: Site,
) -> None:
    site = site_on_each_store
    site.connection["retry_after"] = 600
    warm(site)

    ids = site.dispatch(*quick(2), Misbehaving("die", tries=2), *quick(3))
    deadly = ids.pop(2)
    wait_until(lambda: site.sizes() == (0, 0, 0, 1))

    for job_id in ids:
        assert [line["attempt"] for line in site.ledger("begin", job=job_id)] == [1]
        assert len(site.ledger("end", job=job_id)) == 1
    assert [line["attempt"] for line in site.ledger("begin", job=deadly)] == [1, 2]
    (failed,) = site.failed()
    assert "WorkerDied" in failed.error.type
    assert failed.counters == Counters(attempts=2, errors=failed.counters.errors)


def test_jobs_prefetched_with_a_long_job_are_released_to_other_workers(site_on_each_store: Site) -> None:
    site = site_on_each_store
    site.connection["retry_after"] = 600
    worker = warm(site)
    ids = site.dispatch(*quick(2), Misbehaving("sleep", seconds=600, bad=1), *quick(3))
    (begun,) = wait_until(lambda: site.ledger("begin", job=ids[2]))

    # Finished jobs are acked and prefetched ones released, although the only worker is still busy.
    wait_until(lambda: site.sizes() == (3, 0, 1, 0))
    other = site.supervise()
    wait_until(lambda: site.sizes() == (0, 0, 1, 0))
    runs = {job_id: site.ledger("begin", job=job_id) for job_id in ids}
    os.kill(begun["pid"], signal.SIGKILL)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert {line["pid"] for job_id in ids[3:] for line in runs[job_id]} <= {*other.children}
    assert [[line["attempt"] for line in runs[job_id]] for job_id in ids] == [[1]] * 6
    assert [line["attempt"] for line in site.ledger("begin", job=ids[2])] == [1, 2]
    assert len(site.ledger("begin")) == 3 + 6 + 1
    assert worker.is_alive


def test_paused_workers_release_their_prefetched_jobs(site: Site) -> None:
    warm(site)

    site.dispatch(Misbehaving("pause", bad=1), *quick(3))
    wait_until(lambda: len(site.ledger("begin", label="pause")) == 1)
    wait_until(lambda: site.sizes() == (3, 0, 0, 0))

    assert len(site.ledger("end")) == 3 + 1


def test_finished_jobs_are_acked_while_a_slow_failed_hook_runs(site: Site) -> None:
    site.supervise()

    site.dispatch(SlowHook(600, limit=600), *quick(1_000))
    wait_until(lambda: site.ledger("hook begins"))

    ready, _, reserved, _ = site.sizes()
    assert (ready + len(site.ledger("end")), reserved) == (1_000, 0)


@pytest.mark.parametrize("site_on_each_store", ["postgresql", "mariadb"], indirect=True)
def test_concurrent_prefetching_respects_queue_priority(site_on_each_store: Site) -> None:
    site = site_on_each_store
    first = site.dispatch(*[Misbehaving("sleep in one", seconds=0.013, bad=1) for _ in range(160)], queue="high")
    site.dispatch(*[Misbehaving("sleep in one", seconds=0.013, bad=1) for _ in range(40)])

    site.supervise("--queue", "high,default", "--processes", "3")
    wait_until(lambda: len(site.ledger("end")) == 200)

    # The last few may still be in progress when other workers move on to the next queue.
    begun = [line["job"] for line in site.ledger("begin")][:150]
    assert set(begun) <= set(first)
