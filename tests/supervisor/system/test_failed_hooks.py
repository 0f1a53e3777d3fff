"""If a job's worker dies, another worker calls its `failed()` hook promptly, and without a restart storm."""

from __future__ import annotations

from itertools import pairwise
from urllib.parse import urlsplit

import pytest

from flask_jobs.driver.envelope import Hook
from tests.support.faults.app import Brief, Gated
from tests.support.faults.hard_jobs import DiesInHook, Misbehaving, SlowHook
from tests.support.faults.workers import Site
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import own_prefix, required_redis


def test_a_failed_hook_is_called_between_jobs_if_no_worker_is_idle(site: Site) -> None:
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379, is_redis=False) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=proxy.url, prefix=prefix, retry_after=600)
        site.dispatch(Gated("hours"))  # occupies the first worker
        worker = site.supervise("--processes", "2")
        wait_until(lambda: site.ledger("begin", label="hours") and worker.log.count("worker started") == 2)
        (job_id,) = site.dispatch(Misbehaving("die", tries=1))
        proxy.hold_back(0, matching=job_id.encode())
        site.dispatch(Brief("long", 3), Gated("next"))
        assert proxy.halted.wait(30)
        wait_until(lambda: site.ledger("begin", label="long"))

        proxy.release()
        wait_until(lambda: site.ledger("begin", label="next"))
        called = site.ledger("hook")

        assert [line["error"] for line in called] == ["WorkerDied"]
        site.close()


def test_a_failed_hook_called_in_a_different_worker_uses_the_jobs_timeout(site: Site) -> None:
    site.supervise("--timeout", "2").started()
    site.dispatch(SlowHook(30, limit=0.5), SlowHook(3, limit=30))
    wait_until(lambda: len(site.ledger("hook")) == 2)

    cut = {line["seconds"]: line["cut"] for line in site.ledger("hook")}
    assert cut == {30: "The attempt reached its time limit of 0.5 s.", 3: ""}


@pytest.mark.release
def test_failed_hooks_that_kill_their_workers_run_once_each_with_growing_delays(site: Site) -> None:
    site.supervise("--threads", "4").started()
    site.dispatch(*(DiesInHook(number) for number in range(4)))
    wait_until(lambda: len(site.ledger("begin")) == 4)
    (site.folder / "die").touch()
    wait_until(lambda: len(site.ledger("hook")) >= 4)

    hooks = site.ledger("hook")
    assert sorted(line["number"] for line in hooks) == [0, 1, 2, 3]
    pauses = [after["at"] - before["at"] for before, after in pairwise(hooks)]
    assert all(pause >= minimum for pause, minimum in zip(pauses, (0.5, 1, 2), strict=True)), pauses
    assert {failed.hook for failed in site.failed()} == {Hook.RAISED}
