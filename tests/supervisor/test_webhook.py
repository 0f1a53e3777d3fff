"""`JOBS_ALERT_URL`, against an endpoint on the loopback interface."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from queue import SimpleQueue
from urllib.request import Request, urlopen

import pytest
import sentry_sdk
from flask import Flask
from sentry_sdk.integrations.stdlib import StdlibIntegration
from sentry_sdk.transport import Transport

from flask_jobs import Jobs, finding_opened
from flask_jobs.app_state import BoundConnection, current_state
from flask_jobs.cli import jobs_cli
from flask_jobs.supervisor.leader import LeaderTasks


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        assert self.headers["Content-Type"] == "application/json"
        self.server.posts.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.server.may_respond.wait(30)
        if (status := self.server.statuses.pop(0) if self.server.statuses else 200) is None:
            self.wfile.write(self.path.encode())  # not HTTP
            return
        self.send_response(status, self.path)
        self.send_header("Location", self.path)
        self.end_headers()
        self.wfile.write(self.server.body)

    def log_message(self, *args):
        pass


@pytest.fixture
def endpoint(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.posts, server.statuses, server.may_respond = SimpleQueue(), [], threading.Event()
        server.body = b""
        server.may_respond.set()
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.may_respond.set()
        server.shutdown()


def create_app(folder, url):
    app = Flask("shop", instance_path=str(folder))
    app.config.update(SECRET_KEY="key", JOBS_ALERT_URL=url)
    app.jobs = Jobs(app)
    return app


@pytest.fixture
def bound(endpoint, tmp_path):
    with create_app(tmp_path, f"http://127.0.0.1:{endpoint.server_port}/hooks/s3cret").app_context():
        state = current_state()
        driver = state.connections.driver("database")
        yield BoundConnection(state, state.connections.settings(None), driver)
        driver.close()


def alert(bound, problem, *, is_follow_up=False):
    bound.events.of_connection.finding_opened("store", None, problem, "Fix it.", key="k", is_follow_up=is_follow_up)


def next_text(endpoint):
    return endpoint.posts.get(timeout=30)["text"].removeprefix("```\n").removesuffix("\n```")


def test_the_leader_posts_a_finding(bound, endpoint, monkeypatch):
    monkeypatch.setattr("flask_jobs.supervisor.leader.ROUND_EVERY", 0.01)
    jobs = bound.state.app.jobs
    divide = jobs.task("divide", max_attempts=1)(lambda: 1 / 0)
    jobs.dispatch_many(divide() for _ in range(11))
    list(iter(jobs.work_one, None))

    with LeaderTasks(bound).join_election():
        assert "ZeroDivisionError" in next_text(endpoint)


def test_first_alerts_and_resolutions_are_posted_in_order_without_waiting_for_the_endpoint(bound, endpoint):
    endpoint.may_respond.clear()
    with LeaderTasks(bound).join_election():
        alert(bound, "Full.")
        alert(bound, "Symptom.", is_follow_up=True)
        bound.events.of_connection.finding_closed("store", None, "Symptom.", key="k", is_follow_up=True)
        bound.events.of_connection.finding_closed("store", None, "Full.", key="k", is_follow_up=False)
    endpoint.may_respond.set()

    assert next_text(endpoint) == "Alert (shop, database): Full.\nFix it."
    assert next_text(endpoint) == "Resolved (shop, database): Full."


def test_only_transient_errors_are_retried(bound, endpoint, caplog):
    endpoint.statuses += [429, 404]
    with LeaderTasks(bound).join_election():
        alert(bound, "One")
        alert(bound, "Two")

        assert ["One" in next_text(endpoint) for _ in range(3)] == [True, True, False]
    assert "Dropped a message" in caplog.text
    assert "s3cret" not in caplog.text + repr(bound.state.config)


def test_text_cannot_mention_or_link(bound, endpoint):
    markup = ["```", "<!channel>", "@here", "<@U1>", "https://a.example", "www.a.example"]
    with LeaderTasks(bound).join_election():
        alert(bound, "\n".join(markup) * 100)
        post = endpoint.posts.get(timeout=30)

    text = post["blocks"][0]["text"]["text"]
    assert post["text"] == f"```\n{text}\n```"
    assert len(text) <= 3_000
    assert [each for each in markup if each in text] == []


@pytest.mark.parametrize(
    ("status", "said"), [(200, "Posted"), (302, "HTTP 302"), (404, "HTTP 404"), (None, "BadStatus")]
)
def test_the_command_reports_the_response_without_the_url(bound, endpoint, status, said):
    endpoint.statuses.append(status)

    result = bound.state.app.test_cli_runner().invoke(jobs_cli, ["test-alert"])

    assert (result.exit_code, said in result.output, "s3cret" in result.output) == (status != 200, True, False)
    assert next_text(endpoint).startswith("Test (shop, database)")


@pytest.mark.parametrize(
    ("body", "said"),
    [
        (b'{"message":\n  "Unknown channel"}', 'HTTP 400 ({"message": "Unknown channel"})'),
        (b"Cannot POST /hooks/s3cret", "Cannot POST /***/***"),
        (b"No %2Fhooks%2FS3CRET or \\/hooks\\/s3cret", "No %***%*** or"),
        (b"\x1b[2Jgone\x07\xff\xe2\x80\xae", "gone"),
        (b"long " * 2_000, "long ...)"),
        (b"cut" + b" " * 4_088 + b"s3cret", "(cut)"),
    ],
    ids=["json", "path", "encoded", "controls", "long", "cut"],
)
def test_the_command_quotes_the_start_of_a_refusal(bound, endpoint, body, said):
    endpoint.statuses.append(400)
    endpoint.body = body

    output = bound.state.app.test_cli_runner().invoke(jobs_cli, ["test-alert"], color=True).output

    assert said in output
    assert output.strip().isprintable()
    assert "s3c" not in output.lower()
    assert len(output) < 400


def test_neither_a_blocked_log_nor_a_blocked_receiver_holds_back_a_post(bound, endpoint, monkeypatch):
    unblocked = threading.Event()
    for name in ("flask_jobs.events.lifecycle", "flask_jobs.supervisor.webhook.logger"):
        monkeypatch.setattr(f"{name}.handle", lambda record: unblocked.wait(60))
    endpoint.statuses.append(404)

    def receive(sender, problem, **facts):
        if problem == "Two":
            unblocked.wait(60)

    sender = threading.Thread(target=lambda: [alert(bound, problem) for problem in ("One", "Two")])
    with finding_opened.connected_to(receive), LeaderTasks(bound).join_election():
        sender.start()
        try:
            assert "One" in next_text(endpoint)
            assert "Two" in next_text(endpoint)
        finally:
            unblocked.set()
            sender.join()


@pytest.fixture
def sentry_envelopes():
    envelopes = []

    class InMemory(Transport):
        def capture_envelope(self, envelope):
            envelopes.append(envelope.serialize().decode())

    sentry_sdk.init(
        transport=InMemory(),
        traces_sample_rate=1.0,
        integrations=[StdlibIntegration()],
        default_integrations=False,
        enable_backpressure_handling=False,
        attach_stacktrace=False,
        **({} if sentry_sdk.VERSION.startswith("2.") else {"data_collection": {}}),  # collect URLs
    )
    with sentry_sdk.isolation_scope():
        yield envelopes
    sentry_sdk.get_client().close()
    sentry_sdk.Scope.get_global_scope().set_client(None)


@pytest.mark.parametrize("status", [200, 404, None])
def test_sentry_gets_the_urls_of_the_app_but_not_the_alert_url(bound, endpoint, sentry_envelopes, status):
    start_trace = sentry_sdk.start_transaction if sentry_sdk.VERSION.startswith("2.") else sentry_sdk.start_span
    endpoint.statuses.append(status)

    with start_trace(name="deploy"):
        bound.state.app.test_cli_runner().invoke(jobs_cli, ["test-alert"])
        own_url = f"http://127.0.0.1:{endpoint.server_port}/orders"
        urlopen(Request(own_url, b"{}", {"Content-Type": "application/json"})).close()
        sentry_sdk.capture_message("afterwards")
    sentry_sdk.flush()

    assert next_text(endpoint).startswith("Test")
    assert [("/orders" in envelope, "s3cret" in envelope) for envelope in sentry_envelopes] == [(True, False)] * 2


@pytest.mark.parametrize("url", ["s3cret", "https:///s3cret", "redis://shop:s3cret@127.0.0.1/0", ["s3cret"]])
def test_an_invalid_url_is_ignored_with_a_warning(tmp_path, url):
    app = create_app(tmp_path, url)
    with app.app_context():
        [warning] = current_state().config.guessed

    result = app.test_cli_runner().invoke(jobs_cli, ["test-alert"])

    assert (result.exit_code, "missing or invalid" in result.output) == (1, True)
    assert "s3cret" not in warning + result.output
