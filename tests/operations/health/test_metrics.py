"""The Prometheus metrics at `/metrics`."""

from __future__ import annotations

import sys

import pytest
from prometheus_client.parser import text_string_to_metric_families

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.app_state import BoundConnection
from flask_jobs.driver.stored import Sizes
from flask_jobs.execution.attempt_log import EndedAttempt
from flask_jobs.operations.findings import Finding
from flask_jobs.operations.health.metrics import metrics, metrics_of_all_hosts
from flask_jobs.operations.health.status import StoreStatus
from flask_jobs.operations.notes.stats import Stats, raw_note
from flask_jobs.operations.queues import QueueStatus
from flask_jobs.supervisor.leader import LeaderTasks
from tests.support.apps import InProcessShop, Note
from tests.support.processes import wait_until

Samples = dict[tuple[str, tuple[tuple[str, str], ...]], float]


def samples(text: str) -> Samples:
    """The values by name and labels, as Prometheus reads them."""
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def make_stats(*outcomes: str) -> Stats:
    found = Stats()
    found.add(EndedAttempt(new_id(), "shop.greet", "mail", outcome, 1, 100.0, 100.2, 0.7) for outcome in outcomes)
    return found


STATUS = StoreStatus(
    findings=[Finding("late-queue", "Queue mail is late.")],
    queues=[QueueStatus("mail", Sizes(ready=3, delayed=2, reserved=1), waiting=400.0)],
    failed=0,
)


def test_prometheus_client_parses_supervisor_metrics() -> None:
    found = samples(metrics(make_stats("done", "done", "failed", "released"), {"mail": 2}, STATUS).text)

    job = (("name", "shop.greet"), ("queue", "mail"))
    assert found["flask_jobs_ended_total", (job[0], ("outcome", "done"), job[1])] == 2
    assert found["flask_jobs_run_seconds_count", job] == 3
    assert found["flask_jobs_run_seconds_sum", job] == pytest.approx(2.1)
    assert found["flask_jobs_run_seconds_bucket", (("le", "0.5"), *job)] == 0
    assert found["flask_jobs_run_seconds_bucket", (("le", "1.0"), *job)] == 3
    assert found["flask_jobs_run_seconds_bucket", (("le", "+Inf"), *job)] == 3
    assert found["flask_jobs_wait_seconds_bucket", (("le", "0.25"), *job)] == 3
    assert found["flask_jobs_wanted_processes", (("pool", "mail"),)] == 2
    assert found["flask_jobs_queue_jobs", (("queue", "mail"), ("state", "delayed"))] == 2
    assert found["flask_jobs_queue_oldest_seconds", (("queue", "mail"),)] == 400
    assert found["flask_jobs_findings", (("kind", "late-queue"),)] == 1
    assert found["flask_jobs_findings", (("kind", "old-code"),)] == 0


def test_non_leader_reports_no_store_metrics() -> None:
    names = {name for name, _ in samples(metrics(make_stats("done"), {"mail": 2}).text)}

    assert "flask_jobs_ended_total" in names
    assert not any("queue" in name or "findings" in name for name in names)


@pytest.mark.ci
def test_a_hundred_deploys_add_no_time_series(jobs_shop: InProcessShop) -> None:
    driver, series = jobs_shop.driver(), set()

    for number in range(100):  # each deploy has new host names, as with containers
        driver.write_notes([raw_note(f"web-{number}", clock.now(), make_stats("done", "failed"))])
        response = metrics_of_all_hosts(
            BoundConnection(jobs_shop.state, jobs_shop.state.connections.settings(None), driver)
        )
        series.add(frozenset(samples(response.text)))

    assert len(series) == 1


def test_the_response_names_the_extra_to_install_if_prometheus_client_is_missing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delitem(sys.modules, "flask_jobs.operations.health.exposition", raising=False)
    monkeypatch.setitem(sys.modules, "prometheus_client", None)

    response = metrics(Stats(), {})

    assert response.status == 501
    assert 'extra "metrics"' in response.text


def test_metrics_of_all_hosts_are_read_from_the_store(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.dispatch(Note("one"))
    driver = jobs_shop.driver()
    for host in ("one", "two"):
        driver.write_notes([raw_note(host, clock.now(), make_stats("done"))])

    response = metrics_of_all_hosts(
        BoundConnection(jobs_shop.state, jobs_shop.state.connections.settings(None), driver)
    )

    found = samples(response.text)
    assert found["flask_jobs_ended_total", (("name", "shop.greet"), ("outcome", "done"), ("queue", "mail"))] == 2
    assert found["flask_jobs_queue_jobs", (("queue", "default"), ("state", "ready"))] == 1
    labels = {label for _, pairs in found for label, _ in pairs}
    assert labels <= {"queue", "name", "outcome", "le", "pool", "state", "kind"}


def test_former_leader_stops_reporting_store_metrics(jobs_shop: InProcessShop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_jobs.supervisor.leader.ROUND_EVERY", 0.01)
    leader = LeaderTasks(
        BoundConnection(jobs_shop.state, jobs_shop.state.connections.settings(None), jobs_shop.driver())
    )
    assert leader.status is None

    with leader.join_election():
        wait_until(lambda: leader.status, what="the first round")
    later = clock.monotonic() + 30
    monkeypatch.setattr(clock, "monotonic", lambda: later)

    assert leader.status is None
