"""Hosts signal every process of a service, more than once and at any time."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

APP = Path(__file__).with_name("signalled_app.py")

in_each_mode = pytest.mark.parametrize(
    "options",
    [
        "",
        pytest.param("--threads 2", marks=pytest.mark.release),
        pytest.param("--in-process", marks=pytest.mark.release),
        pytest.param("--in-process --threads 2", marks=pytest.mark.release),
    ],
)


def work(folder: Path, options: str, *, scenario: str, name: str = "SIGTERM") -> tuple[int, str]:
    """Run the command as a session leader, which lets its jobs find it. Return its exit code and log."""
    result = subprocess.run(
        [sys.executable, "-m", "flask", "--app", str(APP), "jobs", "work", *options.split()],
        env={**os.environ, "SCENARIO": scenario, "SIGNAL": name},
        cwd=folder,
        start_new_session=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return result.returncode, result.stderr


@in_each_mode
def test_a_repeated_signal_lets_the_job_finish(tmp_path: Path, options: str) -> None:
    code, log = work(tmp_path, options, scenario="repeat")

    assert code == 0
    assert "succeeded in" in log


@in_each_mode
def test_a_job_whose_subprocess_dies_of_the_shutdown_is_interrupted(tmp_path: Path, options: str) -> None:
    code, log = work(tmp_path, options, scenario="convert")

    assert code == 0
    assert "released" in log
    assert "Traceback" not in log


@pytest.mark.parametrize(
    ("name", "expected"),
    [("SIGTERM", (0, "")), pytest.param("SIGINT", (130, "Interrupted.\n"), marks=pytest.mark.release)],
)
def test_a_signal_swallowed_on_import_stops_the_command(tmp_path: Path, name: str, expected: tuple[int, str]) -> None:
    assert work(tmp_path, "", scenario="import", name=name) == expected


@pytest.mark.release
@pytest.mark.parametrize("threads", [1, 2])
def test_a_signal_swallowed_after_the_app_has_loaded_stops_the_worker(tmp_path: Path, threads: int) -> None:
    code, log = work(tmp_path, f"--in-process --threads {threads}", scenario="receiver")

    assert code == 0
    assert "a stop signal was received" in log
    assert "[job:" not in log
