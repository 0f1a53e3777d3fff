"""During a server restart the worker waits, logs only a few lines, and loses no job."""

from __future__ import annotations

import signal
import time

import pytest

from tests.support.faults.app import Brief, Gated
from tests.support.faults.stores import Store, own_server, store_on
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until

# An outage logs one line when it starts, one when it ends, and one for a lease that could not be renewed.
MAX_LOG_LINES = 5


def warnings_and_errors(worker: Worker) -> list[str]:
    return worker.lines("WARNING") + worker.lines("ERROR")


@pytest.mark.release
@pytest.mark.parametrize(
    ("running", "downtime"),
    [pytest.param(2.0, 1.0, id="short"), pytest.param(15.0, 10.0, id="full", marks=pytest.mark.volume)],
)
def test_running_and_queued_jobs_survive_killed_sessions_and_a_restart(
    site: Site, store: Store, running: float, downtime: float
) -> None:
    ids = site.dispatch(Brief("long", running), *[Brief("queued")] * 20)
    worker = site.work()
    wait_until(lambda: site.ledger("begin"))

    store.end_sessions()
    store.server.stop()
    time.sleep(downtime)
    store.server.start()
    wait_until(lambda: len(site.ledger("end")) == 21 and site.sizes() == (0, 0, 0, 0))
    worker.send(signal.SIGTERM)

    assert worker.wait() == 0, worker.log
    assert sorted(line["job"] for line in site.ledger("begin")) == sorted(ids)
    assert {line["attempt"] for line in site.ledger("begin")} == {1}
    assert len(warnings_and_errors(worker)) <= 2 * MAX_LOG_LINES, worker.log
    assert store.left_behind() == set()


def test_a_job_that_finishes_during_an_outage_is_settled_afterwards(site: Site, store: Store) -> None:
    (job_id, next_id) = site.dispatch(Gated("long"), Brief("next"))
    worker = site.work("--stop-when-empty")
    wait_until(lambda: site.ledger("begin"))

    store.server.stop()
    site.open_gate("long", 1)
    wait_until(lambda: "The store is unavailable" in worker.log)
    store.server.start()

    assert worker.wait() == 0, worker.log
    assert [line["job"] for line in site.ledger("begin")] == [job_id, next_id]
    assert len(warnings_and_errors(worker)) <= MAX_LOG_LINES, worker.log
    assert store.left_behind() == set()


@pytest.mark.release
@pytest.mark.parametrize("downtime", [3.0, pytest.param(10.0, marks=pytest.mark.volume)])
def test_an_outage_logs_only_a_few_lines(site: Site, store: Store, downtime: float) -> None:
    worker = site.work().started()
    before = len(worker.log.splitlines())

    store.server.stop()
    time.sleep(downtime)
    logged = worker.log.splitlines()[before:]
    store.server.start()
    wait_until(lambda: "The store is available again" in worker.log)
    worker.send(signal.SIGTERM)

    assert len(logged) == 1
    assert worker.wait() == 0
    assert len(worker.log.splitlines()) - before <= MAX_LOG_LINES


@pytest.mark.release
def test_the_worker_exits_with_code_3_if_an_outage_exceeds_give_up_after(site: Site, store: Store) -> None:
    worker = site.work("--give-up-after", "1").started()
    stopped = time.monotonic()

    store.server.stop()

    assert worker.wait() == 3, worker.log
    assert time.monotonic() - stopped >= 1
    assert "Giving up: the store has been unavailable for" in worker.lines("ERROR")[0]
    assert "the store was unavailable for longer than --give-up-after" in worker.log


@pytest.mark.release
@pytest.mark.parametrize("mode", ["--in-process", "--processes=1"])
def test_a_worker_started_during_an_outage_waits_for_the_server(site: Site, store: Store, mode: str) -> None:
    ids = site.dispatch(Brief("queued"))
    store.server.stop()

    worker = site.flask("jobs", "work", mode, "--stop-when-empty")
    wait_until(lambda: "The store is unavailable" in worker.log)
    store.server.start()

    assert worker.wait() == 0, worker.log
    assert "The store is available again" in worker.log
    assert [line["job"] for line in site.ledger("begin")] == ids
    assert len(warnings_and_errors(worker)) == 2, worker.log


@pytest.mark.release
@pytest.mark.parametrize("mode", ["--in-process", "--processes=1"])
def test_a_worker_started_during_an_outage_honours_give_up_after(site: Site, store: Store, mode: str) -> None:
    _ = site.app
    store.server.stop()

    worker = site.flask("jobs", "work", mode, "--give-up-after", "1")

    assert worker.wait() == 3, worker.log
    assert "Giving up: the store has been unavailable for" in worker.lines("ERROR")[0]


IDLE_LIMITS = {
    "postgresql": ["idle_session_timeout=1s"],
    "mariadb": ["wait-timeout=1"],
    "redis": ["timeout=1"],
}


@pytest.mark.release
def test_connections_closed_by_an_idle_timeout_are_replaced_silently(site: Site, kind: str) -> None:
    with own_server(kind, *IDLE_LIMITS[kind]) as server:
        store_on(server).serve(site)
        worker = site.work("--sleep", "30").started()
        ids = site.dispatch(Gated("long"))
        wait_until(lambda: site.ledger("begin"))

        time.sleep(1.8)  # both the app and the worker exceed the idle timeout
        ids += site.dispatch(*[Brief("queued")] * 5)
        site.open_gate("long", 1)
        wait_until(lambda: len(site.ledger("end")) == 6 and site.sizes() == (0, 0, 0, 0))
        time.sleep(1.8)
        ids += site.dispatch(Brief("late"))
        wait_until(lambda: len(site.ledger("end")) == 7 and site.sizes() == (0, 0, 0, 0), within=5)
        worker.send(signal.SIGTERM)

        assert worker.wait() == 0, worker.log
        assert sorted(line["job"] for line in site.ledger("begin")) == sorted(ids)
        assert warnings_and_errors(worker) == []
        site.close()
