"""Reads and writes AMQP message frames in bulk. py-amqp handles the rest of the protocol.

py-amqp makes three system calls per frame. Each releases the GIL and must reacquire it, so a process with busy threads
would receive only a few hundred messages a second.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from struct import Struct
from typing import Any

import amqp
from amqp.exceptions import FrameSyntaxError, UnexpectedFrame
from amqp.method_framing import frame_handler
from amqp.serialization import loads
from amqp.transport import SSLTransport, TCPTransport

from .transport import decode_losslessly

# The maximum number of bytes per read.
_READ = 131_072

_METHOD = 1
_HEADER = 2
_BODY = 3
_END = 0xCE

# The class and method ids of `basic.deliver`, and the bytes that precede the routing key in `basic.publish`.
_DELIVER = b"\x00\x3c\x00\x3c"
_PUBLISH = b"\x00\x3c\x00\x28\x00\x00\x00"

_MANDATORY = b"\x01"

# The properties of outgoing messages: content type, delivery mode and message id.
_PROPERTIES = 0x9080
_PERSISTENT_JSON = b"\x10application/json\x02"

# The property flags in wire order, up to the message id. The unnamed flags stand for short string properties.
_HEADERS = 0x2000
_DELIVERY_MODE = 0x1000
_PRIORITY = 0x0800
_MESSAGE_ID = 0x0080
_FLAGS = (0x8000, 0x4000, _HEADERS, _DELIVERY_MODE, _PRIORITY, 0x0400, 0x0200, 0x0100, _MESSAGE_ID)

# The size in bytes of each header value type. Values of all other types are length-prefixed.
_VALUE_SIZES = {
    kind: size
    for kinds, size in {b"V": 0, b"tbB": 1, b"suU": 2, b"fiI": 4, b"D": 5, b"lLdT": 8}.items()
    for kind in kinds
}

Frame = tuple[int, int, bytes]
"""A frame's type, channel and payload."""

_frame = Struct(">BHI")
_header = Struct(">HHQH")
_tag = Struct(">Q")


@lru_cache
def _publish_frame(channel: int, queue: str) -> bytes:
    name = queue.encode()
    return _framed(_METHOD, channel, b"%b%c%b%b" % (_PUBLISH, len(name), name, _MANDATORY))


def publishing(channel: int, queue: str, message_id: str, body: bytes, *, frame_max: int) -> bytes:
    """Return the frames for publishing a persistent message. The broker returns the message if the queue is missing."""
    properties = b"%b%c%b" % (_PERSISTENT_JSON, len(message_id), message_id.encode())
    header = _framed(_HEADER, channel, _header.pack(60, 0, len(body), _PROPERTIES) + properties)
    max_body_size = frame_max - _frame.size - 1
    bodies = [
        _framed(_BODY, channel, body[start : start + max_body_size]) for start in range(0, len(body), max_body_size)
    ]
    return b"".join([_publish_frame(channel, queue), header, *bodies])


def _framed(kind: int, channel: int, payload: bytes) -> bytes:
    return b"%b%b%c" % (_frame.pack(kind, channel, len(payload)), payload, _END)


@dataclass(slots=True)
class Delivery:
    """A received message. `tag` is the delivery tag used to acknowledge it."""

    subscription: str
    tag: int
    message_id: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    missing: int = 0
    parts: list[bytes] = field(default_factory=list)

    @property
    def queue(self) -> str:
        """The queue that the message was consumed from."""
        return self.subscription.partition("/")[0]


def delivering(deliver: Callable[[Delivery], None]) -> Callable[..., Callable[[Frame], bool]]:
    """Return a frame handler for py-amqp that calls `deliver` with each received message."""

    def create(connection: Any, callback: Callable[..., None]) -> Callable[[Frame], bool]:
        handle_other = frame_handler(connection, callback)
        begun: dict[int, Delivery] = {}

        def handle(frame: Frame) -> bool:
            kind, channel, payload = frame
            if kind == _METHOD and payload.startswith(_DELIVER):
                end = 5 + payload[4]
                begun[channel] = Delivery(payload[5:end].decode(), *_tag.unpack_from(payload, end))
                return False
            delivery = begun.get(channel)
            if delivery is None:
                return bool(handle_other(frame))
            connection.bytes_recv += 1
            if kind == _HEADER:
                _read_header(delivery, payload)
            else:
                delivery.parts.append(payload)
                delivery.missing -= len(payload)
            if delivery.missing > 0:
                return False
            deliver(begun.pop(channel))
            return True

        return handle

    return create


def _read_header(delivery: Delivery, payload: bytes) -> None:
    _, _, delivery.missing, flags = _header.unpack_from(payload)
    if flags == _PROPERTIES and payload.startswith(_PERSISTENT_JSON, _header.size):
        delivery.message_id = decode_losslessly(payload[_header.size + len(_PERSISTENT_JSON) + 1 :])
        return
    # py-amqp raises for a property that is not UTF-8, which would abort all deliveries on the connection.
    offset = _header.size
    for flag in (flag for flag in _FLAGS if flags & flag):
        if flag in (_DELIVERY_MODE, _PRIORITY):
            offset += 1
            continue
        value, offset = _read_prefixed(payload, offset, 4 if flag == _HEADERS else 1)
        if flag == _HEADERS:
            delivery.headers = _read_table(value)
        elif flag == _MESSAGE_ID:
            delivery.message_id = decode_losslessly(value)


def _read_prefixed(data: bytes, offset: int, width: int) -> tuple[bytes, int]:
    """Read a value with a length prefix of `width` bytes. Returns the value and its end offset."""
    start = offset + width
    end = start + int.from_bytes(data[offset:start])
    return data[start:end], end


def _read_table(table: bytes) -> dict[str, str]:
    """Return the headers as text. A value that Python cannot represent is kept as raw bytes."""
    headers = {}
    offset = 0
    while offset < len(table):
        name, start = _read_prefixed(table, offset, 1)
        kind = table[start]
        if kind in _VALUE_SIZES:
            offset = start + 1 + _VALUE_SIZES[kind]
            value = table[start + 1 : offset]
        else:
            value, offset = _read_prefixed(table, start + 1, 4)
        text = decode_losslessly(value)
        if kind not in b"Sx":
            with suppress(ValueError, ArithmeticError, OSError, RecursionError, FrameSyntaxError):
                ((decoded,),), _ = loads("A", (offset - start).to_bytes(4) + table[start:offset], 0)
                text = str(decoded)
        headers[decode_losslessly(name)] = text
    return headers


class _Buffering:
    """A transport mixin that reads all available data from the socket."""

    sock: Any
    connected: bool
    _data = b""
    _at = 0

    def read_frame(self) -> Frame:
        """Return the next frame. Raises `TimeoutError` if it does not arrive in time."""
        while (frame := self.buffered_frame()) is None:
            try:
                more = self.sock.recv(_READ)
            except (BlockingIOError, ssl.SSLWantReadError) as error:
                raise TimeoutError from error
            if not more:
                self.connected = False
                raise ConnectionResetError("the broker has closed the connection")
            self._data = self._data[self._at :] + more
            self._at = 0
        return frame

    def buffered_frame(self) -> Frame | None:
        """Return the next frame if it is already buffered."""
        start = self._at + _frame.size
        if start > len(self._data):
            return None
        kind, channel, size = _frame.unpack_from(self._data, self._at)
        end = start + size
        if end >= len(self._data):
            return None
        if self._data[end] != _END:
            raise UnexpectedFrame("the broker sent an unterminated frame")
        self._at = end + 1
        return kind, channel, self._data[start:end]


class _Tcp(_Buffering, TCPTransport):  # type: ignore[misc]  # py-amqp has no types
    pass


class _Tls(_Buffering, SSLTransport):  # type: ignore[misc]
    pass


class BufferedConnection(amqp.Connection):  # type: ignore[misc]
    """A py-amqp connection with buffered reads."""

    def Transport(self, host: str, connect_timeout: float, ssl: Any, *timeouts: float, **options: Any) -> Any:  # noqa: N802
        """Create the transport. py-amqp dictates this method's name."""
        read_timeout, write_timeout = timeouts
        options |= {"connect_timeout": connect_timeout, "read_timeout": read_timeout, "write_timeout": write_timeout}
        return (_Tls if ssl else _Tcp)(host, ssl=ssl, **options)

    def blocking_read(self, timeout: float | None = None) -> Any:
        """Handle the next frame."""
        frame = self.transport.buffered_frame()
        return super().blocking_read(timeout) if frame is None else self.on_inbound_frame(frame)
