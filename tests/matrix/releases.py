"""Runs the shop's commands and workers on the release in `OLD_PYTHON` and on this one."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import flask_jobs
from tests.chaos import ledger
from tests.support.processes import wait_until

PYTHONS = {"old": os.environ["OLD_PYTHON"], "new": sys.executable}
HAS_RECORDS = os.environ["OLD_RELEASE"] != "0.1.0"
HAS_WAITS = os.environ["OLD_RELEASE"] not in ("0.1.0", "0.2.0")
HAS_HISTORY = os.environ["OLD_RELEASE"] not in ("0.1.0", "0.2.0", "0.3.0")

_PACKAGE_FOLDERS = {"old": Path(PYTHONS["old"]).parents[1], "new": Path(flask_jobs.__file__).parent}


def command(release, arguments):
    return [PYTHONS[release], "-m", "flask", *arguments.split()]


def run(release, arguments):
    return subprocess.check_output(command(release, arguments), text=True, timeout=120)


@contextmanager
def running(release, arguments):
    """Run a command during the block. It must then exit successfully on SIGTERM."""
    with subprocess.Popen(command(release, arguments)) as process:
        try:
            yield
        finally:
            process.terminate()
    assert process.returncode == 0


def worker(release, options=""):
    return running(release, f"jobs work --queue {release},default {options}")


def listed(release, what, options=""):
    key = {"workers": "supervisors", "failed": "failed", "list": "jobs", "batches": "batches"}[what]
    return json.loads(run(release, f"jobs {what} {options} --json"))[key]


class Events:
    """The ledger of `rolling_series.py`. An event's `release` is the one that its process has really imported."""

    def __init__(self, reader):
        self._reader = reader
        self._lines = []

    def find(self, *names, **fields):
        """Return the events with one of these names and all these fields, in order."""
        self._lines += [{**line, "release": _identify_release(line["package"])} for line in self._reader.new()]
        return [line for line in self._lines if line["event"] in names and fields.items() <= line.items()]

    def labels(self, name, **fields):
        """Return the labels of the jobs that have such an event."""
        return {line["label"] for line in self.find(name, **fields)}

    def wait_for_jobs(self, labels):
        """Wait until each of these jobs has run to its end."""
        try:
            wait_until(lambda: labels <= self.labels("end"), what="the jobs", interval=0.1)
        except AssertionError as error:
            error.add_note(f"These have not run: {sorted(labels - self.labels('end'))}")
            raise


@contextmanager
def recorded_events():
    """Give the shop in the current folder a ledger, and yield its events."""
    # With the checkout on its path, the old release's interpreter would import this release.
    shutil.copy(ledger.__file__, "ledger.py")
    path = Path("events")
    path.touch()
    with closing(ledger.Reader(path)) as reader:
        yield Events(reader)


def _identify_release(package):
    (release,) = [release for release, folder in _PACKAGE_FOLDERS.items() if Path(package).is_relative_to(folder)]
    return release
