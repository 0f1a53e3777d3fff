"""The test suite itself: it always terminates, leaves no process behind, and rotates through all tests."""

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

CONFTEST = """
import os
from contextlib import ExitStack
from tests.support.processes import running_tests
from tests.support.rotation import Rotation
from tests.support.watchdog import Watchdog

def pytest_configure(config):
    config.pluginmanager.register(Watchdog(grace=0))
    config.pluginmanager.register(Rotation(int(os.environ.get("NUMBER", 0))))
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

ROTATES = """
import pytest

@pytest.mark.parametrize("store", ["sqlite", "redis"])
def test_quick(store): pass

@pytest.mark.slow
class TestSubject:
    def test_one(self): pass
    def test_two(self): pass

@pytest.mark.slow
@pytest.mark.alone
def test_timed(): pass
"""

ALWAYS_SAMPLED = """
import pytest

@pytest.mark.parametrize("store", ["sqlite", pytest.param("redis", marks=[pytest.mark.slow, pytest.mark.sampled])])
def test_everywhere(store): pass
"""

OFTEN_SAMPLED = """
import pytest

ON_A_SERVER = [pytest.param(number, marks=[pytest.mark.slow, pytest.mark.often_sampled]) for number in range(8)]

@pytest.mark.parametrize("case", ["quick", *ON_A_SERVER])
def test_case(case): pass
"""

LONG_TABLE = """
import pytest

@pytest.mark.parametrize("store", ["sqlite", "redis", "fake"])
@pytest.mark.parametrize("row", range(8))
def test_row(tmp_path, store, row): pass
"""


@pytest.fixture
def start_pytest(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n alone\n repeated\n extended\n")
    (tmp_path / "tests/system").mkdir(parents=True)
    base = {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def start(source, *arguments, folder="tests/system", **environment):
        (tmp_path / folder / "test_inner.py").write_text(source)
        process = subprocess.Popen(
            [sys.executable, "-m", "pytest", "-q", "-p", "timeout", "--basetemp=temp", *arguments],
            env=os.environ | base | environment,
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


@pytest.mark.slow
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


def test_rotations_cover_all_variants_and_slow_tests_except_timed_ones(start_pytest):
    def select(number):
        run = start_pytest(ROTATES, "--collect-only", "-m", "sampled or not (slow or repeated)", NUMBER=number)
        return [line.rpartition("::")[2] for line in run.communicate(timeout=60)[0].splitlines() if "::" in line]

    first, second = select("1"), select("2")

    assert len(first) == len(second)
    assert sorted(first + second) == ["test_one", "test_quick[redis]", "test_quick[sqlite]", "test_two"]


@pytest.mark.parametrize("number", ["1", "2"])
def test_a_variant_that_marks_itself_sampled_does_not_rotate_with_the_others(start_pytest, number):
    run = start_pytest(ALWAYS_SAMPLED, "--collect-only", "-m", "not repeated", NUMBER=number)

    assert run.communicate(timeout=60)[0].count("::test_everywhere") == 2


def test_often_sampled_tests_take_turns_while_their_quick_variant_always_runs(start_pytest):
    def select(number):
        run = start_pytest(OFTEN_SAMPLED, "--collect-only", "-m", "sampled or not (slow or repeated)", NUMBER=number)
        return set(re.findall(r"::test_case\[(\w+)\]", run.communicate(timeout=60)[0]))

    first, second = select("1"), select("2")

    assert len(first) == len(second) == 2
    assert first & second == {"quick"}


def test_each_row_of_a_table_runs_on_one_store_and_two_are_quick(start_pytest):
    def select(markers):
        run = start_pytest(LONG_TABLE, "--collect-only", "-m", markers, folder="tests")
        return sorted(re.findall(r"::test_row\[(\d)", run.communicate(timeout=60)[0]))

    assert select("not repeated") == list("01234567")
    assert len(select("not repeated and not extended")) == 2


def test_a_pairwise_selection_has_every_pair_in_few_cases():
    cases = ["".join(letters) for letters in product("abcde", "fghi", "jklm")]

    chosen = choose_pairwise({case: case for case in cases})

    assert all(any(set(pair) <= set(each) for each in chosen) for case in cases for pair in combinations(case, 2))
    assert len(chosen) < len(cases) / 2
