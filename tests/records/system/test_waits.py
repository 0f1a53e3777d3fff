"""Durable waits in worker processes that are killed at their checkpoints."""

from __future__ import annotations

import time
from itertools import product

import pytest

from flask_jobs.driver.stored import State
from flask_jobs.worker.fetcher import Fetcher
from tests.records.system import app
from tests.support.processes import wait_until

from .app import MEMBERS, MERGED, jobs
from .test_kills import SERVERS, find, numbers, on_sql

HOUR = 3600

MOMENTS = ("before", "after")

plain_and_atomic = pytest.mark.parametrize(
    ("site_on_each_store", "job_class"),
    [
        *product(["sqlite", *SERVERS, "redis"], [app.Wait]),
        *product(["sqlite", *SERVERS], [app.WaitAtomically]),
    ],
    indirect=["site_on_each_store"],
)


def wait_for_release(shop, job_id, *, label, passes):
    """Wait until the job has reached its wait this many times and is delayed again. Return when it is due."""

    def find_delayed():
        job = shop.stored(job_id) if len(shop.ledger("wait", label=label)) >= passes else None
        return job if job is not None and job.state is State.DELAYED else None

    return wait_until(find_delayed, what="the job to yield").due


def steps(shop, label):
    return [line["name"] for line in shop.ledger("step", label=label)]


@plain_and_atomic
@pytest.mark.parametrize("moment", MOMENTS)
def test_neither_a_kill_nor_run_now_shortens_a_sleep(shop, job_class, moment):
    (job_id,) = shop.dispatch(job_class("nap", seconds=HOUR, moment=moment))
    shop.supervise("--preload")
    after_kill = wait_for_release(shop, job_id, label="nap", passes=2)
    shop.command("run-now", job_id)
    after_run_now = wait_for_release(shop, job_id, label="nap", passes=3)

    killed, resumed, _ = shop.ledger("wait")
    # The sleep begins again only if the kill came before its deadline was stored.
    began = resumed if moment == "before" else killed
    assert min(after_kill, after_run_now) >= began["at"] + HOUR - app.CLOCK_TOLERANCE
    assert (steps(shop, "nap"), numbers(shop), len(shop.ledger("kill"))) == (["first"], [1], 1)


def test_a_slow_fetch_does_not_shorten_a_sleep(shop, monkeypatch):
    def fetch_slowly(fetcher, request):
        result = fetch(fetcher, request)
        if result.popped.reservations and not shop.ledger("wait"):
            time.sleep(0.5)  # the latency of the reply
        return result

    fetch = Fetcher.fetch
    monkeypatch.setattr(Fetcher, "fetch", fetch_slowly)
    (job_id,) = shop.dispatch(app.Wait("nap", seconds=HOUR, moment=None, fatal_pass=None))
    shop.drain()
    shop.command("run-now", job_id)
    shop.drain()

    began, _ = shop.ledger("wait")
    assert shop.stored(job_id).due >= began["at"] + HOUR - app.CLOCK_TOLERANCE


@plain_and_atomic
@pytest.mark.release
@pytest.mark.parametrize("seconds", [1, None], ids=["sleep", "wait_until"])
def test_a_kill_at_either_checkpoint_of_a_wait_repeats_no_step(shop, job_class, seconds):
    cases = {f"{moment} {passes}": (moment, passes) for moment, passes in product(MOMENTS, (1, 2))}
    shop.supervise("--preload")
    for label, (moment, fatal_pass) in cases.items():
        (job_id,) = shop.dispatch(job_class(label, seconds=seconds, moment=moment, fatal_pass=fatal_pass))
        assert find(shop, job_id, wait=60).state == "done"

    assert [steps(shop, label) for label in cases] == [["first", "second"]] * 4
    assert (numbers(shop), len(shop.ledger("kill"))) == ([1] * 4 + [2] * 4, 4)
    if seconds is None:  # only a kill before the value of the check is stored repeats the check
        assert [len(shop.ledger("check", label=label)) for label in cases] == [2, 3, 2, 2]
        return
    for label in cases:
        began, woke = shop.ledger("wait", label=label)[0], shop.ledger("resumed", label=label)[0]
        assert woke["at"] - began["at"] >= seconds - app.CLOCK_TOLERANCE


@on_sql
@pytest.mark.parametrize("seed", range(3))
def test_an_atomic_job_dispatches_one_batch_and_merges_it_once_despite_random_kills(shop, seed):
    (job_id,) = shop.dispatch(app.fan_in(seed))
    shop.supervise("--preload")
    info = find(shop, job_id, wait=100)

    assert (info.state, info.value) == ("done", MEMBERS)
    assert numbers(shop) == [*range(MEMBERS), MERGED]
    assert shop.ledger("kill")
    with shop.app.app_context():
        (batch,) = jobs.driver().batches()
    assert (batch.total, batch.pending, batch.failed) == (MEMBERS, 0, 0)
