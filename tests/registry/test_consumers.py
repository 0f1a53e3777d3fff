"""Declaring message consumers."""

import pytest
from flask import Flask

from flask_jobs import ConfigurationError, InvalidArgument, Jobs, Message
from flask_jobs.operations.checks.jobs import check_consumers


def test_consumer_is_a_task_named_after_its_queue():
    jobs = Jobs()

    @jobs.consumer("uploads", connection="events", timeout=5)
    def take_upload(message: Message) -> str:
        return message.text

    assert jobs.registry.name_of(take_upload) == "consumer:uploads"
    assert (take_upload.job.queue, take_upload.job.connection, take_upload.job.timeout) == ("uploads", "events", 5)
    assert take_upload.call(Message("a")) == "a"


def test_second_consumer_for_a_queue_is_rejected():
    jobs = Jobs()

    @jobs.consumer("uploads")
    def take_upload(message: Message) -> None: ...

    with pytest.raises(ConfigurationError, match=r"take_upload and .*take_other"):

        @jobs.consumer("uploads", name="other")
        def take_other(message: Message) -> None: ...


@pytest.mark.parametrize(("connection", "found"), [("rabbit", 0), ("database", 1), (None, 1), ("nowhere", 1)])
def test_check_reports_a_consumer_without_a_broker(connection, found):
    app = Flask("shop")
    app.config["JOBS_CONNECTIONS"] = {"rabbit": {"driver": "rabbitmq", "store": "database"}}
    jobs = Jobs(app)

    @jobs.consumer("uploads", connection=connection)
    def take_upload(message: Message) -> None: ...

    findings = list(check_consumers(app.extensions["flask_jobs"]))

    assert [finding.subject for finding in findings] == ["consumer:uploads"] * found


def without_annotation(message): ...


def with_more(message: Message, more: int) -> None: ...


@pytest.mark.parametrize("function", [without_annotation, with_more, Message])
def test_consumer_with_an_invalid_signature_is_rejected(function):
    with pytest.raises(InvalidArgument, match="message"):
        Jobs().consumer("uploads")(function)
