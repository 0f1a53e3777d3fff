"""Responses of `flask jobs work --health-port` under failure conditions."""

from __future__ import annotations

import http.client
import os
import signal
import time

import pytest

from tests.support.faults.app import Brief, Gated
from tests.support.faults.workers import Site
from tests.support.processes import free_port, wait_until
from tests.support.servers import redis_server


def probe(port: int, path: str) -> tuple[int, str]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode().strip()
    except OSError as error:
        return 0, str(error)
    finally:
        connection.close()


def test_probes_respond_quickly_while_all_workers_are_busy(site: Site) -> None:
    port, heartbeat = free_port(), site.folder / "alive"
    site.dispatch(Gated("one"), Gated("two"))
    worker = site.supervise("--processes", "2", "--health-port", str(port), "--heartbeat", str(heartbeat))
    wait_until(lambda: len(site.ledger("begin")) == 2)
    wait_until(lambda: probe(port, "/popping") == (200, "All workers are fetching or running jobs."))

    assert probe(port, "/live") == (200, "The supervisor is running.")
    assert probe(port, "/ready") == (200, "A worker has started, and the store is available.")
    assert min(_milliseconds(port) for _ in range(20)) < 100
    wait_until(heartbeat.exists)
    worker.process.send_signal(signal.SIGUSR2)
    site.open_gate("one", 1)
    site.open_gate("two", 1)
    wait_until(lambda: probe(port, "/popping")[1].startswith("Workers 1, 2 fetch no jobs for now"))


def _milliseconds(port: int) -> float:
    began = time.perf_counter()
    assert probe(port, "/popping")[0] == 200
    return (time.perf_counter() - began) * 1_000


@pytest.mark.release
def test_a_suspended_worker_is_reported_within_15_seconds(site: Site) -> None:
    port = free_port()
    worker = site.supervise("--health-port", str(port)).started()
    wait_until(lambda: probe(port, "/popping")[0] == 200)

    os.kill(worker.children[0], signal.SIGSTOP)

    wait_until(lambda: probe(port, "/popping")[0] == 503, within=15)
    assert "Worker 1 has fetched no jobs" in probe(port, "/popping")[1]
    assert probe(port, "/live")[0] == 200


@pytest.mark.release
def test_a_long_job_does_not_fail_the_popping_probe(site: Site) -> None:
    port = free_port()
    site.dispatch(Gated("one"))
    site.supervise("--sleep", "0.1", "--health-port", str(port))
    wait_until(lambda: site.ledger("begin"))
    wait_until(lambda: probe(port, "/popping")[0] == 200)

    responses, deadline = set(), time.monotonic() + 13
    while time.monotonic() < deadline:
        responses.add(probe(port, "/popping"))
        time.sleep(0.2)

    assert responses == {(200, "All workers are fetching or running jobs.")}


@pytest.mark.release
@pytest.mark.parametrize("is_frozen", [False, True])
def test_a_store_outage_fails_the_popping_probe_but_not_the_liveness_probe(
    site: Site, tmp_path_factory: pytest.TempPathFactory, is_frozen: bool
) -> None:
    port = free_port()
    with redis_server(tmp_path_factory.mktemp("redis")) as server:
        site.name, site.connection = "redis", {"driver": "redis", "url": server.url}
        site.supervise("--health-port", str(port)).started()
        wait_until(lambda: probe(port, "/popping")[0] == 200)
        server.signal(signal.SIGSTOP) if is_frozen else server.stop()

        wait_until(lambda: _assert_live(port) and probe(port, "/popping")[0] == 503, within=30)

        server.signal(signal.SIGCONT) if is_frozen else server.start()
        wait_until(lambda: probe(port, "/popping")[0] == 200, within=30)


def _assert_live(port: int) -> bool:
    assert probe(port, "/live") == (200, "The supervisor is running.")
    return True


@pytest.mark.release
def test_metrics_survive_a_worker_crash_and_include_queue_sizes(site: Site) -> None:
    port = free_port()
    site.dispatch(Brief("one"))
    worker = site.supervise("--health-port", str(port)).started()
    done = 'flask_jobs_ended_total{name="faults.brief",outcome="done",queue="default"}'
    wait_until(lambda: f"{done} 1.0" in probe(port, "/metrics")[1])

    os.kill(worker.children[0], signal.SIGKILL)
    site.dispatch(Brief("two"))

    wait_until(lambda: f"{done} 2.0" in probe(port, "/metrics")[1])
    assert 'flask_jobs_wanted_processes{pool="default"} 1.0' in probe(port, "/metrics")[1]
    wait_until(lambda: 'flask_jobs_queue_jobs{queue="default",state="ready"} 0.0' in probe(port, "/metrics")[1])
