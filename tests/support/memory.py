"""Measures the peak memory use of a process."""

from __future__ import annotations

import resource
import sys
from pathlib import Path


def peak_memory(process: int | str = "self") -> float:
    """Return the process's peak RSS in megabytes. For another process this needs /proc, and is 0 without it.

    `ru_maxrss` is only the fallback, because it starts at the size of the parent process.
    """
    status = Path(f"/proc/{process}/status")
    if status.exists():
        lines = (line.split() for line in status.read_text().splitlines())
        return next((int(line[1]) / 1_024 for line in lines if line[0] == "VmHWM:"), 0.0)
    if process != "self":
        return 0.0
    unit = 1_048_576 if sys.platform == "darwin" else 1_024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / unit
