"""Jobs in the threads of one process share no state, and never cost each other an attempt."""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from urllib.parse import urlsplit

import pytest

from flask_jobs.drivers.redis.scripts import load
from flask_jobs.worker.outage import sleep
from tests.support.faults.app import Brief, Gated
from tests.support.faults.hard_jobs import Misbehaving, RecordsThreadState
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until
from tests.support.proxy import Proxy, proxy_to
from tests.support.servers import own_prefix, required_redis


def test_each_thread_has_its_own_app_context_session_and_current_job(site: Site) -> None:
    worker = site.supervise("--threads", "3").started()
    labels = ["a", "b", "c"]
    ids = dict(zip(site.dispatch(*map(RecordsThreadState, labels)), labels, strict=True))
    wait_until(lambda: len(site.ledger("in")) == 3)
    (site.folder / "beside").touch()
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    entered, left = site.ledger("in"), site.ledger("out")
    assert {line["pid"] for line in entered} == set(worker.children)
    for what in ("thread", "context"):
        assert len({line[what] for line in entered}) == 3
    assert len({line["session"] for line in left}) == 3
    assert sorted((ids[line["job"]], line["g"], line["new"]) for line in left) == [(one, one, [one]) for one in labels]


@pytest.mark.release
def test_a_process_with_a_hung_thread_is_killed_and_its_other_jobs_lose_no_attempt(site: Site) -> None:
    site.connection["retry_after"] = 600
    worker = site.supervise("--threads", "3", "--timeout", "30").started()
    hanging, *others = site.dispatch(Misbehaving("sleep in one", tries=1, limit=1), Gated("one"), Gated("two"))
    wait_until(lambda: len(site.ledger("begin")) == 3)
    (first,) = worker.children

    wait_until(lambda: len(site.ledger("begin")) == 5)
    stored = [site.stored(job_id) for job_id in others]
    site.open_gate("one", 1)
    site.open_gate("two", 1)
    wait_until(lambda: site.sizes() == (0, 0, 0, 1))

    (failed,) = site.failed()
    assert failed.envelope.id == hanging
    assert failed.error.type.endswith("JobTimeout")
    assert failed.failed_at - site.ledger("begin", job=hanging)[0]["at"] < 5
    assert [(one.counters.attempts, one.counters.interruptions) for one in stored if one is not None] == [(1, 1)] * 2
    assert {line["attempt"] for line in site.ledger("begin")} == {1}
    assert sorted(line["job"] for line in site.ledger("end")) == sorted(others)
    assert first not in {line["pid"] for line in site.ledger("end")}


def test_jobs_in_other_threads_finish_after_one_job_times_out(site: Site) -> None:
    worker = site.supervise("--threads", "2").started()
    (before,) = worker.children
    late, other = site.dispatch(Misbehaving("sleep", tries=1, limit=1), Gated("one"))
    wait_until(lambda: site.sizes() == (0, 0, 1, 1))
    site.open_gate("one", 1)
    wait_until(lambda: worker.children and before not in worker.children)
    site.dispatch(Brief("next"))
    wait_until(lambda: site.ledger("end", label="next"))

    assert [failed.envelope.id for failed in site.failed()] == [late]
    assert [line["attempt"] for line in site.ledger("end", job=other)] == [1]
    assert site.ledger("end", label="next")[0]["pid"] != before


def test_a_job_that_kills_its_process_is_the_only_one_to_lose_an_attempt(site: Site) -> None:
    others = site.dispatch(Gated("one"), Gated("two"))
    site.supervise("--preload", "--threads", "3")
    wait_until(lambda: len(site.ledger("begin")) == 2)

    (culprit,) = site.dispatch(Misbehaving("die", tries=2))
    wait_until(lambda: len({line["pid"] for line in site.ledger("begin")}) > 1)
    for label, attempt in product(("one", "two"), (1, 2, 3)):
        site.open_gate(label, attempt)
    wait_until(lambda: site.sizes() == (0, 0, 0, 1))

    assert [failed.envelope.id for failed in site.failed()] == [culprit]
    assert [line["attempt"] for line in site.ledger("begin", job=culprit)] == [1, 1, 2]
    assert [[line["attempt"] for line in site.ledger("begin", job=job_id)] for job_id in others] == [[1, 1]] * 2


@pytest.mark.release
def test_a_job_that_waits_to_run_alone_keeps_its_lease_and_is_returned_on_shutdown(site: Site) -> None:
    site.connection["retry_after"] = 4
    site.dispatch(Gated("one"), Gated("one"))
    worker = site.supervise("--preload", "--threads", "2").started()
    wait_until(lambda: len(site.ledger("begin")) == 2)
    os.kill(site.ledger("begin")[0]["pid"], signal.SIGKILL)
    wait_until(lambda: len(site.ledger("begin")) == 3)

    sleep(5)
    worker.send(signal.SIGTERM)
    wait_until(lambda: site.sizes() == (1, 0, 1, 0))
    site.open_gate("one", 1)

    assert worker.wait() == 0
    assert len(site.ledger("begin")) == 3
    (waiting,) = [stored for line in site.ledger("begin")[:2] if (stored := site.stored(line["job"]))]
    assert (waiting.counters.attempts, len(waiting.history)) == (0, 1)


def test_max_jobs_applies_across_all_threads(site: Site) -> None:
    site.dispatch(*(Brief("one", 0.2) for _ in range(9)))

    worker = site.supervise("--threads", "4", "--max-jobs", "5")

    assert worker.wait() == 0
    assert len({line["job"] for line in site.ledger("begin")}) == len(site.ledger("end")) == 5
    assert site.sizes() == (4, 0, 0, 0)
    assert worker.log.count("--max-jobs was reached") == 4


def warm(site: Site) -> Worker:
    """Start a worker and let it learn how long these jobs take, so that its threads combine their store requests."""
    worker = site.supervise("--threads", "6").started()
    site.dispatch(*busy(18))
    wait_until(lambda: site.sizes() == (0, 0, 0, 0) and len(site.ledger("end")) == 18)
    return worker


def busy(amount: int) -> list[Misbehaving]:
    return [Misbehaving("sleep", seconds=0.03) for _ in range(amount)]


def ran_once(site: Site, ids: list[str]) -> bool:
    begun = Counter((line["job"], line["attempt"]) for line in site.ledger("begin") if line["job"] in ids)
    ended = Counter(line["job"] for line in site.ledger("end") if line["job"] in ids)
    return begun == Counter((job_id, 1) for job_id in ids) and ended == Counter(ids)


@contextmanager
def behind_a_proxy(site: Site) -> Iterator[Proxy]:
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379, is_redis=False) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=proxy.url, prefix=prefix, retry_after=600)
        yield proxy
        site.close()


@pytest.mark.release
@pytest.mark.parametrize("reached", [False, True], ids=["unheard", "heard"])
def test_no_job_is_lost_or_duplicated_by_a_crash_during_a_shared_exchange(site: Site, reached: bool) -> None:
    """The proxy holds back the request to Redis or its reply, and then the worker dies."""
    with behind_a_proxy(site) as proxy:
        worker = warm(site)
        (before,) = worker.children
        proxy.halt_at(5, execute=reached, matching=load("exchange").digest.encode())
        ids = site.dispatch(*busy(60))
        assert proxy.halted.wait(30)
        wait_until(lambda: len(site.ledger("begin")) == len(site.ledger("end")))
        sleep(0.5, until=lambda: False)  # a job may have recorded its end without having returned yet

        os.kill(before, signal.SIGKILL)
        wait_until(lambda: before not in worker.children)
        proxy.thaw()
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        assert ran_once(site, ids)


@pytest.mark.release
def test_a_lost_reply_to_a_shared_exchange_strands_no_job(site: Site) -> None:
    with behind_a_proxy(site) as proxy:
        warm(site)
        proxy.drop_reply(5, matching=load("exchange").digest.encode())

        ids = site.dispatch(*busy(60))
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        assert ran_once(site, ids)


@pytest.mark.release
def test_no_job_is_lost_by_a_kill_pause_or_stop_and_only_running_jobs_lose_an_attempt(
    site_on_each_store: Site,
) -> None:
    site = site_on_each_store
    site.connection["retry_after"] = 600
    worker = warm(site)
    (before,) = worker.children
    ids = site.dispatch(*busy(120))

    wait_until(lambda: len(site.ledger("end")) > 40)
    os.kill(before, signal.SIGKILL)
    wait_until(lambda: len({line["pid"] for line in site.ledger("begin")}) == 2)
    site.command("pause", "default")
    wait_until(lambda: site.sizes()[2] == 0)
    begun = len(site.ledger("begin"))
    waiting = [stored for job_id in ids if (stored := site.stored(job_id)) is not None]
    site.command("resume", "default")
    wait_until(lambda: len(site.ledger("begin")) > begun)
    worker.send(signal.SIGTERM)
    assert worker.wait() == 0
    ready, _, reserved, failed = site.sizes()
    site.drain()

    assert (reserved, failed) == (0, 0)
    assert ready > 0
    assert {line["job"] for line in site.ledger("end")} >= set(ids)
    # Up to six jobs were running when the worker was killed. A job loses an attempt only if it was alone.
    begun_at = [[line["attempt"] for line in site.ledger("begin", job=job_id)] for job_id in ids]
    twice = [attempts for attempts in begun_at if len(attempts) > 1]
    assert len(twice) <= 6
    assert twice == [[1, 2]] or all(attempts == [1, 1] for attempts in twice)
    # A job may have been killed before it recorded its start.
    assert sum(stored.counters.attempts for stored in waiting) <= 1
