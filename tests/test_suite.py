"""The test suite itself: it always terminates, leaves no process behind, and CI leaves out no file."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from itertools import combinations, product
from pathlib import Path

import psutil
import pytest

from tests.support.pairwise import choose_pairwise
from tests.support.processes import wait_until
from tests.support.reaper import is_alive

pytestmark = pytest.mark.ci

CONFTEST = """
from contextlib import ExitStack
from tests.support.processes import running_tests
from tests.support.tiers import FolderTiers
from tests.support.watchdog import Watchdog

def pytest_configure(config):
    config.pluginmanager.register(Watchdog(grace=0))
    config.pluginmanager.register(FolderTiers())
    if not hasattr(config, "workerinput"):
        run = ExitStack()
        run.enter_context(running_tests())
        config.add_cleanup(run.close)
"""

HANGS = """
import ctypes, signal, pytest

def hang_with_the_gil():
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    ctypes.PyDLL(None).sleep(100)

@pytest.mark.timeout(3)
def test_in_the_call():
    hang_with_the_gil()

@pytest.mark.timeout(3)
def test_after_a_failure(request):
    request.addfinalizer(hang_with_the_gil)
    pytest.fail("failed", pytrace=False)

def test_next():
    pass
"""

SERVES = """
import json, os, sys
from tests.support.processes import ServerProcess

class Server(ServerProcess):
    def is_ready(self):
        return True

def test_serves(tmp_path):
    server = Server(tmp_path, ["sleep", "100"])
    server.start()
    print(json.dumps([server.pid, os.environ["JOBS_TEST_RUN"]]), flush=True)
    sys.stdin.read()
"""

TABLE = """
import pytest
from tests.support.stores import on

@on("sqlite", "redis")
@pytest.mark.parametrize("row", range(3))
def test_row(store, row): pass
"""

LIST_MARKERS = """
import json, pathlib, sys, pytest

class Lister:
    def pytest_collection_finish(self, session):
        markers = {item.nodeid: [marker.name for marker in item.iter_markers()] for item in session.items}
        pathlib.Path(sys.argv[1]).write_text(json.dumps(markers))

sys.exit(pytest.main(["--collect-only", "-qq", "-m", "not (alone or volume)"], plugins=[Lister()]))
"""


@pytest.fixture
def start_pytest(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n ci\n")
    (tmp_path / "tests/system").mkdir(parents=True)
    base = {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def start(source, *arguments, folder="tests/system"):
        (tmp_path / folder / "test_inner.py").write_text(source)
        process = subprocess.Popen(
            [sys.executable, "-m", "pytest", "-q", "-p", "timeout", "--basetemp=temp", *arguments],
            env=os.environ | base,
            cwd=tmp_path,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        yield start


@pytest.mark.release
@pytest.mark.parametrize("name", ["test_in_the_call", "test_after_a_failure"])
def test_an_uninterruptible_hang_fails_with_a_stack_dump_and_the_run_continues(start_pytest, name):
    run = start_pytest(HANGS, "-p", "xdist", "-n", "1", "-k", f"{name} or test_next")

    output, _ = run.communicate(timeout=90)

    assert run.returncode == 1
    assert "in hang_with_the_gil" in output
    assert f"crashed while running 'tests/system/test_inner.py::{name}'" in output
    assert "1 passed" in output


@pytest.mark.parametrize("number", [0, signal.SIGTERM, signal.SIGKILL], ids=["finished", "terminated", "killed"])
def test_servers_and_their_files_are_cleaned_up_after_the_run(start_pytest, number):
    run = start_pytest(SERVES, "-s")
    pid, folder = json.loads(run.stdout.readline())
    server = psutil.Process(pid)

    os.killpg(run.pid, number)
    run.communicate(timeout=60)

    wait_until(lambda: not is_alive(server), what="the end of the server")
    assert not Path(folder).exists()


@pytest.mark.parametrize(("folder", "quick"), [("tests", ["0-sqlite", "1-sqlite", "2-sqlite"]), ("tests/system", [])])
def test_the_quick_tier_has_every_row_on_the_first_store_and_no_system_test(start_pytest, folder, quick):
    run = start_pytest(TABLE, "--collect-only", "-m", "not ci", folder=folder)

    output, _ = run.communicate(timeout=60)

    assert re.findall(r"::test_row\[(.+)\]", output) == quick
    assert f"{6 - len(quick)} deselected" in output


@pytest.mark.timeout(300)
def test_ci_runs_something_from_every_file_apart_from_load_and_timing_tests(tmp_path):
    listing = tmp_path / "markers.json"
    subprocess.run([sys.executable, "-c", LIST_MARKERS, listing], cwd=Path(__file__).parents[1], check=True)

    tests = [(name.partition("::")[0], markers) for name, markers in json.loads(listing.read_text()).items()]

    assert {file for file, markers in tests if "release" not in markers} == {file for file, _ in tests}


def test_a_pairwise_selection_has_every_pair_in_few_cases():
    cases = ["".join(letters) for letters in product("abcde", "fghi", "jklm")]

    chosen = choose_pairwise({case: case for case in cases})

    assert all(any(set(pair) <= set(each) for each in chosen) for case in cases for pair in combinations(case, 2))
    assert len(chosen) < len(cases) / 2
