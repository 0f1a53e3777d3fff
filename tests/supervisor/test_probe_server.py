"""The health check server, as seen by HTTP clients."""

from __future__ import annotations

import http.client
import socket
from collections.abc import Iterator
from http import HTTPStatus

import pytest

from flask_jobs.operations.health.metrics import ProbeResponse
from flask_jobs.supervisor import probe_server
from flask_jobs.supervisor.probe_server import ProbeServer


def broken() -> ProbeResponse:
    raise ValueError("broken")


@pytest.fixture
def port() -> Iterator[int]:
    listener = socket.create_server(("127.0.0.1", 0))
    pages = {
        "/good": lambda: ProbeResponse("Fine."),
        "/bad": lambda: ProbeResponse("No.", HTTPStatus.SERVICE_UNAVAILABLE),
    }
    with ProbeServer(listener, {**pages, "/broken": broken}):
        yield int(listener.getsockname()[1])


def fetch(port: int, path: str, method: str = "GET") -> tuple[int, str]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    connection.request(method, path)
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    return response.status, text


def test_probe_server_routes_requests_by_path_and_method(port: int) -> None:
    assert fetch(port, "/good?now") == (200, "Fine.\n")
    assert fetch(port, "/bad") == (503, "No.\n")
    assert fetch(port, "/good", "HEAD") == (200, "")
    assert fetch(port, "/good", "DELETE")[0] == 405
    assert fetch(port, "/") == (404, "The available paths are /good, /bad, /broken.\n")


def test_handler_error_is_logged_and_does_not_affect_other_requests(
    port: int, caplog: pytest.LogCaptureFixture
) -> None:
    assert fetch(port, "/broken")[0] == 500
    assert fetch(port, "/good")[0] == 200
    assert "could not answer /broken" in caplog.text


def test_silent_or_flooding_client_is_disconnected_without_blocking_others(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(probe_server, "_TIMEOUT", 0.5)
    with (
        socket.create_connection(("127.0.0.1", port), timeout=10) as silent,
        socket.create_connection(("127.0.0.1", port), timeout=10) as chatty,
    ):
        chatty.sendall(b"GET /good HTTP/1.1\r\n" + b"X: y\r\n" * 2_000)
        assert fetch(port, "/good")[0] == 200

        assert _receive(silent) == b""
        assert _receive(chatty) == b""


def _receive(connection: socket.socket) -> bytes:
    try:
        return connection.recv(100)
    except ConnectionResetError:
        return b""
