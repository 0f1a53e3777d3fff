"""Runs the release in `OLD_PYTHON` alongside this one. Only the matrix's `upgrade` rows collect this file."""

import json
from collections import Counter
from pathlib import Path

import pytest

from tests.matrix.releases import HAS_HISTORY, HAS_RECORDS, HAS_WAITS, PYTHONS, listed, run, worker
from tests.support.processes import wait_until

pytestmark = [pytest.mark.timeout(300), pytest.mark.usefixtures("_store")]

needs_records = pytest.mark.skipif(not HAS_RECORDS, reason="0.1.0 has no results, steps or atomic jobs")
in_both_directions = pytest.mark.parametrize(("first", "second"), [("old", "new"), ("new", "old")])


@pytest.fixture(autouse=True)
def _app(monkeypatch):
    monkeypatch.setenv("FLASK_APP", "rolling_records" if HAS_RECORDS else "rolling")


def read_logs():
    return {path.stem: path.read_text().split() for path in Path().glob("*.log")}


def wait_for_result(release, job_id):
    wait_until(lambda: run(release, f"result {job_id}").strip(), what="the result", within=60)


def read_results(job_id):
    return {run(release, f"result {job_id}").strip() for release in PYTHONS}


def run_until_failure(release, name):
    """Dispatch the job, let it fail after its first step, and return its id."""
    job_id = run(release, f"start {name}").strip()
    with worker(release):
        wait_until(lambda: listed(release, "failed"), what="the job to fail", within=60)
    return job_id


def repair_and_retry(release):
    Path("repaired").touch()
    run(release, "jobs retry --all")


@pytest.mark.parametrize("operator", PYTHONS)
def test_two_releases_finish_each_others_work(operator):
    expected = {
        **{f"chain-{sender}": ["0", "1", "2", "3"] for sender in PYTHONS},
        **{f"batch-{sender}": ["member"] * 4 + ["then"] for sender in PYTHONS},
        "unique": ["old"],
        "ordered": [f"{sender}{number}" for sender in PYTHONS for number in range(20)],
        "exclusive": ["alone"] * 12,
        "blocked": ["alone"] * 6,
        "limited": ["within"] * 10,
        "invoice": ["new", "new", "old", "old"],
    }
    lines = sum(map(len, expected.values()))
    run("old", "jobs init-db")
    for sender in PYTHONS:
        run(sender, f"dispatch {sender}")

    with worker("old"), worker("new"):
        wait_until(lambda: len(listed(operator, "workers")) == 2, what="both supervisors", within=60)
        run(operator, "jobs init-db")  # the new release upgrades the schema while both are working
        wait_until(lambda: len(listed(operator, "failed")) >= 4, what="the invoices to fail", within=60)
        assert [job["name"] for job in listed(operator, "failed")] == ["invoice"] * 4
        repair_and_retry(operator)
        wait_until(lambda: sum(map(len, read_logs().values())) >= lines, what="all jobs", within=60)

    logs = read_logs()
    logs["invoice"].sort()
    assert logs == expected
    assert listed(operator, "list") == listed(operator, "failed") == []


@needs_records
@in_both_directions
def test_results_and_steps_are_shared_between_releases(first, second):
    run("old", "jobs init-db")
    quote_id = run(second, "start quote").strip()
    steps_id = run_until_failure(first, "steps")

    repair_and_retry(second)
    with worker(second):
        wait_for_result(second, steps_id)

    assert read_logs() == {"steps": ["reserved", "charged"]}
    assert read_results(quote_id) == {"Decimal('19.90')"}
    assert read_results(steps_id) == {"Decimal('5.10')"}


@needs_records
@in_both_directions
@pytest.mark.parametrize("_store", ["sqlite", "postgresql", "mysql"], indirect=True)
def test_an_atomic_job_resumed_by_the_other_release_writes_once(first, second):
    run("old", "jobs init-db")
    job_id = run_until_failure(first, "atomic")

    repair_and_retry(second)
    with worker(second):
        wait_until(lambda: read_logs().get("atomic"), what="the follow-up job", within=60)

    assert json.loads(run(first, "orders")) == ["in-step", "after-step"]
    assert read_logs() == {"atomic": ["follow-up"]}
    assert read_results(job_id) == {"'committed'"}
    assert listed(first, "list") == []


@pytest.mark.skipif(not HAS_WAITS, reason="waits need 0.3.0")
@in_both_directions
@pytest.mark.parametrize("_store", ["sqlite", "postgresql", "mysql", "redis"], indirect=True)
def test_waiting_jobs_finish_when_the_releases_alternate(monkeypatch, first, second):
    monkeypatch.setenv("FLASK_APP", "rolling_waits")
    run("old", "jobs init-db")
    run(first, "start")

    for turn, release in enumerate([first, second] * 3):
        run(release, f"wake {turn}")

    logs = read_logs()
    assert listed(first, "list") == listed(first, "failed") == []
    assert logs.pop("ids-after") == logs.pop("ids-before")
    assert logs == {
        "fallback": ["booked", "declined"],
        "back-off": ["accepted", "finished"],
        "children": ["ran"] * 3,
        "unreached": ["begun", "finished"],
        "pages": ["0", "1", "finished"],
    }


def test_the_old_release_runs_the_jobs_of_a_schedule_for_rows(monkeypatch):
    monkeypatch.setenv("FLASK_APP", "rolling_history")
    run("new", "jobs init-db")
    orders = json.loads(run("new", "start first"))
    run("new", "jobs schedules run ship")
    run("new", "jobs work --in-process --max-jobs 1")
    assert read_logs() == {}

    run("old", "jobs work --in-process --stop-when-empty")

    assert sorted(read_logs()["shipped"]) == sorted(orders)


def test_jobs_with_rows_run_once_and_releases_with_a_history_record_success(monkeypatch):
    monkeypatch.setenv("FLASK_APP", "rolling_history")
    ids = {}

    def ship_orders(phase):
        for sender in PYTHONS:
            ids.update(json.loads(run(sender, f"start {phase}-{sender}")))
        wait_until(lambda: len(read_logs().get("shipped", ())) >= len(ids), what="the shipments", within=60)

    run("old", "jobs init-db")
    with worker("old"):
        with worker("new"):
            ship_orders("before")
            run("new", "jobs init-db")
            ship_orders("during")
        with worker("new"):  # a running worker takes up to a minute to notice the new schema
            ship_orders("after")

    outcomes = dict(zip(ids, json.loads(run("new", f"outcomes {' '.join(ids.values())}")), strict=True))
    assert sorted(read_logs()["shipped"]) == sorted(ids)
    on_old_worker = {outcome for label, outcome in outcomes.items() if label.endswith("to-old")}
    assert on_old_worker == {"succeeded" if HAS_HISTORY else None}
    assert outcomes["after-old-to-new"] == outcomes["after-new-to-new"] == "succeeded"
    assert listed("new", "list") == listed("new", "failed") == []


def test_a_rate_limit_holds_across_both_releases():
    run("new", "jobs init-db")
    with worker("old"), worker("new"):
        run("new", "campaign")
        wait_until(lambda: len(read_logs().get("paced", ())) == 45, what="the end of the campaign", within=200)

    starts = Counter(second for second in read_logs()["paced"] if second != "unknown")
    assert max(starts.values()) <= 5
