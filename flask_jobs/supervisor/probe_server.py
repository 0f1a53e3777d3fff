"""Serves health probes over HTTP and through the heartbeat file. HTTP requests are limited in size and duration."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path

from .._internal import log
from .._internal.threads import PeriodicThread, start_with_signals_blocked
from ..operations.health.metrics import ProbeResponse
from .probes import Probes

logger = logging.getLogger(__name__)

# Limits on request size in bytes, open connections, and seconds per connection.
_MAX_REQUEST = 8_192
_MAX_CONNECTIONS = 50
_TIMEOUT = 3.0

# Seconds between touches of the heartbeat file. The longer interval applies after an error, as each one is logged.
_TOUCH_EVERY = 2.0
_TOUCH_AGAIN_AFTER = 30.0


class ProbeServer:
    """A context manager that serves the paths in `pages` over HTTP from a background thread.

    The pages are rendered in that thread, so they must not block.
    """

    def __init__(self, listener: socket.socket, pages: Mapping[str, Callable[[], ProbeResponse]]) -> None:
        self._listener = listener
        self._pages = pages
        self._connections = 0
        self._loop = asyncio.new_event_loop()
        self._ended = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="health", daemon=True)

    def __enter__(self) -> ProbeServer:
        start_with_signals_blocked(self._thread)
        return self

    def __exit__(self, *exception: object) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has already crashed
            self._loop.call_soon_threadsafe(self._ended.set)
        self._thread.join(_TIMEOUT)

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        async with await asyncio.start_server(self._handle, sock=self._listener, limit=_MAX_REQUEST):
            await self._ended.wait()

    async def _handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            if self._connections <= _MAX_CONNECTIONS:
                async with asyncio.timeout(_TIMEOUT):
                    writer.write(self._respond(await reader.readuntil(b"\r\n\r\n")))
                    writer.close()
                    await writer.wait_closed()
        except (TimeoutError, OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            pass  # the client was too slow, sent too much, or disconnected
        finally:
            self._connections -= 1
            writer.transport.abort()

    def _respond(self, request: bytes) -> bytes:
        method, _, rest = request.partition(b"\r\n")[0].decode("latin-1").partition(" ")
        response = self._route(method, rest.partition(" ")[0].partition("?")[0])
        body = response.text.encode() if response.text.endswith("\n") else f"{response.text}\n".encode()
        head = (
            f"HTTP/1.1 {response.status.value} {response.status.phrase}\r\nContent-Type: {response.content_type}\r\n"
            f"Content-Length: {len(body)}\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n"
        )
        return head.encode() + (b"" if method == "HEAD" else body)

    def _route(self, method: str, path: str) -> ProbeResponse:
        if method not in ("GET", "HEAD"):
            return ProbeResponse("Only GET and HEAD are supported.", HTTPStatus.METHOD_NOT_ALLOWED)
        page = self._pages.get(path)
        if page is None:
            return ProbeResponse(f"The available paths are {', '.join(self._pages)}.", HTTPStatus.NOT_FOUND)
        try:
            return page()
        except Exception:  # a bug in one page must not take down the others
            log.exception(logger, "The health port could not answer %s.", path)
            return ProbeResponse("Internal error. See the supervisor's log.", HTTPStatus.INTERNAL_SERVER_ERROR)


@contextmanager
def serve_probes(probes: Probes, listener: socket.socket | None, heartbeat: Path | None) -> Iterator[None]:
    """Serve probes during the `with` block, and touch the heartbeat file while workers fetch or run jobs."""
    pages = {
        "/live": probes.live,
        "/ready": probes.ready,
        "/popping": probes.popping,
        "/metrics": lambda: probes.metrics(),  # set when the supervisor starts
    }
    with ExitStack() as stack:
        if listener is not None:
            stack.enter_context(ProbeServer(listener, pages))
        if heartbeat is not None:
            thread = PeriodicThread(
                partial(_touch_if_popping, heartbeat, probes),
                every=_TOUCH_EVERY,
                pause_after_error=_TOUCH_AGAIN_AFTER,
                name="heartbeat",
                problem="Could not touch the heartbeat file",
            )
            thread.start()
            stack.callback(thread.stop)
        yield


def _touch_if_popping(heartbeat: Path, probes: Probes) -> None:
    if probes.popping().is_ok:
        heartbeat.touch()
