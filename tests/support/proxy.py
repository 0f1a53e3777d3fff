"""A small TCP proxy that injects faults: it can cut, halt, freeze, delay and redirect connections.

It parses client traffic into commands, so it can cut the connection at a specific command, or halt there while a test
kills the client. It does so either before the command reaches the server, or after the server has executed it and
before the reply is delivered. It can also delay one command while all others pass. It parses only the Redis protocol.
For other protocols, each message counts as one command.
"""

from __future__ import annotations

import select
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass


@dataclass
class _Fault:
    """Forwards `skip` matching commands, then cuts at, halts at or holds back the next one."""

    skip: int
    matching: bytes
    execute: bool
    halt: bool = False
    hold_back: bool = False


class Proxy:
    """Listens on a free port and forwards all traffic to `target`, a loopback port."""

    def __init__(self, target: int, *, is_redis: bool = True) -> None:
        self._is_redis = is_redis
        self.target = target
        self.delay = 0.0
        self.cuts_made = 0
        self.round_trips = 0
        self._cut: _Fault | None = None
        self.halted = threading.Event()
        self.executed = threading.Event()
        self._released = threading.Event()
        self._clients: list[socket.socket] = []
        self._dropped: list[socket.socket] = []
        self._frozen = threading.Event()
        self._closing = threading.Event()
        self._lock = threading.Lock()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = int(self._listener.getsockname()[1])
        self.url = f"redis://127.0.0.1:{self.port}/0"
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    @property
    def connections_made(self) -> int:
        """How many connections the proxy has accepted, even while frozen."""
        return len(self._clients)

    def cut_before(self, number: int, *, matching: bytes = b"EVAL") -> None:
        """Forward `number` commands that match `matching`, then cut the connection before the next one."""
        self._cut = _Fault(number, matching, execute=False)

    def drop_reply(self, number: int, *, matching: bytes = b"EVAL") -> None:
        """Forward `number` matching commands. Let the server execute the next one, then cut before its reply."""
        self._cut = _Fault(number, matching, execute=True)

    def halt_at(self, number: int, *, execute: bool, matching: bytes = b"") -> None:
        """Forward `number` matching commands, then block the traffic of all clients at the next one until `thaw`.

        `halted` is set when that command arrives or, with `execute`, once the server has executed it. The client
        never gets a reply, and `thaw` cuts its connection.
        """
        self.halted.clear()
        self._cut = _Fault(number, matching, execute, halt=True)

    def hold_back(self, number: int, *, matching: bytes) -> None:
        """Forward `number` matching commands, then hold back the next one until `release`, while others pass.

        `halted` is set when that command arrives. It reaches the server even if its client has disconnected.
        """
        self.halted.clear()
        self.executed.clear()
        self._released.clear()
        self._cut = _Fault(number, matching, execute=True, hold_back=True)

    def release(self) -> None:
        """Forward the command that was held back. `executed` is set when the server has replied."""
        self._released.set()

    def send_to_clients(self, data: bytes) -> None:
        """Send this to all connected clients, as if it came from the server."""
        for client in self._clients:
            if client.fileno() >= 0:
                client.sendall(data)

    def drop_clients(self) -> None:
        """Cut the current connections, without forwarding what they have sent during a freeze."""
        self._dropped = list(self._clients)

    def heal(self) -> None:
        """Cancel the planned fault."""
        self._cut = None

    def freeze(self) -> None:
        """Keep all connections open, but forward nothing."""
        self._frozen.set()

    def thaw(self) -> None:
        """Resume forwarding, starting with the buffered traffic."""
        self._frozen.clear()

    def close(self) -> None:
        """Cut all connections and stop listening."""
        self._closing.set()
        self._listener.close()
        for thread in self._threads:
            thread.join()

    def _accept(self) -> None:
        while not self._closing.is_set():
            try:
                readable, _, _ = select.select([self._listener], [], [], 0.05)
                client = self._listener.accept()[0] if readable else None
            except (OSError, ValueError):
                return
            if client is not None:
                self._clients.append(client)
                thread = threading.Thread(target=self._serve, args=(client,))
                thread.start()
                self._threads.append(thread)

    def _serve(self, client: socket.socket) -> None:
        with client:
            try:
                with socket.create_connection(("127.0.0.1", self.target)) as server:
                    self._forward(client, server)
            except OSError:
                return

    def _forward(self, client: socket.socket, server: socket.socket) -> None:
        unread = b""
        is_dropping_reply, has_replied = False, True
        while not self._closing.is_set():
            readable, _, _ = select.select([client, server], [], [], 0.05)
            if self._frozen.is_set():
                time.sleep(0.01)
                continue
            if client in self._dropped:
                return
            if server in readable:
                reply = server.recv(1 << 20)
                if not reply or is_dropping_reply:
                    return
                time.sleep(self.delay)
                client.sendall(reply)
                has_replied = True
            if client in readable:
                received = client.recv(1 << 20)
                if not received:
                    return
                self.round_trips, has_replied = self.round_trips + has_replied, False
                commands, unread = _split(unread + received) if self._is_redis else ([received], b"")
                for command in commands:
                    cut = self._fault_for(command)
                    if cut is None:
                        server.sendall(command)
                    elif cut.hold_back:
                        self._hold_back(command, server)
                    elif cut.halt:
                        self._halt(cut, command, server)
                        return
                    elif cut.execute:
                        server.sendall(command)
                        is_dropping_reply = True
                    else:
                        return

    def _halt(self, cut: _Fault, command: bytes, server: socket.socket) -> None:
        if cut.execute:
            server.sendall(command)
            select.select([server], [], [], 5.0)  # wait for the reply; a timeout is harmless
        self._frozen.set()
        self.halted.set()
        while self._frozen.is_set() and not self._closing.is_set():
            time.sleep(0.01)

    def _hold_back(self, command: bytes, server: socket.socket) -> None:
        self.halted.set()
        while not self._released.is_set() and not self._closing.is_set():
            time.sleep(0.01)
        server.sendall(command)
        select.select([server], [], [], 5.0)
        self.executed.set()

    def _fault_for(self, command: bytes) -> _Fault | None:
        """Return the fault to inject at this command, if any."""
        with self._lock:
            cut = self._cut
            if cut is None or not self._matches(command, cut.matching):
                return None
            if cut.skip > 0:
                cut.skip -= 1
                return None
            self._cut = None
            self.cuts_made += 1
            return cut

    def _matches(self, command: bytes, pattern: bytes) -> bool:
        if self._is_redis:
            return command.split(b"\r\n", 3)[2].upper().startswith(pattern)
        return pattern in command


def _split(stream: bytes) -> tuple[list[bytes], bytes]:
    """Split a stream into its complete commands and the remaining bytes."""
    commands: list[bytes] = []
    start = 0
    while (end := _end_of_command(stream, start)) is not None:
        commands.append(stream[start:end])
        start = end
    return commands, stream[start:]


def _end_of_command(stream: bytes, start: int) -> int | None:
    line = stream.find(b"\r\n", start)
    if line < 0:
        return None
    position = line + 2
    for _ in range(int(stream[start + 1 : line])):
        line = stream.find(b"\r\n", position)
        if line < 0:
            return None
        position = line + 2 + int(stream[position + 1 : line]) + 2
        if position > len(stream):
            return None
    return position


@contextmanager
def proxy_to(port: int, *, is_redis: bool = True) -> Iterator[Proxy]:
    """Yield a proxy in front of the server on this port."""
    proxy = Proxy(port, is_redis=is_redis)
    try:
        yield proxy
    finally:
        proxy.close()
