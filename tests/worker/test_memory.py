"""Workers that are replaced before their control group runs out of memory."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from flask_jobs.worker import memory
from flask_jobs.worker.memory import memory_used, over_fair_share
from flask_jobs.worker.stopping import StopReason


@pytest.fixture
def group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Fake cgroup files for a group whose memory is nearly exhausted by this process alone."""
    monkeypatch.setattr(memory, "CONTROL_GROUPS", tmp_path)
    monkeypatch.setattr(memory, "_MIN_LIFETIME", 0.0)
    used = memory_used()
    (tmp_path / "memory.max").write_text(f"{used}\n")
    (tmp_path / "memory.current").write_text(f"{used}\n")
    (tmp_path / "memory.stat").write_text("anon 1\ninactive_file 0\nactive_file 0\n")
    return tmp_path


def test_a_worker_is_replaced_before_its_container_runs_out_of_memory(group: Path) -> None:
    assert over_fair_share(processes=1)() is StopReason.MEMORY


def test_soft_memory_limit_also_applies(group: Path) -> None:
    (group / "memory.high").write_text((group / "memory.max").read_text())
    (group / "memory.max").write_text("max\n")

    assert over_fair_share(processes=1)() is StopReason.MEMORY


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("memory.max", "max\n"),  # no limit
        ("memory.max", f"{2**50}\n"),  # a very high limit
        ("memory.stat", f"inactive_file {2**40}\n"),  # reclaimable page cache
        ("memory.current", ""),  # an old kernel
    ],
)
def test_worker_keeps_running_while_memory_is_available(group: Path, file: str, text: str) -> None:
    (group / file).write_text(text)

    assert over_fair_share(processes=1)() is None


def test_a_worker_within_its_share_of_the_containers_memory_keeps_running(group: Path) -> None:
    limit = memory_used() * 10
    (group / "memory.max").write_text(f"{limit}\n")
    (group / "memory.current").write_text(f"{limit}\n")

    assert over_fair_share(processes=4)() is None


def test_shared_memory_is_counted_proportionally() -> None:
    script = """
import os
from flask_jobs.worker.memory import memory_share, memory_used
data = b"x" * 100_000_000
waits, ends = os.pipe()
for _ in range(3):
    if os.fork() == 0:
        os.close(ends)
        os.read(waits, 1)
        os._exit(0)
print(memory_used() - memory_share())
"""
    printed = subprocess.run([sys.executable, "-c", script], capture_output=True, check=True, timeout=60).stdout

    assert int(printed) > 60_000_000


def test_a_worker_is_not_replaced_within_its_first_minute(group: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "_MIN_LIFETIME", 60.0)

    assert over_fair_share(processes=1)() is None
