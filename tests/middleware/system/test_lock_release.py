"""A lock is released however its holder ends, and never by another process."""

from __future__ import annotations

import itertools
import signal
import time

import pytest

from tests.support.faults.app import Exclusive
from tests.support.faults.workers import Site
from tests.support.processes import wait_until

LEASE = 3


@pytest.fixture
def site(site_on_each_store: Site) -> Site:
    site_on_each_store.connection["retry_after"] = LEASE
    return site_on_each_store


def has_no_overlap(site: Site) -> bool:
    """Return whether the finished attempts all ran one at a time."""
    ended = {(line["job"], line["attempt"]): line["at"] for line in site.ledger("end")}
    begun = {(line["job"], line["attempt"]): line["at"] for line in site.ledger("begin")}
    spans = sorted((begun[attempt], end) for attempt, end in ended.items())
    return all(end <= begin for (_, end), (begin, _) in itertools.pairwise(spans))


@pytest.mark.release
def test_the_lock_of_a_killed_worker_is_released_when_its_lease_expires(site: Site) -> None:
    for gate in (("killed", 2), ("next", 1)):
        site.open_gate(*gate)
    site.dispatch(Exclusive("killed"))
    worker = site.work()
    wait_until(lambda: site.ledger("begin", label="killed"))
    site.dispatch(Exclusive("next"))

    worker.send(signal.SIGKILL)
    killed = time.time()
    site.work()
    wait_until(lambda: site.ledger("end", label="next") and site.ledger("end", label="killed"), within=60)

    (begun,) = site.ledger("begin", label="next")
    assert begun["attempt"] == 1
    assert begun["at"] - killed < LEASE + 20
    assert has_no_overlap(site)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))


def test_a_job_that_times_out_releases_its_lock(site: Site) -> None:
    site.open_gate("slow", 2)
    site.open_gate("next", 1)
    site.dispatch(Exclusive("slow", limit=1))
    site.work()
    wait_until(lambda: site.ledger("begin", label="slow"))
    site.dispatch(Exclusive("next"))

    wait_until(lambda: site.ledger("end", label="next") and site.ledger("end", label="slow"), within=60)

    assert has_no_overlap(site)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))


@pytest.mark.alone  # a successor starved of CPU would lose its own lease
def test_a_stale_holder_does_not_release_its_successors_lock(site: Site) -> None:
    site.open_gate("third", 1)
    site.dispatch(Exclusive("frozen"))
    frozen = site.work()
    wait_until(lambda: site.ledger("begin", label="frozen"))
    frozen.send(signal.SIGSTOP)
    site.dispatch(Exclusive("successor"))
    # Whichever of the two takes the lock holds it until its gate is open.
    site.work()
    wait_until(lambda: len(site.ledger("begin")) == 2, within=60)

    site.open_gate("frozen", 1)
    frozen.send(signal.SIGCONT)
    wait_until(lambda: site.ledger("end", label="frozen", attempt=1), within=60)
    site.dispatch(Exclusive("third"))
    site.work()
    wait_until(lambda: "stale" in frozen.log or frozen.lines("WARNING"), within=60)
    time.sleep(1.5)

    assert site.ledger("begin", label="third") == []
    assert len(site.ledger("begin")) == 2
    for gate in (("frozen", 2), ("successor", 1)):
        site.open_gate(*gate)
    wait_until(lambda: site.ledger("end", label="third") and site.ledger("end", label="successor"), within=60)


@pytest.mark.release
def test_a_dropped_job_is_deleted_without_running(site: Site) -> None:
    site.dispatch(Exclusive("holder"))
    site.work()
    wait_until(lambda: site.ledger("begin", label="holder"))
    (dropped,) = site.dispatch(Exclusive("dropped", drop=True))
    site.work()

    wait_until(lambda: site.stored(dropped) is None)
    site.open_gate("holder", 1)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert site.ledger("begin", label="dropped") == []
    assert site.failed() == []
