"""Runs the release in `OLD_PYTHON` beside this one. Only the matrix's `upgrade` rows collect this file."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.processes import wait_until

PYTHONS = {"old": os.environ["OLD_PYTHON"], "new": sys.executable}


def command(release, arguments):
    return [PYTHONS[release], "-m", "flask", "--app", "rolling", *arguments.split()]


def run(release, arguments):
    return subprocess.check_output(command(release, arguments), text=True, timeout=120)


@contextmanager
def worker(release):
    with subprocess.Popen(command(release, f"jobs work --queue {release},default")) as process:
        try:
            yield
        finally:
            process.terminate()
    assert process.returncode == 0


def listed(release, what):
    key = {"workers": "supervisors", "failed": "failed", "list": "jobs"}[what]
    return json.loads(run(release, f"jobs {what} --json"))[key]


def read_logs():
    return {path.stem: path.read_text().split() for path in Path().glob("*.log")}


@pytest.mark.timeout(300)
@pytest.mark.usefixtures("_store")
@pytest.mark.parametrize("operator", PYTHONS)
def test_two_releases_finish_each_others_work(operator):
    expected = {
        **{f"chain-{sender}": ["0", "1", "2", "3"] for sender in PYTHONS},
        **{f"batch-{sender}": ["member"] * 4 + ["then"] for sender in PYTHONS},
        "unique": ["old"],
        "ordered": [f"{sender}{number}" for sender in PYTHONS for number in range(20)],
        "exclusive": ["alone"] * 12,
        "invoice": ["new", "new", "old", "old"],
    }
    lines = sum(map(len, expected.values()))
    run("old", "jobs init-db")
    for sender in PYTHONS:
        run(sender, f"dispatch {sender}")

    with worker("old"), worker("new"):
        wait_until(lambda: len(listed(operator, "workers")) == 2, what="both supervisors", within=60)
        run(operator, "jobs init-db")  # the new release upgrades the schema while both are working
        wait_until(lambda: len(listed(operator, "failed")) >= 4, what="the invoices to fail", within=60)
        assert [job["name"] for job in listed(operator, "failed")] == ["invoice"] * 4
        Path("repaired").touch()
        run(operator, "jobs retry --all")
        wait_until(lambda: sum(map(len, read_logs().values())) >= lines, what="all jobs", within=60)

    logs = read_logs()
    logs["invoice"].sort()
    assert logs == expected
    assert listed(operator, "list") == listed(operator, "failed") == []
