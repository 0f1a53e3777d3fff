"""`make demo` is short, passes its own checks and cleans up after itself."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.timeout(300)
def test_demo_passes_all_its_checks(tmp_path: Path) -> None:
    demo = start_demo(tmp_path)
    out, err = demo.communicate(timeout=280)

    assert demo.returncode == 0, out + err
    assert out.count("✓") == 14
    assert "✗" not in out
    transfer = " ".join(out.partition("Dag pays by bank transfer")[2].split())
    assert re.search(
        r"\$ flask jobs explain \S+ \| head -1 It is waiting for 'paid' until .* POST /webhooks/bank", transfer
    )
    lines = out.splitlines()
    assert len(lines) <= 85
    assert max(len(line) for line in lines) <= 80
    assert lines[-1].strip() == ".venv/bin/flask --app example_app --debug jobs serve"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.release
@pytest.mark.parametrize("stop_signal", [signal.SIGINT, signal.SIGTERM])
def test_demo_terminates_its_child_processes_when_stopped(tmp_path: Path, stop_signal: signal.Signals) -> None:
    demo = start_demo(tmp_path)
    assert demo.stdout is not None
    for line in demo.stdout:
        if "attempt 2" in line:  # the killed worker has been replaced
            break
    children = [pid for child in children_of(demo.pid) for pid in [child, *children_of(child)]]

    demo.send_signal(stop_signal)
    demo.communicate(timeout=30)

    survivors = [pid for pid in children if is_alive(pid)]
    for pid in survivors:
        os.kill(pid, signal.SIGKILL)
    assert demo.returncode == 130
    assert len(children) >= 4  # the shop, its dashboard, the supervisor and at least one worker
    assert survivors == []
    assert list(tmp_path.iterdir()) == []


def start_demo(folder: Path) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-u", "-m", "example_app.demo"],
        cwd=ROOT,
        env=os.environ | {"TMPDIR": str(folder), "PYTHONUTF8": "1"},
        # If a shell runs the tests in the background, they and their child processes ignore SIGINT.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        encoding="utf-8",
    )


def children_of(pid: int) -> list[int]:
    table = subprocess.run(["ps", "-A", "-o", "pid=,ppid="], capture_output=True, text=True, check=True).stdout
    pairs = [line.split() for line in table.splitlines()]
    return [int(child) for child, parent in pairs if int(parent) == pid]


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
