"""Unique keys, chains and batches survive the death of a worker, on each store."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.faults.app import Brief, Callback, CannotBeBuilt, Gated, Member, UniqueGated, jobs
from tests.support.faults.stores import common_store
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until

KINDS = ["sqlite", "postgresql", "mariadb", "redis"]

pytestmark = pytest.mark.parametrize("kind", KINDS)


@contextmanager
def opened(site: Site, kind: str, folder: Path) -> Iterator[Any]:
    """Set up a store with short leases for the site."""
    with common_store(kind, folder) as store:
        site.connection["retry_after"] = 2
        store.serve(site)
        _ = site.app
        yield store
        site.close()


def kill(worker: Worker) -> None:
    worker.send(signal.SIGKILL)
    worker.wait()


@pytest.mark.release
def test_a_unique_key_survives_a_killed_worker_and_is_released_with_its_job(
    site: Site, tmp_path: Path, kind: str
) -> None:
    with opened(site, kind, tmp_path):
        site.open_gate("one", 2)
        (first,) = site.dispatch(UniqueGated("one"))
        worker = site.work().started()
        wait_until(lambda: site.ledger("begin"))
        kill(worker)

        with site.app.app_context():
            duplicate = jobs.dispatch(UniqueGated("one"))
        worker = site.work().started()
        wait_until(lambda: site.sizes() == (0, 0, 0, 1))
        site.open_gate("one", 1)
        with site.app.app_context():
            afterwards = jobs.dispatch(UniqueGated("one"))
        wait_until(lambda: site.ledger("end"))

        assert not duplicate
        assert duplicate.holder == first
        assert afterwards
        assert [line["job"] for line in site.ledger("end")] == [afterwards.id]
        assert [job.envelope.id for job in site.failed()] == [first]


def test_a_chain_continues_after_its_worker_is_killed(site: Site, tmp_path: Path, kind: str) -> None:
    with opened(site, kind, tmp_path) as store:
        site.open_gate("two", 2)
        with site.app.app_context():
            links = [Brief("one"), Gated("two"), Brief("three"), Brief("four"), Brief("five")]
            jobs.chain(links, catch=Brief("sorry"))
        worker = site.work().started()
        wait_until(lambda: site.ledger("begin", label="two"))
        kill(worker)

        site.work().started()
        wait_until(lambda: site.ledger("end", label="five"))
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        assert [line["label"] for line in site.ledger("end")] == ["one", "two", "three", "four", "five"]
        assert [line["attempt"] for line in site.ledger("begin", label="two")] == [1, 2]
        assert store.left_behind() == set()


@pytest.mark.release
def test_a_batch_counts_every_member_whatever_its_outcome(site: Site, tmp_path: Path, kind: str) -> None:
    with opened(site, kind, tmp_path):
        with site.app.app_context():
            ends = ["well"] * 20 + ["raise"] * 4 + ["late"] * 2 + ["kill"] * 2 + ["delete"]
            members = [*map(Member, ends), CannotBeBuilt()]
            callbacks = {"then": Callback("then"), "catch": Callback("catch"), "finally_": Callback("finally")}
            batch = jobs.batch(members, allow_failures=True, **callbacks)
        workers = [site.work(CANNOT_BE_BUILT="2") for _ in range(3)]  # one may be killed before the next has started
        wait_until(lambda: sum(worker.is_alive for worker in workers) == 1, within=60)
        workers += [site.work(CANNOT_BE_BUILT="2") for _ in range(2)]
        wait_until(lambda: site.ledger("callback", role="finally"), within=60)
        wait_until(lambda: site.sizes()[:3] == (0, 0, 0))
        with site.app.app_context():
            state = batch.state()

        assert (state.total, state.pending, state.done, state.failed, state.skipped) == (30, 0, 20, 9, 1)
        assert state.finished_at is not None
        counts = {line["role"]: line["counts"] for line in site.ledger("callback")}
        assert len(site.ledger("callback")) == 2
        assert set(counts) == {"catch", "finally"}
        assert counts["finally"] == [30, 0, 20, 9, 1]
        assert len(site.failed()) == 9
