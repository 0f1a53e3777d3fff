"""Messages from a worker process to its supervisor, in memory that outlives the worker."""

from __future__ import annotations

import struct
import zlib

from .layout import Memory

RING_SIZE = 262_144
"""The size of a ring in bytes. A busy worker fills it in a few tenths of a second."""

# The total bytes written and read. Only the writer updates the first number, and only the reader the second.
_POSITIONS = struct.Struct("<QQ")
_POSITION = struct.Struct("<Q")

# The header of each message, which holds its checksum and length.
_HEAD = struct.Struct("<II")


class MessageRing:
    """A non-blocking ring buffer of messages, for one writer and one reader.

    It occupies `RING_SIZE` bytes of the memory, from offset `start`.
    """

    def __init__(self, memory: Memory, start: int = 0) -> None:
        self._memory = memory
        self._start = start
        self._first = start + _POSITIONS.size
        self._size = RING_SIZE - _POSITIONS.size

    def write(self, message: bytes) -> bool:
        """Append a message. Return False if there is no room for it."""
        written, read = _POSITIONS.unpack_from(self._memory, self._start)
        body = _HEAD.pack(zlib.crc32(message), len(message)) + message
        if len(body) > self._size - (written - read):
            return False
        offset = written % self._size
        fitting = body[: self._size - offset]
        self._memory[self._first + offset : self._first + offset + len(fitting)] = fitting
        if rest := body[len(fitting) :]:
            self._memory[self._first : self._first + len(rest)] = rest
        # Updated last, so that the reader never sees a partial message from a worker that died while writing.
        _POSITION.pack_into(self._memory, self._start, written + len(body))
        return True

    def read(self) -> list[bytes]:
        """Remove and return all messages."""
        written, read = _POSITIONS.unpack_from(self._memory, self._start)
        if written == read:
            return []
        messages = []
        while read < written:
            checksum, length = _HEAD.unpack(self._bytes(read, _HEAD.size))
            message = self._bytes(read + _HEAD.size, min(length, self._size))
            if zlib.crc32(message) != checksum:  # a job has corrupted this memory
                read = written
                break
            messages.append(message)
            read += _HEAD.size + length
        _POSITION.pack_into(self._memory, self._start + _POSITION.size, read)
        return messages

    def _bytes(self, position: int, length: int) -> bytes:
        offset = position % self._size
        first = bytes(self._memory[self._first + offset : self._first + min(offset + length, self._size)])
        return first + bytes(self._memory[self._first : self._first + length - len(first)])
