"""A worker process does not grow while it runs jobs of every outcome that hold 4 MB each."""

from __future__ import annotations

import subprocess
import sys
from itertools import cycle, islice
from pathlib import Path
from statistics import median

import pytest
from flask import g

from tests.support.holding_jobs import INTERRUPTED, SCENARIOS
from tests.support.processes import minimal_environment
from tests.worker.system import holding_app

ROOT = Path(__file__).parents[3]

# A supervisor would replace the process after a timeout, which would hide any growth.
TIMEOUTS = [scenario for name, scenario in INTERRUPTED.items() if "timeout" in name]

FULL_SIZE = [pytest.mark.volume, pytest.mark.timeout(600)]


@pytest.mark.parametrize(
    ("count", "options", "collects"),
    [
        (120, "--in-process", False),
        (120, "--threads 4", False),
        pytest.param(2_000, "--in-process", True, marks=FULL_SIZE),
        pytest.param(2_000, "--in-process --threads 4", True, marks=FULL_SIZE),
        pytest.param(2_000, "--processes 1", True, marks=FULL_SIZE),
        pytest.param(2_000, "--threads 4", True, marks=FULL_SIZE),
    ],
)
def test_the_memory_of_a_worker_stays_flat(tmp_path: Path, count: int, options: str, collects: bool) -> None:
    scenarios = [*SCENARIOS.values(), *(TIMEOUTS if "--in-process" in options else ())]
    dispatch(tmp_path, [scenario.job(str(key)) for key, scenario in enumerate(islice(cycle(scenarios), count))])

    app = f"{holding_app.__name__}:create_worker_app({str(tmp_path)!r}, {collects})"
    command = [sys.executable, "-m", "flask", "--app", app, "jobs", "work", "--stop-when-empty", *options.split()]
    worker = subprocess.run(command, cwd=ROOT, env=minimal_environment(), capture_output=True, text=True, check=False)

    assert worker.returncode == 0, worker.stderr[-2_000:]
    pids, keys, texts = zip(*map(str.split, (tmp_path / "sizes").read_text().splitlines()), strict=True)
    sizes = [int(text) for text in texts]
    quarter = len(sizes) // 4
    medians = [median(sizes[index * quarter : (index + 1) * quarter]) for index in range(4)]
    print(f"{count} jobs, {options}: medians of the quarters {medians} MB, peak {max(sizes)} MB")
    assert len(set(pids)) == 1
    assert len(set(keys)) == count
    # Each thread's allocator keeps some freed memory, and prefetched successes are reported together.
    assert medians[-1] - medians[0] < 64
    assert max(sizes) - sizes[0] < 200


def dispatch(folder: Path, jobs: list[object]) -> None:
    app = holding_app.create_app(str(folder))
    with app.app_context():
        extension = app.extensions["holding"]
        extension.driver().prepare()
        g.is_dispatching = True
        extension.dispatch_many(jobs)
        extension.close()
        app.extensions["sqlalchemy"].engine.dispose()
