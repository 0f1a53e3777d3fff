"""The benchmarks run and produce their tables."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.contenders import CONTENDERS
from benchmarks.report import Row, Sheet, tables
from benchmarks.shop.sections import SECTIONS

ROOT = Path(__file__).parents[2]
NUMBERS = r"\|( *[\d.,]+ \|)"
TINY = ("--tiny", "--runs", "1", "--store", "SQLite", "--only", "flask_jobs")


@pytest.mark.slow
def test_tiny_benchmark_run_prints_the_baseline_and_lists_omitted_libraries(tmp_path: Path) -> None:
    options = ["--measure", "dispatch and drain", "--only", "bare loop", "--only", "Huey"]
    results_file = tmp_path / "RESULTS.md"

    output = _run_python("-m", "benchmarks.run", *TINY, *options, "--write", str(results_file))

    for name in ("flask_jobs", "bare loop"):
        assert re.search(rf"^\| {name} *{NUMBERS}{{3}}", output, re.MULTILINE), output
    assert re.search(r"^\| \*\*times the bare loop\*\* *\|( *[\d.]+ \|){3}", output, re.MULTILINE)
    assert re.search(r"^\| Huey  |^Left out: huey \(", output, re.MULTILINE)
    assert re.search(rf"^\| signed *{NUMBERS}{{2}}", output, re.MULTILINE), output
    assert "1 run of `python -m benchmarks.run" in results_file.read_text().partition("## Empty jobs on SQLite")[2]


@pytest.mark.slow
def test_the_shop_benchmark_replaces_only_the_sections_it_measured(tmp_path: Path) -> None:
    results_file = tmp_path / "RESULTS.md"
    results_file.write_text("## Shop workload\n\noutdated\n\n## Empty jobs\n\n7 runs\n")

    _run_python("-m", "benchmarks.shop", *TINY, "--only", "no queue", "--write", str(results_file))

    _, shop, contended, killed, empty = results_file.read_text().split("\n## ")
    for name in ("flask_jobs", "no queue"):
        assert re.search(rf"^\| {name} *{NUMBERS}{{4}}$", shop, re.MULTILINE), shop
    assert "outdated" not in shop
    assert "1 run of" in shop
    assert len(re.findall(rf"^\| [^|]+, (?:%|s|ms) *{NUMBERS}$", contended, re.MULTILINE)) == 6, contended
    assert re.search(rf"^\| flask_jobs *{NUMBERS}$", killed, re.MULTILINE), killed
    assert empty == "Empty jobs\n\n7 runs\n"


def test_targets_are_relative_to_the_fastest_competing_library_in_each_run() -> None:
    rows = {
        "no queue": {"jobs/s": [900, 900, 900], "requests/s": [900, 900, 900]},
        "flask_jobs": {"jobs/s": [130, 260, 390], "requests/s": [90, 90, 90]},
        "Huey": {"jobs/s": [100, 200, 300], "requests/s": [50, 50, 50]},
        "Celery": {"jobs/s": [50, 50, 50], "requests/s": [100, 100, 100]},
    }

    assert list(SECTIONS["throughput"].targets({"Redis": rows})) == [
        ["Redis: jobs/s relative to Huey", "≥ 1.20", "1.30 ±0%", "yes"],
        ["Redis: requests/s relative to Celery", "≥ 0.95", "0.90 ±0%", "no"],
    ]


@pytest.mark.slow
def test_failing_measurement_is_reported_and_the_rest_still_run() -> None:
    script = (
        "from benchmarks import run\n"
        "def broken(stage, amounts): raise ZeroDivisionError('there are no figures')\n"
        "run.MEASURES['two processes'] = broken\n"
        "run.main()\n"
    )
    options = ["--measure", "two processes", "--measure", "dispatch and drain"]

    output = _run_python("-c", script, *TINY, *options)

    assert re.search(rf"^\| flask_jobs *{NUMBERS}{{3}}", output, re.MULTILINE), output
    reason = r"\(ZeroDivisionError: there are no figures\)"
    assert re.search(rf"^Left out: two processes of flask_jobs on SQLite {reason}\.$", output, re.MULTILINE)


@pytest.mark.slow
def test_recovery_time_of_a_killed_job_is_reported() -> None:
    output = _run_python("-m", "benchmarks.run", *TINY, "--measure", "death")

    assert re.search(r"^\| flask_jobs .*\| *\d\.\d\d \|$", output, re.MULTILINE), output


@pytest.mark.slow
def test_executor_overhead_is_measured_with_and_without_signing() -> None:
    output = _run_python("-m", "benchmarks.executor", "--jobs", "20", "--repeats", "2")

    for kind in ("signed", "JOBS_SIGN off"):
        assert re.search(rf"^\| {kind} *{NUMBERS}{{4}}$", output, re.MULTILINE), output


@pytest.mark.slow
def test_compare_script_benchmarks_a_checkout_with_and_without_open_dashboards() -> None:
    options = ["--store", "SQLite", "--rounds", "1", "--drains", "1", "--jobs", "20"]

    output = _run_python("-m", "benchmarks.compare", *options, ".", ".,BENCH_TABS=2")

    assert re.search(r"^SQLite +\d+ jobs/s +1\.000  \.$", output, re.MULTILINE), output
    assert re.search(r"^SQLite +\d+ jobs/s +\d\.\d+  \.,BENCH_TABS=2$", output, re.MULTILINE), output


def test_a_competing_library_that_measures_zero_can_rank_best() -> None:
    idle = {"flask_jobs": 1.0, "Huey": 0.5, "Celery": 0.0}
    rows = [Row(each, {"idle, % of a core": [idle[each.name]]}) for each in CONTENDERS if each.name in idle]

    assert "0.00 (Celery)" in tables(Sheet("Redis", rows))[0]


def _run_python(*arguments: str) -> str:
    done = subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, timeout=110)
    assert done.returncode == 0, done.stderr
    return done.stdout
