"""A timeout is enforced whatever the job does, and is recorded immediately."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import sqlalchemy as sa

from flask_jobs.driver.envelope import Hook
from tests.support.databases import POSTGRESQL, create_app_engine, own_database, required_server
from tests.support.faults.app import Brief, Gated, Row
from tests.support.faults.hard_jobs import BadBackoff, Misbehaving, SlowToLoad
from tests.support.faults.workers import Site
from tests.support.processes import wait_until

NO_REACTION = "The attempt did not stop at its time limit of 1 s, so its worker process was killed."
HARD = ["hold", "lock", "swallow errors", "swallow all"]


@pytest.mark.release
def test_timeouts_stop_jobs_that_run_native_code_wait_for_locks_or_catch_the_error(site: Site, tmp_path: Path) -> None:
    with own_database(required_server(POSTGRESQL), f"flask_jobs_test_{tmp_path.name[-20:]}_limits") as url:
        site.config["SQLALCHEMY_DATABASE_URI"] = url.render_as_string(hide_password=False)
        site.connection["retry_after"] = 60
        worker = site.supervise("--processes", "4")
        wait_until(lambda: worker.log.count("worker started") == 4, within=60)  # they start one after another
        engine = create_app_engine(url)
        with engine.begin() as holder:
            holder.execute(sa.insert(Row).values(id=1, text="one"))
        with engine.begin() as holder:
            holder.execute(sa.update(Row).values(number=5))
            ids = dict(zip(site.dispatch(*(Misbehaving(way, tries=1, limit=1) for way in HARD)), HARD, strict=True))
            wait_until(lambda: site.sizes() == (0, 0, 0, 4))
        served = site.dispatch(*(Gated(f"after-{number}") for number in range(4)))
        wait_until(lambda: len({line["pid"] for line in site.ledger("begin") if line["job"] in served}) == 4, within=60)
        for number in range(4):
            site.open_gate(f"after-{number}", 1)
        wait_until(lambda: site.sizes() == (0, 0, 0, 4))
        wait_until(lambda: len(site.ledger("hook")) == 4)

        took = {}
        for failed in site.failed():
            (begun,) = site.ledger("begin", job=failed.envelope.id)
            took[ids[failed.envelope.id]] = failed.failed_at - begun["at"]
            assert failed.error.type.endswith("JobTimeout"), failed.error
            assert "1 s" in failed.error.message
            (hook,) = site.ledger("hook", way=ids[failed.envelope.id])
            assert hook["error"] == "JobTimeout"
            # A job that can be interrupted keeps its process, which then calls the hook.
            assert (hook["pid"] == begun["pid"]) == (ids[failed.envelope.id] in ("lock", "swallow errors"))
            if ids[failed.envelope.id] in ("hold", "swallow all"):
                assert failed.error.message == NO_REACTION == hook["message"]
                ended = f"(pid {begun['pid']}) is being killed: a job did not end at its time limit; it was running "
                assert f"{ended}[job:{failed.envelope.id}] faults.hard." in worker.log
        wait_until(lambda: {failed.hook for failed in site.failed()} == {Hook.RAN})
        assert all(0.9 < seconds < 1 + 2 + 2 for seconds in took.values()), took
        assert set(took) == set(HARD)
        site.close()
        engine.dispose()


@pytest.mark.release
@pytest.mark.parametrize("options", ["--once", "--once --recycle 1", "--max-jobs 1"])
def test_a_job_that_times_out_counts_towards_max_jobs_and_once_mode(site: Site, options: str) -> None:
    site.dispatch(Brief(seconds=30), Brief(), max_attempts=1)

    worker = site.supervise("--timeout", "0.5", *options.split())

    assert worker.wait() == 0
    assert site.sizes() == (1, 0, 0, 1)


@pytest.mark.release
def test_slow_deserialization_is_not_cut_short_by_the_default_timeout(site: Site) -> None:
    (job_id,) = site.dispatch(SlowToLoad(7))

    worker = site.supervise("--timeout", "1", "--stop-when-empty")

    assert worker.wait() == 0
    assert worker.lines("WARNING") == []
    assert [(line["job"], line["attempt"]) for line in site.ledger("end")] == [(job_id, 1)]


@pytest.mark.release
def test_a_timeout_in_the_last_attempt_is_recorded_immediately(site: Site) -> None:
    site.connection["retry_after"] = 60
    worker = site.supervise("--processes", "2")
    wait_until(lambda: worker.log.count("worker started") == 2)

    cases = [("sleep", 1), ("swallow all", 1), ("sleep", 2), ("swallow all", 2)]
    ids = site.dispatch(*(Misbehaving(way, tries=tries, limit=1) for way, tries in cases))
    wait_until(lambda: site.sizes() == (0, 0, 0, 4), within=60)
    wait_until(lambda: len(site.ledger("hook")) == 4)
    wait_until(lambda: {failed.hook for failed in site.failed()} == {Hook.RAN})

    for job_id, (way, tries) in zip(ids, cases, strict=True):
        (failed,) = [failed for failed in site.failed() if failed.envelope.id == job_id]
        begun = site.ledger("begin", job=job_id)
        assert [line["attempt"] for line in begun] == list(range(1, tries + 1)), way
        assert failed.error.type.endswith("JobTimeout")
        assert failed.failed_at - begun[-1]["at"] < 5
        assert [line["error"] for line in site.ledger("hook", way=way, tries=tries)] == ["JobTimeout"]
        (reason,) = {entry.reason for entry in failed.history}
        assert reason == "reached its limit of 1 s" + ", and its worker process was killed" * (way == "swallow all")
    assert site.ledger("end") == []


@pytest.mark.parametrize(
    ("way", "when_failed", "error"),
    [
        ("sleep", False, "flask_jobs.control.JobTimeout"),
        ("hold", False, "flask_jobs.control.JobTimeout"),
        ("sleep", True, "ValueError"),
        ("sys.exit", False, "ValueError"),
        ("sys.exit", True, "ValueError"),
    ],
)
def test_the_timeout_also_covers_the_backoff_method(site: Site, way: str, when_failed: bool, error: str) -> None:
    worker = site.supervise().started()
    before = worker.children

    site.dispatch(BadBackoff(way, when_failed=when_failed))
    wait_until(site.failed, within=20)

    assert [failed.error.type for failed in site.failed()] == [error]
    assert way != "sys.exit" or worker.children == before


RAISING = {
    "version": 1,
    "disable_existing_loggers": False,
    "filters": {"raising": {"()": "tests.support.faults.app.Raising"}},
    "handlers": {"out": {"class": "logging.StreamHandler", "filters": ["raising"]}},
    "root": {"level": "INFO", "handlers": ["out"]},
}


@pytest.mark.release
def test_the_timeout_is_enforced_even_if_the_apps_logging_raises(site: Site) -> None:
    site.connection["retry_after"] = 60
    hung, _ = site.dispatch(Misbehaving("swallow all", tries=1, limit=1), Brief("next"))

    worker = site.supervise("--stop-when-empty", FAULTS_LOGGING=json.dumps(RAISING))

    assert worker.wait() == 0, worker.log
    assert [failed.envelope.id for failed in site.failed()] == [hung]
    assert [line["label"] for line in site.ledger("end")] == ["next"]
    assert "a bug in the logging of the app" in worker.log
