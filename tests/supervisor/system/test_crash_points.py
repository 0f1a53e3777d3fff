"""A job has a well-defined outcome at every point at which its worker can die."""

from __future__ import annotations

import os
import signal
from urllib.parse import urlsplit

import pytest

from flask_jobs.driver.envelope import Hook
from flask_jobs.drivers.redis.scripts import load
from tests.support.faults.app import Brief, Broken, Gated
from tests.support.faults.hard_jobs import CrashesBeforeHandle, FailsAtAGate, Misbehaving, Uninterrupted
from tests.support.faults.workers import Site
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import own_prefix, required_redis


@pytest.mark.release
def test_a_worker_crash_before_handle_does_not_use_an_attempt(site: Site) -> None:
    site.connection["retry_after"] = 600
    (site.folder / "loading").touch()
    (site.folder / "middleware").touch()

    site.supervise().started()
    site.dispatch(Uninterrupted())
    (job_id,) = site.dispatch(CrashesBeforeHandle())
    wait_until(lambda: len(site.ledger("fused")) == 1)
    wait_until(lambda: (stored := site.stored(job_id)) is not None and stored.counters.interruptions >= 1)
    wait_until(lambda: site.ledger("end", job=job_id))
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert [line["name"] for line in site.ledger("fused")] == ["loading", "middleware"]
    assert [(line["job"], line["attempt"]) for line in site.ledger("begin", label="risky")] == [(job_id, 1)]


@pytest.mark.release
@pytest.mark.parametrize("reached", [False, True], ids=["unheard", "heard"])
def test_a_finished_job_is_acked_if_its_worker_dies_while_settling_it(site: Site, reached: bool) -> None:
    """The proxy holds back the settlement or its reply, and then the worker dies.

    The reply would have carried the next job, which was popped in the same round trip without the worker knowing.
    """
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379, is_redis=False) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=proxy.url, prefix=prefix, retry_after=600)
        worker = site.supervise().started()
        (job_id,) = site.dispatch(Gated("one"))
        (begun,) = wait_until(lambda: site.ledger("begin"))
        (next_id,) = site.dispatch(Brief("next"))
        proxy.halt_at(0, execute=reached, matching=job_id.encode())

        site.open_gate("one", 1)
        assert proxy.halted.wait(30)
        os.kill(begun["pid"], signal.SIGKILL)
        wait_until(lambda: begun["pid"] not in worker.children)
        proxy.thaw()
        wait_until(lambda: site.ledger("end", job=next_id))
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        assert [(line["job"], line["attempt"]) for line in site.ledger("begin")] == [(job_id, 1), (next_id, 1)]
        assert len(site.ledger("end")) == 2
        assert [line for line in worker.log.splitlines() if job_id in line and ") succeeded" in line]
        site.close()


def test_a_job_is_recovered_if_its_pop_reaches_the_server_after_the_worker_died(site: Site) -> None:
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379, is_redis=False) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=proxy.url, prefix=prefix, retry_after=600)
        worker = site.supervise().started()
        (before,) = worker.children
        proxy.hold_back(0, matching=load("pop").digest.encode())
        assert proxy.halted.wait(30)

        worker.process.send_signal(signal.SIGUSR2)
        os.kill(before, signal.SIGKILL)
        wait_until(lambda: worker.children and before not in worker.children)
        (job_id,) = site.dispatch(Brief("late"))
        proxy.release()
        assert proxy.executed.wait(30)
        wait_until(lambda: site.sizes() == (1, 0, 0, 0))
        worker.process.send_signal(signal.SIGCONT)
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        assert [(line["job"], line["attempt"]) for line in site.ledger("end")] == [(job_id, 1)]
        site.close()


def test_jobs_reserved_by_a_timed_out_pop_return_to_their_queue(site: Site) -> None:
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379, is_redis=False) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=f"{proxy.url}?socket_timeout=2", prefix=prefix, retry_after=600)
        site.supervise().started()
        proxy.hold_back(0, matching=load("pop").digest.encode())
        assert proxy.halted.wait(30)

        site.dispatch(Gated("next"))
        wait_until(lambda: site.ledger("begin", label="next"))
        (job_id,) = site.dispatch(Brief("late"))
        proxy.release()
        assert proxy.executed.wait(30)
        assert site.sizes() == (0, 0, 2, 0)
        site.open_gate("next", 1)
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        assert [line["attempt"] for line in site.ledger("begin", job=job_id)] == [1]
        site.close()


@pytest.mark.release
def test_the_failed_hook_runs_once_in_a_different_worker_after_a_job_crashes(site: Site) -> None:
    worker = site.supervise("--stop-when-empty", "--processes", "2")
    ids = site.dispatch(Misbehaving("die", tries=1), Misbehaving("die", tries=2))
    code = worker.wait()

    assert code == 0
    assert sorted(failed.envelope.id for failed in site.failed()) == sorted(ids)
    assert {failed.hook for failed in site.failed()} == {Hook.RAN}
    assert sorted(line["job"] for line in site.ledger("hook")) == sorted(ids)
    assert sorted((line["tries"], line["error"]) for line in site.ledger("hook")) == [
        (1, "WorkerDied"),
        (2, "WorkerDied"),
    ]
    for job_id, tries in zip(ids, (1, 2), strict=True):
        killed = {line["pid"] for line in site.ledger("begin", job=job_id)}
        assert not killed & {line["pid"] for line in site.ledger("hook", tries=tries)}
    assert all("SIGKILL" in line["message"] for line in site.ledger("hook"))
    assert [line["attempt"] for line in site.ledger("begin", job=ids[1])] == [1, 2]


@pytest.mark.release
def test_a_failed_hook_runs_in_a_different_worker_if_the_original_worker_dies_first(site: Site) -> None:
    """The worker dies after the store has recorded the failure, but before the reply arrives."""
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379, is_redis=False) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=proxy.url, prefix=prefix, retry_after=600)
        site.supervise().started()
        (first,) = site.dispatch(Broken())  # loads all scripts into the server
        wait_until(lambda: site.failed())
        (job_id,) = site.dispatch(FailsAtAGate())
        (begun,) = wait_until(lambda: site.ledger("begin", job=job_id))
        proxy.halt_at(0, execute=True, matching=b"raise ValueError")  # only the settlement has the traceback

        (site.folder / "gate").touch()
        assert proxy.halted.wait(30)
        os.kill(begun["pid"], signal.SIGKILL)
        proxy.thaw()
        (hook,) = wait_until(lambda: site.ledger("hook"))
        wait_until(lambda: {failed.envelope.id: failed.hook for failed in site.failed()}[job_id] is Hook.RAN)

        errors = {failed.envelope.id: failed.error.type for failed in site.failed()}
        assert errors == {first: "ValueError", job_id: "ValueError"}
        assert hook["pid"] != begun["pid"]
        assert hook["message"] == "ValueError: as told"
        site.close()


@pytest.mark.release
def test_a_failed_hook_that_kills_its_worker_is_not_called_again(site: Site) -> None:
    site.supervise().started()
    for name in ("gate", "hook"):
        (site.folder / name).touch()
    site.dispatch(FailsAtAGate())
    wait_until(lambda: site.ledger("fused"))
    site.dispatch(Brief("next"))
    wait_until(lambda: site.ledger("end", label="next"))
    wait_until(lambda: site.sizes() == (0, 0, 0, 1))

    assert len(site.ledger("hook")) == 1


@pytest.mark.release
def test_a_failed_hook_does_not_wait_behind_a_long_job(site: Site) -> None:
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=proxy.url, prefix=prefix, retry_after=600)
        worker = site.supervise("--processes", "2", FAULTS_SLOW="3")
        wait_until(lambda: worker.log.count("worker started") == 2)
        site.dispatch(Gated("long"))
        wait_until(lambda: site.ledger("begin"))
        site.dispatch(Misbehaving("os._exit", tries=1))
        proxy.delay = 0.3  # so that a replacement process is starting before the store records the failure
        wait_until(lambda: site.ledger("hook"))

        assert site.ledger("end") == []
        proxy.delay = 0.0
        site.close()
