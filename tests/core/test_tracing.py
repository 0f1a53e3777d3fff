"""OpenTelemetry spans for dispatches and jobs."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from flask_jobs import ConfigurationError, ConnectionLost, JobStopped, current_job
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, Note

Spans = Callable[[], dict[str, list[ReadableSpan]]]


@pytest.fixture(scope="module")
def exporter() -> Iterator[InMemorySpanExporter]:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with pytest.MonkeyPatch.context() as patch:
        # The public API sets the provider once per process, which would trace the jobs of all later tests.
        patch.setattr(trace, "_TRACER_PROVIDER", provider)
        yield exporter


@pytest.fixture
def spans(exporter: InMemorySpanExporter) -> Iterator[Spans]:
    """Returns the spans that have ended, by name."""

    def spans() -> dict[str, list[ReadableSpan]]:
        found: dict[str, list[ReadableSpan]] = {}
        for span in exporter.get_finished_spans():
            found.setdefault(span.name, []).append(span)
        return found

    exporter.clear()
    yield spans
    exporter.clear()


def test_attempt_has_its_own_trace_linked_to_the_dispatch(jobs_shop: InProcessShop, spans: Spans) -> None:
    with trace.get_tracer("shop").start_as_current_span("request") as request:
        dispatched = jobs_shop.jobs.dispatch(Note("one"), queue="default")
    jobs_shop.work()

    (dispatch,), (run,) = spans()["dispatch note"], spans()["run note"]
    assert dispatch.kind is SpanKind.PRODUCER
    assert dispatch.parent == request.get_span_context()
    assert run.kind is SpanKind.CONSUMER
    assert run.parent is None
    assert [link.context.span_id for link in run.links] == [dispatch.context.span_id]
    assert run.context.trace_id != dispatch.context.trace_id
    assert run.status.status_code is StatusCode.UNSET
    assert dict(run.attributes or {}) == {
        "messaging.system": "flask_jobs",
        "messaging.system.name": "flask_jobs",
        "messaging.operation.name": "run",
        "messaging.operation.type": "process",
        "messaging.destination.name": "default",
        "messaging.message.id": dispatched.id,
        "flask_jobs.job.name": "note",
        "flask_jobs.job.attempt": 1,
        "flask_jobs.outcome": "done",
    }


def test_attempts_may_join_the_trace_of_the_dispatch(open_shop: Any, spans: Spans) -> None:
    shop = open_shop(JOBS_TRACE="parent")
    with shop.context():
        shop.jobs.dispatch(Note("one"))
        shop.work()

    (dispatch,), (run,) = spans()["dispatch note"], spans()["run note"]
    assert run.parent is not None
    assert (run.parent.trace_id, run.parent.span_id) == (dispatch.context.trace_id, dispatch.context.span_id)
    assert not run.links


def test_job_inherits_baggage_and_its_spans_are_children_of_the_attempt(jobs_shop: InProcessShop, spans: Spans) -> None:
    seen: list[object] = []

    def body() -> None:
        seen.append(baggage.get_baggage("customer"))
        trace.get_tracer("shop").start_span("query").end()

    token = context.attach(baggage.set_baggage("customer", "ada"))
    jobs_shop.jobs.dispatch(jobs_shop.jobs.task("task")(body)())
    context.detach(token)
    jobs_shop.work()

    assert seen == ["ada"]
    assert spans()["query"][0].parent == spans()["run task"][0].context


def test_the_trace_of_a_waiting_job_can_be_looked_up(open_shop: Any, spans: Spans) -> None:
    shop = open_shop(JOBS_TRACE_URL="https://traces.example/{trace}")
    with shop.context():
        job_id = shop.jobs.dispatch(Note("one")).id
    (dispatch,) = spans()["dispatch note"]
    trace_id = trace.format_trace_id(dispatch.context.trace_id)

    def show(*options: str) -> str:
        return str(shop.app.test_cli_runner(env={"COLUMNS": "200"}).invoke(jobs_cli, ["show", job_id, *options]).output)

    assert f"https://traces.example/{trace_id}\n" in show()
    assert f'"trace": "{trace_id}"' in show("--json")


def test_errors_and_releases_are_recorded_on_the_span(jobs_shop: InProcessShop, spans: Spans) -> None:
    def body() -> None:
        if current_job.attempt == 1:
            current_job.release(0)
        raise ValueError("broken")

    jobs_shop.jobs.dispatch(jobs_shop.jobs.task("task", max_attempts=2)(body)())
    jobs_shop.work()

    released, failed = spans()["run task"]
    assert (released.attributes or {})["flask_jobs.outcome"] == "released"
    assert [event.name for event in released.events] == ["put back"]
    assert released.status.status_code is StatusCode.UNSET
    assert (failed.attributes or {})["error.type"] == "ValueError"
    assert [event.name for event in failed.events] == ["exception"]
    assert (failed.status.status_code, failed.status.description) == (StatusCode.ERROR, "ValueError: broken")


class Rejected(ExceptionGroup[Exception]):
    pass


@pytest.mark.parametrize("sensitive", [(), ("row",)])
@pytest.mark.parametrize(
    ("group", "name", "message"),
    [(ExceptionGroup, "ValueError", "bad {}"), (Rejected, "Rejected", "invalid (2 sub-exceptions)")],
)
def test_only_a_built_in_group_is_recorded_as_the_error_inside(
    jobs_shop: InProcessShop, spans: Spans, group: Any, name: str, message: str, sensitive: tuple[str, ...]
) -> None:
    @jobs_shop.jobs.task("import", max_attempts=1, sensitive=sensitive)
    def import_row(row: str) -> None:
        raise ExceptionGroup("tasks", [group("invalid", [ValueError(f"bad {row}"), KeyError(row)])])

    jobs_shop.jobs.dispatch(import_row("open-sesame"))
    jobs_shop.work()

    (run,) = spans()["run import"]
    shown = "[hidden]" if sensitive else "open-sesame"
    recorded = run.events[0].attributes or {}
    assert (run.attributes or {})["error.type"] == name
    assert run.status.description == f"{name}: {message.format(shown)}"
    assert str(recorded["exception.type"]).endswith(name)
    assert f"KeyError: '{shown}'" in str(recorded["exception.stacktrace"])
    assert ("open-sesame" in run.to_json()) is not bool(sensitive)


def test_job_with_an_invalid_signature_has_no_span_links(jobs_shop: InProcessShop, spans: Spans) -> None:
    jobs_shop.jobs.dispatch(Note("one"))
    jobs_shop.session.execute(sa.text("UPDATE flask_jobs SET body = replace(body, 'one', 'two')"))
    jobs_shop.session.commit()
    jobs_shop.work()

    (run,) = spans()["run note"]
    assert not run.links
    assert (run.attributes or {})["error.type"] == "MalformedEnvelope"


def test_tracing_can_be_turned_off(open_shop: Any, spans: Spans) -> None:
    shop = open_shop(JOBS_TRACE=False)
    with shop.context():
        shop.jobs.dispatch(Note("one"))
        shop.work()

    assert not spans()


@pytest.mark.parametrize("setting", [{"JOBS_TRACE": "child"}, {"JOBS_TRACE_URL": "https://traces.example/"}])
def test_invalid_trace_settings_are_rejected(open_shop: Any, setting: dict[str, str]) -> None:
    with pytest.raises(ConfigurationError, match=next(iter(setting))):
        open_shop(**setting)


SCRIPT = """
import sys
from flask import Flask
from flask_jobs import Jobs
from flask_jobs.cli import jobs_cli

app = Flask("shop")
app.config.update(SECRET_KEY="not a secret", JOBS_CONNECTIONS={"database": {"url": f"sqlite:///{sys.argv[1]}"}})
jobs = Jobs(app)
with app.app_context():
    jobs.dispatch(jobs.task("task")(lambda: print("ran"))())
app.test_cli_runner().invoke(jobs_cli, ["work", "--in-process", "--stop-when-empty"])
with app.app_context():
    print(jobs.driver().size("default").ready)
extras = ("opentelemetry", "prometheus", "flask_jobs.tracing", "flask_jobs.operations.health.exposition")
print([name for name in sys.modules if name.startswith(extras)])
"""


@pytest.mark.ci
def test_dispatch_and_worker_do_not_import_unused_extras(tmp_path: Path) -> None:
    command = [sys.executable, "-c", SCRIPT, str(tmp_path / "jobs.db")]
    ran = subprocess.run(command, capture_output=True, text=True, check=True)

    assert ran.stdout.splitlines() == ["0", "[]"]


def test_span_redacts_sensitive_values_in_error_messages(jobs_shop: InProcessShop, spans: Spans) -> None:
    @jobs_shop.jobs.task("login", sensitive=("password",))
    def login(password: str) -> None:
        raise PermissionError(f"rejected {password}")

    jobs_shop.jobs.dispatch(login("open-sesame"))
    jobs_shop.work()

    (run,) = spans()["run login"]
    assert run.status.description == "PermissionError: rejected [hidden]"
    assert "open-sesame" not in run.to_json()


def test_a_failed_dispatch_has_an_error_span(
    open_shop: Callable[..., InProcessShop], spans: Spans, tmp_path: Path
) -> None:
    shop = open_shop(JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": {"url": f"unix://{tmp_path}/none"}})

    with shop.context(), pytest.raises(ConnectionLost):
        shop.jobs.dispatch(Note("one"))

    (dispatch,), (send,) = spans()["dispatch note"], spans()["send note"]
    assert send.parent.span_id == dispatch.context.span_id
    assert (send.status.status_code, send.attributes["error.type"]) == (StatusCode.ERROR, "ConnectionLost")


def test_a_lost_acknowledgement_has_an_error_span(jobs_shop: InProcessShop, spans: Spans) -> None:
    @jobs_shop.jobs.task("vanish")
    def vanish() -> None:
        with jobs_shop.engine.begin() as connection:
            connection.execute(sa.text("DELETE FROM flask_jobs"))

    jobs_shop.jobs.dispatch(vanish())
    jobs_shop.work()

    (ack,) = spans()["ack vanish"]
    assert (ack.status.status_code, ack.attributes["error.type"]) == (StatusCode.ERROR, "settlement_lost")


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_a_stop_is_an_error_but_a_cancellation_is_not(
    jobs_shop: InProcessShop, spans: Spans, is_cancelled: bool
) -> None:
    jobs = jobs_shop.jobs

    @jobs.task("unwanted")
    def unwanted() -> None:
        assert jobs.cancel(current_job.id, running=True) if is_cancelled else jobs.stop(current_job.id)
        raise JobStopped

    jobs.dispatch(unwanted())
    jobs.work_one()

    (run,) = spans()["run unwanted"]
    assert run.status.is_ok is is_cancelled
    assert ((run.attributes or {})["flask_jobs.outcome"] == "cancelled") is is_cancelled
