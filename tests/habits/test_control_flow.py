"""Runs generated programs. However often a job is woken, it has the effects of a run in which waits block, or the
library says why not.
"""

from __future__ import annotations

import logging
import os
from contextlib import ExitStack, nullcontext
from dataclasses import replace
from difflib import unified_diff
from functools import cache

import pytest

from flask_jobs import CheckpointError
from flask_jobs.records.caught import CaughtErrors
from flask_jobs.records.names import Names
from flask_jobs.records.writer import RecordWriter
from tests.habits.application import Setup, open_application
from tests.habits.blocking import run_blocking
from tests.habits.programs import generate
from tests.habits.waking import Order, Waking, WokenRun

QUICK_SEEDS = {"fake": range(48), "sqlite": range(48, 60)}
CI_SEEDS = {"postgresql": range(500, 505), "mariadb": range(550, 555), "redis": range(600, 605)}
RELEASE_SEEDS = {
    "fake": range(100, 400),
    "sqlite": range(400, 500),
    "postgresql": range(505, 550),
    "mariadb": range(555, 600),
    "redis": range(605, 650),
}


def list_cases():
    if chosen := os.environ.get("JOBS_TEST_SEEDS"):
        first, _, last = chosen.partition("-")
        return [(store, seed) for store in RELEASE_SEEDS for seed in range(int(first), int(last or first) + 1)]
    return [
        pytest.param(store, seed, marks=marks)
        for seeds, marks in ((QUICK_SEEDS, ()), (CI_SEEDS, pytest.mark.ci), (RELEASE_SEEDS, pytest.mark.release))
        for store in seeds
        for seed in seeds[store]
    ]


@pytest.fixture(scope="module")
def find_app(tmp_path_factory):
    """Share one app per store, because creating it takes longer than a test."""

    def open_app(store):
        app = stack.enter_context(open_application(Setup(store), tmp_path_factory.mktemp("programs")))
        app.jobs.model("order")(Order)
        return app

    with ExitStack() as stack:
        yield cache(open_app)


def find_fault(app, program, *, waking, caplog):
    """Run the program, and describe how it contradicts the blocking run. Return an empty list if it does not."""
    expected, wakes = run_blocking(program)
    caplog.clear()
    with app.flask.app_context(), app.jobs.fake() if app.setup.store == "fake" else nullcontext():
        run = WokenRun(app, program, waking)
        run.finish(wakes)
        differences = list(unified_diff(expected, run.shop.read_effects(), "blocking", "woken", lineterm=""))
    # A worker also warns of every attempt that raises, which explains nothing.
    warnings = [
        record.getMessage()
        for record in caplog.records
        if record.levelno >= logging.WARNING and record.name.startswith("flask_jobs.records")
    ]
    error = run.result.error
    is_explained = isinstance(error, CheckpointError) if error else bool(warnings)
    if program.hazard and is_explained:
        return []
    return [*differences, *warnings, *([str(run.result)] if error else [])]


def check(app, program, caplog):
    for waking in Waking:
        try:
            if fault := find_fault(app, program, waking=waking, caplog=caplog):
                raise AssertionError("\n".join(["The job differs from its blocking run.", *fault]))
        except Exception as error:  # any failure needs the program to be understood
            error.add_note(f"\n# woken {waking.value}\n{program}")
            raise


@pytest.mark.parametrize(("store", "seed"), list_cases())
def test_effects_do_not_depend_on_how_often_a_job_is_woken(find_app, caplog, store, seed):
    program = generate(seed)

    check(find_app(store), replace(program, is_atomic=False) if store == "redis" else program, caplog)


@pytest.mark.parametrize(
    ("owner", "method", "value"),
    [
        pytest.param(CaughtErrors, "has_failed_before", False, id="forgets_errors"),
        pytest.param(Names, "number", "one", id="confuses_names"),
        pytest.param(RecordWriter, "warn", None, id="never_warns"),
    ],
)
@pytest.mark.ci
def test_the_quick_programs_notice_a_broken_library(find_app, caplog, monkeypatch, owner, method, value):
    monkeypatch.setattr(owner, method, lambda *arguments: value)
    programs = [generate(seed) for seed in QUICK_SEEDS["fake"]]

    assert any(find_fault(find_app("fake"), program, waking=Waking.OFTEN, caplog=caplog) for program in programs)
