"""The health port as other programs meet it."""

from __future__ import annotations

import http.client
import socket
from collections.abc import Iterator
from http import HTTPStatus

import pytest

from flask_jobs.operations.health.metrics import Answer
from flask_jobs.supervisor import probe_server
from flask_jobs.supervisor.probe_server import ProbeServer


def broken() -> Answer:
    raise ValueError("broken")


@pytest.fixture
def port() -> Iterator[int]:
    listener = socket.create_server(("127.0.0.1", 0))
    pages = {"/good": lambda: Answer("Fine."), "/bad": lambda: Answer("No.", HTTPStatus.SERVICE_UNAVAILABLE)}
    with ProbeServer(listener, {**pages, "/broken": broken}):
        yield int(listener.getsockname()[1])


def ask(port: int, path: str, method: str = "GET") -> tuple[int, str]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    connection.request(method, path)
    answer = connection.getresponse()
    text = answer.read().decode()
    connection.close()
    return answer.status, text


def test_each_path_has_its_answer(port: int) -> None:
    assert ask(port, "/good?now") == (200, "Fine.\n")
    assert ask(port, "/bad") == (503, "No.\n")
    assert ask(port, "/good", "HEAD") == (200, "")
    assert ask(port, "/good", "DELETE")[0] == 405
    assert ask(port, "/") == (404, "The available paths are /good, /bad, /broken.\n")


def test_an_error_in_one_answer_is_logged_and_changes_no_other(port: int, caplog: pytest.LogCaptureFixture) -> None:
    assert ask(port, "/broken")[0] == 500
    assert ask(port, "/good")[0] == 200
    assert "could not answer /broken" in caplog.text


def test_a_client_that_sends_too_much_or_nothing_is_cut_off_and_delays_no_other(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(probe_server, "_PATIENCE", 0.5)
    with (
        socket.create_connection(("127.0.0.1", port), timeout=10) as silent,
        socket.create_connection(("127.0.0.1", port), timeout=10) as chatty,
    ):
        chatty.sendall(b"GET /good HTTP/1.1\r\n" + b"X: y\r\n" * 2_000)
        assert ask(port, "/good")[0] == 200

        assert _answer(silent) == b""
        assert _answer(chatty) == b""


def _answer(connection: socket.socket) -> bytes:
    try:
        return connection.recv(100)
    except ConnectionResetError:
        return b""
