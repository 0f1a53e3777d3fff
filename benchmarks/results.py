"""Maintains RESULTS.md. Each section is replaced independently, and states how it was measured."""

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

INTRODUCTION = """\
# Benchmark results

Each value is the median of the runs, followed by half their range. Each section ends with its command, its number of
runs and its machine. Compare values only within a section."""


def describe_run(runs: int, versions: Mapping[str, str]) -> str:
    """Describe the measurement that is about to start."""
    command = shlex.join(["python", "-m", "benchmarks.shop", *sys.argv[1:]])
    text = (
        f"{runs} {'run' if runs == 1 else 'runs'} of `{command}` on {time.strftime('%Y-%m-%d')}. "
        f"{platform.system()} {platform.machine()}, {os.cpu_count()} cores, "
        f"{psutil.virtual_memory().total / 1e9:.0f} GB, {psutil.cpu_percent(0.5):.0f} % busy beforehand. "
        f"Python {platform.python_version()}, {', '.join(f'{name} {value}' for name, value in versions.items())}."
    )
    return textwrap.fill(text, 120, break_on_hyphens=False, break_long_words=False)


def publish(title: str, parts: Sequence[str], path: Path | None) -> None:
    """Print a section, and replace or add it in the file at `path`."""
    section = "\n\n".join([f"## {title}", *parts])
    print(f"\n{section}", flush=True)
    if path is None:
        return
    existing = re.split(r"^(?=## )", path.read_text("utf-8"), flags=re.MULTILINE)[1:] if path.exists() else []
    by_heading = {text.partition("\n")[0]: text.strip() for text in [*existing, section]}
    path.write_text("\n\n".join([INTRODUCTION, *by_heading.values()]) + "\n", "utf-8")
