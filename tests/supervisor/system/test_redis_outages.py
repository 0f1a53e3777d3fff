"""How a supervisor settles jobs when Redis crashes, loses its scripts or rejects writes."""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path

import pytest

from flask_jobs.worker.signals import SAME_REQUEST_SECONDS
from tests.support.faults.app import Brief, Gated
from tests.support.faults.hard_jobs import Misbehaving
from tests.support.faults.workers import Site
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import free_port, redis_server


@pytest.mark.release
def test_jobs_of_a_worker_killed_during_a_redis_outage_are_settled_afterwards(site: Site, tmp_path: Path) -> None:
    (tmp_path / "redis").mkdir()
    with redis_server(tmp_path / "redis", "--appendonly", "yes", "--save", "") as server:
        site.name = "redis"
        site.connection.update(
            driver="redis", url=f"{server.url}?socket_timeout=1", prefix="comes-back", retry_after=60
        )
        worker = site.supervise("--processes", "2").started()
        kept, hit = site.dispatch(Gated("kept"), Misbehaving("sleep", bad=1))
        wait_until(lambda: len(site.ledger("begin")) == 2)
        (victim,) = site.ledger("begin", job=hit)

        server.stop()
        os.kill(victim["pid"], signal.SIGKILL)
        site.open_gate("kept", 1)
        wait_until(lambda: site.ledger("end", job=kept) and "SIGKILL" in worker.log)
        server.start()
        server.client().script_flush()
        server.client().replicaof("127.0.0.1", free_port())
        wait_until(lambda: "read-only" in worker.log or "refus" in worker.log.lower())
        server.client().replicaof("NO", "ONE")
        wait_until(lambda: site.ledger("end", job=hit))
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        assert [line["attempt"] for line in site.ledger("begin", job=kept)] == [1]
        assert [line["attempt"] for line in site.ledger("begin", job=hit)] == [1, 2]
        assert len(site.ledger("end")) == 2
        assert "Traceback" not in worker.log
        site.close()


@pytest.mark.release
def test_the_supervisor_settles_a_finished_job_if_the_worker_cannot(site: Site, tmp_path: Path) -> None:
    (tmp_path / "redis").mkdir()
    with redis_server(tmp_path / "redis", "--appendonly", "yes", "--save", "") as server:
        site.name = "redis"
        site.connection.update(
            driver="redis", url=f"{server.url}?socket_timeout=1", prefix="comes-back", retry_after=60
        )
        worker = site.supervise().started()
        site.dispatch(Gated("one"))
        wait_until(lambda: site.ledger("begin"))
        worker.send(signal.SIGTERM)
        wait_until(lambda: "Stopping: " in worker.log)
        time.sleep(SAME_REQUEST_SECONDS)
        server.stop()
        site.open_gate("one", 1)
        wait_until(lambda: site.ledger("end") and "The store is unavailable" in worker.log)

        worker.send(signal.SIGTERM)
        wait_until(lambda: not worker.children)
        was_waiting = worker.is_alive
        server.start()

        assert worker.wait(15) == 1
        assert was_waiting
        assert site.sizes() == (0, 0, 0, 0)
        assert len(site.ledger("begin")) == 1
        assert "Could not settle" not in worker.log
        site.close()


def test_the_supervisor_exits_with_code_3_if_an_outage_exceeds_give_up_after(site: Site, tmp_path: Path) -> None:
    (tmp_path / "redis").mkdir()
    with redis_server(tmp_path / "redis") as server, proxy_to(server.port) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=f"{proxy.url}?socket_timeout=1", prefix="cut")
        worker = site.supervise("--processes", "2", "--give-up-after", "1")
        site.dispatch(Brief("one"))
        wait_until(lambda: site.ledger("end") and site.sizes() == (0, 0, 0, 0))

        server.kill()

        assert worker.wait(25) == 3  # well before the grace period for running jobs expires
        assert [line for line in worker.lines("ERROR") if "Giving up: the store has been unavailable" in line]
        assert "Traceback" not in worker.log
        site.reset_app()


@pytest.mark.release
def test_unsettled_jobs_of_a_dead_worker_do_not_delay_giving_up(site: Site, tmp_path: Path) -> None:
    (tmp_path / "redis").mkdir()
    with redis_server(tmp_path / "redis") as server, proxy_to(server.port) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=f"{proxy.url}?socket_timeout=1", prefix="cut")
        worker = site.supervise("--give-up-after", "1")
        site.dispatch(Gated("one"))
        (begun,) = wait_until(lambda: site.ledger("begin"))

        server.kill()
        os.kill(begun["pid"], signal.SIGKILL)
        wait_until(lambda: "Giving up: the store has been unavailable" in worker.log)

        assert worker.wait(8) == 3
        assert "they become available when their leases expire" in worker.log
        assert "Traceback" not in worker.log
        site.reset_app()
