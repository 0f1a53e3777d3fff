from __future__ import annotations

import json
import sqlite3
from contextlib import closing
from typing import Any

import pytest
from click.testing import CliRunner
from flask import Flask
from flask.cli import ScriptInfo

from flask_jobs import Job, Jobs, Limit, RateLimited, WithoutOverlapping
from flask_jobs.cli import jobs_cli


def app_with(jobs: Jobs, folder: Any, **config: Any) -> Flask:
    app = Flask("checked", instance_path=str(folder))
    app.config.update(SECRET_KEY="not a secret", **config)
    jobs.init_app(app)
    return app


def run_check(app: Flask, *options: str) -> Any:
    return app.test_cli_runner().invoke(jobs_cli, ["check", *options])


def test_check_finds_no_problems_in_a_healthy_app(shop: Any) -> None:
    shop.dispatch(shop.module.Note("x"))

    result = shop.invoke("check", "--grace", "30")  # shop.tidy has no time limit

    assert (result.exit_code, result.stdout) == (0, "No problems found.\n")
    stores = {"database": f"sqlite:///{shop.folder}/shop.sqlite"}
    registry = shop.module.jobs.registry
    counts = {"jobs": len(registry.jobs()), "schedules": len(registry.schedules.by_name)}
    document = shop.json("check", "--grace", "30")
    assert document == {"connections": ["database"], "stores": stores, **counts, "findings": []}


def test_check_reports_a_duplicate_job_name(shop: Any) -> None:
    def create_app() -> Flask:
        jobs = Jobs()
        jobs.register("billing.send")(type("First", (Job,), {}))
        jobs.register("billing.send")(type("Second", (Job,), {}))
        return app_with(jobs, shop.folder)

    result = CliRunner().invoke(jobs_cli, ["check"], obj=ScriptInfo(create_app=create_app))

    assert result.exit_code == 1
    assert "The job name 'billing.send' is used twice: by" in result.stdout
    assert "Give one of them another name." in result.stdout


@pytest.mark.filterwarnings("ignore:Job 'billing.send'")
def test_check_reports_invalid_job_options(shop: Any) -> None:
    jobs = Jobs()
    jobs.limiter("letters", lambda job: Limit.per_minute(30))

    @jobs.register("billing.send")
    class Send(Job):
        queue, connection, timeout = "a b", "redsi", -1

        def __init__(self, order: Any) -> None:
            self.order = order

        def middleware(self) -> list[Any]:
            return [WithoutOverlapping(self.order.customer.id), RateLimited("leters")]

    result = run_check(app_with(jobs, shop.folder))

    assert result.exit_code == 1
    assert len(result.stdout.splitlines()) == 4
    for problem in (
        "Send.timeout must be a finite number of seconds, 0 or more.",
        "There is no limiter 'leters'. Did you mean 'letters'?",
        "Send.queue: 'a b' is not a valid queue name",
        "There is no connection 'redsi'",
    ):
        assert f"The job billing.send cannot be dispatched. {problem}" in result.stdout


def test_timeouts_are_compared_with_leases(shop: Any) -> None:
    jobs = Jobs()
    jobs.register("video.convert")(type("Convert", (Job,), {"timeout": 100}))
    app = app_with(jobs, shop.folder, JOBS_CONNECTIONS={"database": {"renew": False}})

    lease = run_check(app).stdout.splitlines()[0]
    intended = run_check(app, "--grace", "30", "--timeout", "0").stdout.splitlines()

    assert lease.startswith("video.convert allows a run time of 100 s, but retry_after is 90 s, and renew is off")
    assert [line.split(",")[0] for line in intended] == [
        "--timeout allows unlimited run time",
        "video.convert allows a run time of 100 s",
    ]


def test_check_reports_stored_jobs_with_an_unregistered_name(shop: Any) -> None:
    shop.dispatch(shop.module.Note("x"), queue="mail")
    shop.dispatch(shop.module.Note("x"), queue="mail")

    url = f"sqlite:///{shop.folder}/shop.sqlite"
    result = run_check(app_with(Jobs(), shop.folder, JOBS_CONNECTIONS={"database": {"url": url}}), "--json")

    (finding,) = json.loads(result.stdout)["findings"]
    assert (result.exit_code, finding["kind"], finding["subject"]) == (1, "name", "shop.note")
    assert finding["problem"] == (
        "2 jobs are stored as 'shop.note' in queue mail of connection database: no class has this name."
    )
    assert "aliases=['shop.note']" in finding["advice"]


def test_check_reports_tables_created_by_a_newer_release(shop: Any) -> None:
    shop.invoke("init-db")
    with closing(sqlite3.connect(shop.folder / "shop.sqlite")) as connection, connection:
        connection.execute("UPDATE flask_jobs_schema SET version = 99")

    result = shop.invoke("check")

    assert result.exit_code == 1
    assert "are of version 99, created by a newer release" in result.stdout
    assert shop.invoke("check", "--no-store").exit_code == 0


def test_check_reports_a_missing_secret_key(shop: Any) -> None:
    shop.config["SECRET_KEY"] = None

    assert "the app has no SECRET_KEY" in shop.invoke("check").stdout


def test_check_reports_an_unavailable_store_unless_given_the_no_store_flag(shop: Any) -> None:
    shop.config["JOBS_CONNECTIONS"] = {"redis": {"url": "redis://127.0.0.1:1/0"}}

    with_store, without_store = shop.json("check", exit_code=1), shop.json("check", "--no-store")

    assert [(finding["kind"], finding["connection"]) for finding in with_store["findings"]] == [("store", "redis")]
    assert (without_store["connections"], without_store["findings"]) == (["database", "redis"], [])


@pytest.mark.filterwarnings("ignore:Job 'video.convert'")
def test_worker_logs_the_same_findings_at_startup(shop: Any, caplog: pytest.LogCaptureFixture) -> None:
    jobs = Jobs()
    jobs.register("video.convert")(type("Convert", (Job,), {"queue": "video", "prefetch": 7}))
    app = app_with(jobs, shop.folder, JOBS_TIMEOUT=100)

    result = app.test_cli_runner().invoke(jobs_cli, ["work", "--once", "--queue", "vidoe"])
    findings = run_check(app).stdout.replace("Warning: ", "").splitlines()

    assert result.exit_code == 0
    assert "There are no jobs in queue 'vidoe'. Did you mean 'video'?" in result.stderr
    assert len(findings) == 2
    assert [record.getMessage() for record in caplog.records if record.levelname == "WARNING"] == findings


def test_an_explicit_timeout_is_compared_with_the_grace_period(shop: Any) -> None:
    too_short = shop.invoke("check", "--timeout", "300", "--grace", "10")

    assert (too_short.exit_code, "Set --grace 300" in too_short.stdout) == (1, True)
    assert shop.invoke("check", "--timeout", "300").exit_code == 1
    assert shop.invoke("check", "--timeout", "300", "--grace", "300").exit_code == 0


def test_check_does_not_print_no_problems_after_a_registration_warning(shop: Any) -> None:
    jobs = Jobs()
    with pytest.warns(UserWarning, match="Did you mean"):
        jobs.register("video.convert")(type("Convert", (Job,), {"max_atempts": 10}))

    result = run_check(app_with(jobs, shop.folder))

    assert result.exit_code == 0
    assert result.stdout.startswith("Warning: Convert.max_atempts is not an option")
    assert "No problems" not in result.stdout
