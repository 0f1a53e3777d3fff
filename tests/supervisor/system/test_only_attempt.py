"""A job that is limited to one attempt does not start again after a crash."""

from __future__ import annotations

import os
import signal

import pytest

from tests.support.faults.app import Gated, Nap
from tests.support.faults.hard_jobs import Misbehaving
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def crash_with_two_jobs(site: Site, *arguments: str) -> None:
    """Kill a worker that runs two jobs, and wait until both have failed or one has started again."""
    site.supervise("--preload", *arguments)
    wait_until(lambda: len(site.ledger("begin")) == 2)
    os.kill(site.ledger("begin")[0]["pid"], signal.SIGKILL)
    wait_until(lambda: len(site.failed()) == 2 or len(site.ledger("begin")) > 2)


def errors(site: Site) -> list[str]:
    return sorted(failed.error.type.rpartition(".")[2] for failed in site.failed())


@pytest.mark.parametrize("place", ["job", "dispatch", "connection", "pool", "flag"])
def test_a_crash_among_other_jobs_uses_the_only_attempt(site: Site, place: str) -> None:
    arguments = {"pool": [], "flag": ["--threads=2", "--tries=1"]}.get(place, ["--threads=2"])
    if place == "connection":
        site.connection["max_attempts"] = 1
    if place == "pool":
        site.config["JOBS_POOLS"] = {"main": {"threads": 2, "tries": 1}}
    job = Nap(60, tries=1) if place == "job" else Gated("one")
    site.dispatch(job, job, max_attempts=1 if place == "dispatch" else None)

    crash_with_two_jobs(site, *arguments)

    assert len(site.ledger("begin")) == 2
    assert errors(site) == ["WorkerDied"] * 2


def test_the_limit_applies_even_if_the_options_are_too_long_for_the_supervisor(site: Site) -> None:
    site.dispatch(Gated("one"), Gated("two"), max_attempts=1, backoff=list(range(1_000)))

    crash_with_two_jobs(site, "--threads=2")

    assert len(site.ledger("begin")) == 2
    assert errors(site) == ["MaxAttemptsExceeded"] * 2


@pytest.mark.release
def test_a_kill_for_a_hung_thread_uses_the_only_attempt_of_another_job(site: Site) -> None:
    (payment,) = site.dispatch(Gated("one"), max_attempts=1)
    site.supervise("--threads=2")
    wait_until(lambda: site.ledger("begin"))

    site.dispatch(Misbehaving("sleep in one", tries=1, limit=1))
    wait_until(lambda: len(site.failed()) == 2 or len(site.ledger("begin")) > 2)

    assert len(site.ledger("begin", job=payment)) == 1
    assert errors(site) == ["JobTimeout", "WorkerDied"]


@pytest.mark.release
def test_a_kill_at_the_end_of_a_shutdown_refunds_the_only_attempt(site: Site) -> None:
    site.dispatch(Misbehaving("sleep in one", tries=1))
    worker = site.supervise("--threads=2", "--grace=1")
    wait_until(lambda: site.ledger("begin"))

    worker.send(signal.SIGTERM)
    worker.wait()

    assert site.sizes() == (1, 0, 0, 0)
