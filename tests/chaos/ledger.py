"""The ledger: a file to which all processes atomically append one line per event."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path
from typing import Any

Line = dict[str, Any]


class Ledger:
    """Appends events with the host-wide monotonic time and the CPU time of the process."""

    def __init__(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def record_event(self, event: str, *, at: float | None = None, **fields: Any) -> None:
        """Append one line, in one system call."""
        timestamp = time.monotonic() if at is None else at
        line = {"event": event, "at": timestamp, "pid": os.getpid(), "cpu": time.process_time(), **fields}
        os.write(self._descriptor, json.dumps(line).encode() + b"\n")

    def close(self) -> None:
        os.close(self._descriptor)


class Reader:
    """Reads the ledger incrementally."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("rb")
        self._rest = b""

    def new(self) -> list[Line]:
        """Return the complete lines appended since the last call."""
        *lines, self._rest = (self._rest + self._file.read()).split(b"\n")
        return [json.loads(line) for line in lines]

    def close(self) -> None:
        self._file.close()
