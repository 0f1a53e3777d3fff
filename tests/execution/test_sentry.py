"""Events of the real Sentry SDK, collected by an in-memory transport."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from typing import Any

import pytest
import sentry_sdk
import sqlalchemy as sa
from sentry_sdk.envelope import Envelope
from sentry_sdk.integrations.dedupe import DedupeIntegration
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.integrations.sqlalchemy import SqlalchemyIntegration
from sentry_sdk.transport import Transport

from flask_jobs import job_failed
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop
from tests.support.stores import on

Events = list[dict[str, Any]]

TOKEN = "tok_93fa61c0"


@pytest.fixture(params=[logging.ERROR, None], ids=["log events", "no log events"])
def events(request: pytest.FixtureRequest) -> Iterator[Events]:
    captured: Events = []

    class InMemory(Transport):
        def capture_envelope(self, envelope: Any) -> None:
            if event := envelope.get_event():
                captured.append(event)

    integrations = [DedupeIntegration(), LoggingIntegration(event_level=request.param)]
    sentry_sdk.init(
        transport=InMemory(),
        integrations=integrations,
        default_integrations=False,
        attach_stacktrace=True,
        enable_backpressure_handling=False,
    )
    with sentry_sdk.isolation_scope():
        yield captured
    sentry_sdk.get_client().close()
    sentry_sdk.Scope.get_global_scope().set_client(None)


def test_each_permanent_failure_is_one_event_with_the_scope_of_its_job(
    jobs_shop: InProcessShop, events: Events
) -> None:
    def fail(user: str | None) -> None:
        if user:
            sentry_sdk.set_user({"id": user})
        raise LookupError

    sentry_sdk.set_tag("region", "eu")
    for name, user in (("first", "ada"), ("second", None)):
        jobs_shop.jobs.dispatch(jobs_shop.jobs.task(name, backoff=0)(fail)(user))
    jobs_shop.work()
    sentry_sdk.capture_message("afterwards")

    users = [(event["tags"].get("job"), event.get("user")) for event in events]
    assert users == [("first", {"id": "ada"}), ("second", None), (None, None)]
    assert events[0]["tags"]["region"] == "eu"
    assert events[0]["contexts"]["job"]["attempt"] == 3
    assert events[0]["exception"]["values"][0]["stacktrace"]["frames"][-1]["vars"] == {"user": "'ada'"}


@pytest.mark.parametrize("leftover", [None, "SELECT 1"])
def test_a_failure_is_reported_under_the_name_of_its_job(
    jobs_shop: InProcessShop, events: Events, leftover: str | None
) -> None:
    jobs_shop.jobs.dispatch(jobs_shop.jobs.task("divide", max_attempts=1)(lambda: 1 / 0)())
    sentry_sdk.Scope.get_current_scope().set_transaction_name(leftover)
    jobs_shop.work()

    assert [event.get("transaction") for event in events] == ["divide"]


def test_sensitive_values_appear_in_no_event(jobs_shop: InProcessShop, events: Events) -> None:
    def hook(error: BaseException, card: str) -> None:
        sentry_sdk.capture_message(f"gave up on {card}")

    def receiver(sender: object, error: BaseException, **details: object) -> None:
        sentry_sdk.capture_exception(error)

    @jobs_shop.jobs.task("charge", sensitive=["card"], max_attempts=1, failed=hook)
    def charge(card: str) -> None:
        derived = card.upper()
        sentry_sdk.add_breadcrumb(message=f"GET /cards/{card}")
        sentry_sdk.set_extra("reply", {card: [OSError(card), len(derived)]})
        sentry_sdk.capture_message(f"charging {card}")
        raise RuntimeError(f"declined {card}") from OSError(card)

    jobs_shop.jobs.dispatch(charge(TOKEN))
    with job_failed.connected_to(receiver):
        jobs_shop.work()

    assert TOKEN not in json.dumps(events).lower()
    assert [event["tags"]["job"] for event in events] == ["charge"] * 3
    assert events[-1]["exception"]["values"][-1]["value"] == "declined [hidden]"


def test_a_job_that_cannot_be_decoded_is_reported_without_its_arguments(
    jobs_shop: InProcessShop, events: Events
) -> None:
    charge = jobs_shop.jobs.task("charge", sensitive=["card"])(lambda card: None)
    jobs_shop.jobs.dispatch(charge(TOKEN))
    charge.job.version = 2
    jobs_shop.jobs.upcast("charge", 1)(lambda fields: int(fields["card"]))
    jobs_shop.work()

    assert len(events) == 1
    assert TOKEN not in json.dumps(events)


class QueueingTransport(Transport):
    """Like the SDK's transport, drops envelopes while its queue is full. Flushing sends the queue."""

    def __init__(self) -> None:
        super().__init__()
        self.queue: list[Any] = []
        self.sent: list[Any] = []
        self.size = 1_000

    def capture_envelope(self, envelope: Any) -> None:
        if self.is_healthy():
            self.queue.append(envelope)

    def is_healthy(self) -> bool:
        return len(self.queue) < self.size

    def flush(self, *_: Any, **__: Any) -> None:
        while self.queue:
            self.sent.append(self.queue.pop(0))


@pytest.fixture
def tracing() -> Iterator[QueueingTransport]:
    if sentry_sdk.VERSION.startswith("2."):
        pytest.skip("sentry-sdk 2 sends no spans outside a transaction")
    transport = QueueingTransport()
    sentry_sdk.init(
        transport=transport,
        traces_sample_rate=1.0,
        integrations=[SqlalchemyIntegration()],
        default_integrations=False,
        enable_backpressure_handling=False,
    )
    yield transport
    sentry_sdk.get_client().close()
    sentry_sdk.Scope.get_global_scope().set_client(None)


def list_spans(transport: QueueingTransport) -> list[dict[str, Any]]:
    sentry_sdk.flush()
    items = [item for envelope in transport.sent for item in envelope.items if item.type == "span"]
    return [span for item in items for span in item.payload.json["items"]]


def sent_spans(transport: QueueingTransport) -> dict[str, Any]:
    return {span["name"]: span for span in list_spans(transport)}


def test_the_queries_of_a_job_are_children_of_one_span(jobs_shop: InProcessShop, tracing: QueueingTransport) -> None:
    jobs_shop.jobs.dispatch(jobs_shop.jobs.task("report")(lambda: jobs_shop.session.execute(sa.text("SELECT 42")))())
    jobs_shop.work()

    spans = sent_spans(tracing)
    assert spans["SELECT 42"]["parent_span_id"] == spans["report"]["span_id"]


def test_the_queries_at_startup_are_children_of_one_span(jobs_shop: InProcessShop, tracing: QueueingTransport) -> None:
    jobs_shop.app.test_cli_runner().invoke(jobs_cli, ["work", "--in-process", "--stop-when-empty"])

    spans = sent_spans(tracing)
    assert spans["PRAGMA journal_mode = WAL"]["parent_span_id"] == spans["flask jobs work"]["span_id"]


@on("sqlite", "postgresql", "mariadb")
@pytest.mark.parametrize("check", ["prepare", "problems"])
def test_a_schema_check_is_one_trace(shop: InProcessShop, tracing: QueueingTransport, check: str) -> None:
    driver = shop.driver()
    sentry_sdk.flush()
    tracing.sent.clear()

    getattr(driver, check)()

    spans = list_spans(tracing)
    assert [span["name"] for span in spans if span["is_segment"]] == ["flask_jobs schema check"]
    assert len(spans) > 1


def test_a_schema_check_adds_no_span_to_a_trace_of_the_app(
    jobs_shop: InProcessShop, tracing: QueueingTransport
) -> None:
    with sentry_sdk.start_span(name="request") as request:
        jobs_shop.driver().prepare()

    assert {span["parent_span_id"] for span in list_spans(tracing) if not span["is_segment"]} == {request.span_id}


def test_failure_is_sent_even_if_the_transport_queue_is_full_of_spans(
    jobs_shop: InProcessShop, tracing: QueueingTransport
) -> None:
    jobs_shop.jobs.dispatch(jobs_shop.jobs.task("divide", max_attempts=1)(lambda: 1 / 0)())
    tracing.queue += [Envelope()] * tracing.size
    jobs_shop.work()
    sentry_sdk.flush()

    assert [event["transaction"] for envelope in tracing.sent if (event := envelope.get_event())] == ["divide"]
