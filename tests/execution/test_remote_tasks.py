"""A remote task can be dispatched, but only the service that has its code runs it."""

from __future__ import annotations

import json
from contextlib import ExitStack
from datetime import timedelta

import pytest
from flask import Flask

from flask_jobs import InvalidArgument, Jobs
from flask_jobs.cli import jobs_cli
from tests.support.apps import Order
from tests.support.stores import command


class Service:
    """An app with the tasks `scan` and `note`. All services of a test share one store."""

    def __init__(self, folder, *, remote, scan_options, config):
        self.app = Flask("service", instance_path=str(folder))
        connections = {"database": {"url": f"sqlite:///{folder}/jobs.sqlite", "clock": "local"}}
        self.app.config.update(SECRET_KEY="not a secret", JOBS_CONNECTIONS=connections, **config)
        self.jobs = Jobs(self.app)
        self.ran = []

        @self.jobs.task("scan", remote=remote, max_attempts=1, **scan_options)
        def scan(filename: str = "a.pdf"):
            self.ran.append(filename)

        @self.jobs.task("note")
        def note():
            self.ran.append("note")

        self.scan = scan
        self.note = note

    def dispatch(self, job, **options):
        with self.app.app_context():
            return self.jobs.dispatch(job, **options)

    def work_one(self, *queues):
        with self.app.app_context():
            return self.jobs.work_one(*queues)

    def invoke(self, *arguments):
        with self.app.app_context():
            result = self.app.test_cli_runner().invoke(jobs_cli, arguments)
        assert result.exit_code == 0, result.output
        return result

    def work(self, queues):
        return self.invoke("work", "--in-process", "--stop-when-empty", f"--queue={queues}")

    def close(self):
        with self.app.app_context():
            self.jobs.close()


@pytest.fixture
def open_service(tmp_path):
    def open_(*, remote=True, config=None, **scan_options):
        service = Service(tmp_path, remote=remote, scan_options=scan_options, config=config or {})
        stack.callback(service.close)
        with service.app.app_context():
            service.jobs.driver().prepare()
        return service

    with ExitStack() as stack:
        yield open_


def test_a_remote_job_outlasts_any_number_of_fetches_and_keeps_its_only_attempt(open_service, travel):
    sender = open_service(retry_until=60, max_releases=1)
    sender.dispatch(sender.scan("a.pdf"))

    for _ in range(25):
        result = sender.work_one()
        assert 0.5 <= result.delay <= 30
        assert sender.work_one() is None
        travel(31)

    scanner = open_service(remote=False, max_releases=1)
    scanner.work_one().assert_done()
    assert (sender.ran, scanner.ran) == ([], ["a.pdf"])


def test_a_job_stored_under_an_alias_is_remote_too(open_service):
    sender = open_service(aliases=["old-scan"])
    other = open_service()
    other.dispatch(other.jobs.task("old-scan")(lambda: None)())

    sender.work_one().assert_released()


@pytest.mark.parametrize(("queue", "served"), [(None, "default"), (None, "*"), ("antivirus", "antivirus,default")])
def test_a_worker_releases_a_remote_job_and_runs_the_next(open_service, queue, served):
    sender = open_service(queue=queue)
    job_id = sender.dispatch(sender.scan()).id
    sender.dispatch(sender.note())

    sender.work(served)

    assert sender.ran == ["note"]
    assert "only another service runs" in " ".join(sender.invoke("show", job_id).output.split())


def test_the_wildcard_leaves_out_a_queue_of_remote_tasks(open_service):
    sender = open_service(queue="antivirus")
    job_id = sender.dispatch(sender.scan()).id
    sender.dispatch(sender.note(), queue="other")

    sender.work("*")

    assert sender.ran == ["note"]
    with sender.app.app_context():
        assert not sender.jobs.driver().find_in_store(job_id).history


def test_the_wildcard_serves_a_queue_that_a_local_schedule_shares(open_service):
    sender = open_service(queue="antivirus")
    sender.jobs.schedule("0 0 29 2 *", job=sender.note, queue="antivirus")
    sender.dispatch(sender.note(), queue="antivirus")

    sender.work("*")

    assert "note" in sender.ran


def test_a_chain_continues_after_the_other_service_has_run_its_job(open_service, travel):
    sender = open_service()
    with sender.app.app_context():
        sender.jobs.chain([sender.scan(), sender.note()])

    sender.work_one().assert_released()
    assert sender.work_one() is None
    travel(2)
    open_service(remote=False).work_one().assert_done()
    sender.work_one().assert_done()

    assert sender.ran == ["note"]


@pytest.mark.parametrize("remote", [True, False])
def test_check_asks_to_serve_only_the_queues_of_local_jobs(open_service, remote):
    sender = open_service(remote=remote, queue="antivirus", timeout=600, config={"JOBS_POOLS": {"main": {}}})
    sender.jobs.schedule("0 7 * * *", job=sender.scan)

    warnings = json.loads(sender.invoke("check", "--json").stdout).get("warnings", [])

    assert {warning["check"] for warning in warnings} == (set() if remote else {"grace", "unserved-queue"})


def test_drain_leaves_a_remote_job_queued(open_service):
    sender = open_service(queue="antivirus", config={"JOBS_POOLS": {"main": {}}, "TESTING": True})

    with sender.app.app_context(), sender.jobs.fake() as fake:
        sender.jobs.dispatch(sender.scan("b.pdf"))
        sender.jobs.dispatch(sender.note())

        assert [result.name for result in fake.drain(travel=True)] == ["note"]
        fake.assert_pushed(sender.scan("b.pdf"))


@pytest.mark.parametrize(
    "run",
    [
        lambda sender: sender.scan.call("a.pdf"),
        lambda sender: sender.scan().handle(),
        lambda sender: sender.jobs.run(sender.scan()),
        lambda sender: sender.jobs.dispatch(sender.scan(), connection="sync"),
    ],
    ids=["call", "handle", "run", "sync"],
)
def test_running_a_remote_task_in_place_raises(open_service, run):
    sender = open_service(failed=lambda error, filename: sender.ran.append("failed"))

    with sender.app.app_context(), pytest.raises(InvalidArgument, match="'scan' is remote"):
        run(sender)

    assert sender.ran == []


def test_check_and_the_start_line_count_jobs_and_schedules(open_service):
    service = open_service()
    assert "Found 2 jobs and 0 schedules." in service.invoke("check").stderr
    service.jobs.schedule("0 0 29 2 *", job=service.note)

    document = json.loads(service.invoke("check", "--json").stdout)

    assert (document["jobs"], document["schedules"]) == (2, 1)
    assert "queues default. Found 2 jobs and 1 schedule.\n" in service.work("default").stderr


def test_a_worker_suggests_only_queues_that_it_does_not_serve(open_service):
    service = open_service()
    service.dispatch(service.note(), queue="send-sms-tasks", delay=3600)

    assert "Did you mean 'send-sms-tasks'?" in service.work("send-email-tasks").stderr
    assert "Did you mean" not in service.work("send-sms-tasks,send-email-tasks").stderr


def test_the_warning_about_the_default_queue_says_how_to_silence_it(open_service):
    config = {"JOBS_POOLS": {"main": {"queue": "mail"}}}

    assert "add 'unserved-queue' to JOBS_SILENCED_CHECKS" in open_service(config=config).invoke("check").stdout
    silenced = open_service(queue="antivirus", config={**config, "JOBS_SILENCED_CHECKS": ["unserved-queue"]})
    assert silenced.invoke("check").stdout == "No problems found.\n"


def test_this_app_reads_the_rows_of_a_remote_schedule(shop):
    @shop.jobs.schedule("@yearly", for_each=Order)
    @shop.jobs.task("audit", queue="auditors", remote=True)
    def audit(order: Order): ...

    shop.session.add(Order())
    shop.session.commit()
    with shop.jobs.fake() as fake:
        fake.travel(timedelta(days=366))
        fake.drain(raise_errors=True)

        fake.assert_pushed_on("auditors", audit)
    assert shop.jobs.registry.job_class("schedule:audit").queue is None


def test_the_queue_of_a_remote_schedule_is_only_that_of_its_rows(shop):
    @shop.jobs.schedule("@yearly", for_each=Order, queue="auditors")
    @shop.jobs.task("audit", remote=True)
    def audit(order: Order): ...

    shop.session.add(Order())
    shop.session.commit()
    with shop.jobs.fake() as fake:
        command(shop, "schedules", "run", "audit")
        fake.drain(queue="default", raise_errors=True)

        fake.assert_pushed_on("auditors", audit)


def test_the_wildcard_serves_the_default_queue_even_if_only_a_remote_task_declares_it(open_service):
    sender = open_service()
    sender.note.job.queue = "mail"
    sender.dispatch(sender.note(), queue="default")

    sender.work("*")

    assert sender.ran == ["note"]


@pytest.mark.parametrize(("queue", "expected"), [(None, ["remote-queue"]), ("antivirus", [])])
def test_check_warns_of_a_queue_that_remote_and_local_jobs_share(open_service, queue, expected):
    document = json.loads(open_service(queue=queue).invoke("check", "--json").stdout)

    assert [warning["check"] for warning in document.get("warnings", [])] == expected
