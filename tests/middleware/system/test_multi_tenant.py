"""The code of the guide to multi-tenant apps, and the deploy guide's commands for a production dump."""

import re
import shlex
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest

from tests.docs.pages import ROOT
from tests.support.crm import ACME, BIRCH, ISOLATIONS, Crm, running_crm
from tests.support.processes import wait_until

pytestmark = pytest.mark.timeout(300)

# The guide's concurrency limit.
LIMIT = 4


@pytest.fixture
def crm(request, tmp_path, monkeypatch):
    with running_crm(tmp_path, monkeypatch, getattr(request, "param", "shared tables")) as crm:
        yield crm


def update_customer(crm, customer_id, **values):
    with crm.acting_as(customer_id) as customer:
        for name, value in values.items():
            setattr(customer, name, value)
        crm.db.session.commit()


def list_numbers(crm, customer_id):
    return [event["number"] for event in crm.remote.find_bodies(f"/{customer_id}")]


@pytest.mark.parametrize("crm", ISOLATIONS, indirect=True)
def test_a_flood_delays_another_customer_by_a_few_jobs_and_is_cancelled_with_its_customer(crm):
    remote = crm.remote
    remote.is_holding = True
    update_customer(crm, ACME, lookups_per_minute=100_000)
    crm.import_contacts(ACME, 3_000)
    crm.start_worker("--backoff=1")
    crm.start_worker("--backoff=1")

    def finish_one_job():
        """Let only one worker advance at a time, so that the count does not depend on their speed."""
        remote.held.get().set()
        wait_until(lambda: remote.held.qsize() == 2, what="both workers to be in a call")

    wait_until(lambda: remote.held.qsize() == 2, what="the flood to use both workers", within=120)
    for _ in range(10):
        finish_one_job()
    started_before = len(remote.calls)
    crm.import_contacts(BIRCH, 1)
    for _ in range(LIMIT + 2):
        finish_one_job()

    assert {"email": f"0@{BIRCH}.example"} in remote.find_bodies("/directory")[started_before:]

    crm.dispatch_events(ACME, 3)
    assert crm.log_in(ACME).delete("/account").status_code == 204
    started_before = len(remote.calls)
    remote.stop_holding()
    crm.import_contacts(BIRCH, 1)
    wait_until(lambda: crm.count_jobs(BIRCH, outcome="succeeded") == 2)
    wait_until(lambda: crm.count_jobs(ACME, state="running") + crm.count_jobs(ACME, state="waiting") == 0, interval=0.3)

    assert [call.body for call in remote.calls[started_before:]] == [{"email": f"0@{BIRCH}.example"}]
    assert crm.count_jobs(ACME, outcome="cancelled") > 2_950
    assert crm.count_jobs(ACME, state="failed") == 0


@pytest.mark.parametrize("crm", ISOLATIONS[1:], indirect=True)
def test_jobs_see_only_their_customers_rows_before_and_after_a_commit_and_from_a_schedule(crm):
    probes = []
    for customer_id in (ACME, BIRCH):
        update_customer(crm, customer_id, report_cron="0 0 29 2 *")
        crm.import_contacts(customer_id, 1)
    for customer_id in (ACME, BIRCH) * 10:
        with crm.acting_as(customer_id):
            contact = crm.db.session.query(crm.names["Contact"]).one()
            probes.append((contact.email, crm.jobs.dispatch(crm.names["probe"](contact))))
    crm.run_command("schedules", "run", "reports.start")
    crm.start_worker("--threads=2")

    with crm.app.app_context():
        for email, probe in probes:
            assert crm.jobs.find_job(probe, wait=120).value == [[email], email, [email]]
    for customer_id in (ACME, BIRCH):
        reports = wait_until(lambda path=f"/{customer_id}": crm.remote.find_bodies(path))
        assert reports == [{"type": "report", "contacts": 1}]
    assert re.findall(r".* (?:WARNING|ERROR) .*", (crm.folder / "workers.log").read_text()) == []


@pytest.mark.parametrize("crm", ["row-level security"], indirect=True)
def test_a_job_without_its_customer_is_discarded_under_row_level_security(crm):
    with crm.acting_as(ACME):
        contact = crm.names["Contact"](customer_id=ACME, email="ada@example.org")
        crm.db.session.add(contact)
        crm.db.session.commit()
        crm.db.session.refresh(contact)
    with crm.app.app_context():
        dispatched = crm.jobs.dispatch(crm.names["enrich"](contact))
        crm.jobs.work_one()

        assert crm.jobs.find_job(dispatched).outcome == "skipped"
    assert crm.remote.calls == []


@pytest.mark.parametrize("crm", ["database per tenant"], indirect=True)
def test_a_dispatch_follows_the_transaction_in_a_customers_database(crm):
    with crm.acting_as(ACME):
        for end, status in [(crm.db.session.rollback, "discarded"), (crm.db.session.commit, "pushed")]:
            contact = crm.names["Contact"](customer_id=ACME, email="ada@example.org")
            crm.db.session.add(contact)
            crm.db.session.flush()
            dispatched = crm.jobs.dispatch(crm.names["enrich"](contact))
            assert dispatched.status.value == "deferred"
            end()
            assert dispatched.status.value == status


def test_each_customer_has_its_own_rate_limit_and_report_time(crm):
    with crm.app.app_context(), crm.jobs.fake() as fake:
        fake.travel(datetime(2030, 1, 7, 7, 59, tzinfo=UTC))
        update_customer(crm, ACME, lookups_per_minute=2, report_cron="0 9 * * *", timezone="Europe/Berlin")
        update_customer(crm, BIRCH, report_cron="0 9 * * *", timezone="Europe/London")
        crm.import_contacts(ACME, 10)
        crm.import_contacts(BIRCH, 5)
        fake.drain()
        assert len(crm.remote.find_bodies("/directory")) == 2 + 5

        fake.travel(60)
        fake.drain()
        assert len(crm.remote.find_bodies("/directory")) == 4 + 5
        assert crm.remote.find_bodies(f"/{ACME}") == [{"type": "report", "contacts": 10}]
        assert crm.remote.find_bodies(f"/{BIRCH}") == []


def test_a_webhook_is_retried_for_hours_and_holds_up_only_its_customers_events(crm):
    crm.remote.broken_paths.add(f"/{ACME}")
    with crm.app.app_context(), crm.jobs.fake() as fake:
        first, *_ = crm.dispatch_events(ACME, 3)
        crm.dispatch_events(BIRCH, 3)
        fake.drain()
        assert list_numbers(crm, BIRCH) == [0, 1, 2]

        waited = timedelta()
        while crm.jobs.find_job(first).state != "failed":
            waited += timedelta(minutes=1)
            fake.travel(60)
            fake.drain()

    assert round(waited / timedelta(hours=1)) == 14
    assert list_numbers(crm, ACME) == [0] * 8
    assert {call.webhook_id for call in crm.remote.calls if call.path == f"/{ACME}"} == {str(first)}


def test_retrying_a_failed_webhook_delivers_the_events_behind_it_in_order(crm):
    crm.remote.broken_paths.add(f"/{ACME}")
    first, *_ = crm.dispatch_events(ACME, 5)
    with crm.app.app_context():
        for _ in range(7):
            crm.jobs.work_one("webhooks")
            crm.run_command("run-now", str(first))
        crm.jobs.work_one("webhooks")
        assert crm.jobs.find_job(first).state == "failed"
    assert str(first) in crm.run_command("list", "--tag", f"customer:{ACME}", "--json")
    crm.remote.broken_paths.clear()
    crm.run_command("retry", str(first))
    crm.start_worker("--threads=4")
    wait_until(lambda: crm.count_jobs(ACME, outcome="succeeded") == 5, within=120, interval=0.1)

    assert list_numbers(crm, ACME) == [0] * 8 + [0, 1, 2, 3, 4]


@pytest.fixture
def staging(crm, monkeypatch):
    """The app with another key, on a database in which production has left jobs."""
    update_customer(crm, ACME, report_cron="* * * * *")
    crm.import_contacts(ACME, 10)
    crm.dispatch_events(ACME, 3)
    monkeypatch.setenv("FLASK_SECRET_KEY", "staging")
    with ExitStack() as stack:
        yield Crm(crm.folder, crm.remote, stack)


def test_another_secret_key_keeps_the_jobs_of_a_dump_from_running(staging):
    with staging.app.app_context():
        assert staging.jobs.work_one("default") is not None
        assert staging.jobs.work_one("webhooks") is not None

    assert staging.remote.calls == []


def test_the_deploy_guides_commands_disarm_a_dump_and_leave_staging_usable(staging):
    section = (ROOT / "docs/guides/deploying.md").read_text("utf-8").partition("## Staging\n")[2]
    commands = re.findall(r"^flask --app shop jobs (.+)", section, re.MULTILINE)
    status, _, _, schedules, _ = (staging.run_command(*shlex.split(command, comments=True)) for command in commands)

    assert "webhooks" in status
    assert "reports.start" in schedules
    assert staging.count_jobs(ACME, state="waiting") == 0
    assert "paused" in staging.run_command("schedules")

    staging.import_contacts(ACME, 1)
    staging.dispatch_events(ACME, 1)
    staging.start_worker()
    wait_until(lambda: staging.count_jobs(ACME, outcome="succeeded") == 2, within=120, interval=0.1)
    assert [call.body for call in staging.remote.calls] == [{"email": f"0@{ACME}.example"}, {"number": 0}]
