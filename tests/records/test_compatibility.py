"""Job records on older schemas, and on drivers that do not support them."""

from __future__ import annotations

import runpy
import secrets
from contextlib import ExitStack
from pathlib import Path

import pytest
import sqlalchemy as sa
import time_machine
from flask import Flask

from flask_jobs import CapabilityMissing, Jobs, SchemaMissing, current_job
from flask_jobs._internal.ids import new_id
from flask_jobs.driver import WritesRecordsWithin
from flask_jobs.driver.envelope import Progress
from flask_jobs.testing.contract.support import pop_one
from tests.support.apps import Burst, Note
from tests.support.databases import own_database, required_server
from tests.support.stores import SERVERS, SQL, STORES, add, command, committed, drain, on

ROOT = Path(__file__).parents[2]


@pytest.fixture
def old_shop(store, open_shop):
    """A shop with the tables of the last release that had no records."""
    with ExitStack() as stack:
        url = None
        if store in SERVERS:
            database = own_database(required_server(SERVERS[store]), f"flask_jobs_test_{secrets.token_hex(4)}")
            url = stack.enter_context(database).render_as_string(False)
        shop = open_shop(url=url)
        stack.callback(shop.close)
        shop.drop_job_tables()
        with shop.engine.begin() as connection:
            for statement in (ROOT / f"tests/stored/before-records/{store}.sql").read_text().splitlines():
                connection.exec_driver_sql(statement)
        with shop.context():
            yield shop


@on(*SQL)
def test_plain_jobs_need_no_upgrade_and_init_db_enables_records(old_shop, store):
    shop, jobs, driver = old_shop, old_shop.jobs, old_shop.driver()
    sent = jobs.dispatch(Burst("plain", times=6))
    drain(jobs)
    assert jobs.find_job(sent).state == "failed"
    assert driver.retry(sent.id, new_id())
    drain(jobs)
    assert driver.retry_many(new_id, upto=driver.newest_failed())
    jobs.work_one().assert_done()
    assert driver.delete_old_records() == 0
    assert store == "sqlite" or not sa.inspect(shop.engine).has_table("flask_jobs_records")

    credit = jobs.task("credit", atomic=True, keep_result=60, max_attempts=1)(lambda: add(shop, "entry").state)
    sent = jobs.dispatch(credit())
    if store != "sqlite":  # SQLite creates the table on first use
        assert isinstance(jobs.work_one().error, SchemaMissing)
        command(shop, "init-db")
        jobs.run_now(sent)
    drain(jobs)

    assert [jobs.find_job(sent).value] == committed(shop) == ["entry"]


@on(*STORES)
def test_plain_jobs_only_look_for_a_record_when_they_are_retried(shop, jobs, monkeypatch):
    calls = []
    for name in filter(lambda name: "record" in name, WritesRecordsWithin.__abstractmethods__):
        monkeypatch.setattr(jobs.driver(), name, lambda *_, name=name, **__: calls.append(name), raising=False)

    jobs.batch([Note("one"), Burst("two")], allow_failures=True)
    shop.work()

    assert (calls, len(shop.noted)) == (["find_record"] * 2, 5)


def test_a_job_resumes_from_a_stored_record_of_format_1(jobs):
    @jobs.task("export", keep_result=60)
    def export():
        return current_job.step("rate", int), current_job.cursor("pages", start=None).value

    driver, text = jobs.driver(), (ROOT / "tests/stored/version-1/record.txt").read_text().strip()
    with time_machine.travel(1_700_000_000, tick=False):
        sent = jobs.dispatch(export(), id="0195a000-0000-7000-8000-000000000001")
        driver.write_record(driver.claim_record(pop_one(driver)), text, 60)

    assert jobs.find_job(sent).progress == Progress(4, 9, "rows")
    assert jobs.work_one().value == (7, (4, "d"))


def test_a_driver_without_records_rejects_results_and_steps(tmp_path):
    app, jobs = Flask("json", instance_path=str(tmp_path)), Jobs()
    app.config.update(SECRET_KEY="key", JOBS_DEFAULT="json", JOBS_CONNECTIONS={"json": {"driver": "json"}})
    jobs.extend("json", runpy.run_path(str(ROOT / "docs/examples/json_driver.py"))["JsonFileFactory"]())
    jobs.init_app(app)

    with app.app_context():
        with pytest.raises(CapabilityMissing, match="KeepsRecords"):
            jobs.dispatch(jobs.task("result", keep_result=60)(lambda: 1)())
        jobs.dispatch(jobs.task("steps")(lambda: current_job.step("a", int))())
        jobs.work_one().assert_failed_with(CapabilityMissing)
