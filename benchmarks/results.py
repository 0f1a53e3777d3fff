"""Maintains RESULTS.md. Each section is replaced independently."""

from __future__ import annotations

import os
import platform
import re
import shlex
import sys
import textwrap
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import psutil

_MAX_BUSY_PERCENT, _LOAD_SAMPLES = 10, 4

INTRODUCTION = """\
# Benchmark results

Each timing is the median of the runs, followed by half their range. Compare values only within a section, because
sections may come from separate runs."""


def describe_setup(runs: int, versions: Mapping[str, str]) -> str:
    """Describe the running command, the machine and the versions."""
    command = shlex.join(["python", "-m", "benchmarks.shop", *sys.argv[1:]])
    text = (
        f"{runs} {'run' if runs == 1 else 'runs'} of `{command}` on {time.strftime('%Y-%m-%d')}. "
        f"{platform.system()} {platform.machine()}, {os.cpu_count()} cores, "
        f"{psutil.virtual_memory().total / 1e9:.0f} GB. "
        f"Python {platform.python_version()}, {', '.join(f'{name} {value}' for name, value in versions.items())}."
    )
    return textwrap.fill(text, 120, break_on_hyphens=False, break_long_words=False)


def describe_load() -> list[str]:
    """Return a warning if the machine is too busy for the measurement that is about to start."""
    # A server may still be cleaning up after the previous section.
    for _ in range(_LOAD_SAMPLES):
        if (busy := psutil.cpu_percent(0.5)) <= _MAX_BUSY_PERCENT:
            return []
    return [f"The machine was {busy:.0f} % busy beforehand."]


def publish(title: str, parts: Sequence[str], path: Path | None) -> None:
    """Print a section, and replace or add it in the file at `path`."""
    section = "\n\n".join([f"## {title}", *parts])
    print(f"\n{section}", flush=True)
    if path is None:
        return
    existing = re.split(r"^(?=## )", path.read_text("utf-8"), flags=re.MULTILINE)[1:] if path.exists() else []
    by_heading = {text.partition("\n")[0]: text.strip() for text in [*existing, section]}
    path.write_text("\n\n".join([INTRODUCTION, *by_heading.values()]) + "\n", "utf-8")
