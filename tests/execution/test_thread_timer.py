"""Time limits in threads leave the interpreter usable. Each test has its own process, because a failure is a hang."""

from __future__ import annotations

import subprocess
import sys

PROFILED = """
import cProfile
from flask_jobs.control import JobInterrupted
from flask_jobs.execution.timeouts import ThreadTimer

timer = ThreadTimer()
timer(60, lambda: None)
cProfile.Profile().runcall(lambda: print("after a success"))
try:
    timer(60, lambda: (timer.interrupt(), timer.tick()))
except JobInterrupted:
    cProfile.Profile().runcall(lambda: print("after an interruption"))
"""


def test_profiling_still_works_after_a_job_runs_in_a_thread():
    result = subprocess.run([sys.executable, "-c", PROFILED], capture_output=True, text=True, timeout=60)

    assert result.stdout == "after a success\nafter an interruption\n", result.stderr
