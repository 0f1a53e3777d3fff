"""`check` and `work` warn if jobs would not compute with the app's decimal settings, and their advice works."""

from __future__ import annotations

import decimal
import json
import subprocess
import sys
from collections.abc import Iterator
from contextvars import Context
from pathlib import Path

import pytest
from flask import Flask

from flask_jobs import Jobs
from flask_jobs.cli import jobs_cli

APP = """
import decimal, os
from flask import Flask
from flask_jobs import Jobs

decimal.getcontext().rounding = decimal.ROUND_HALF_UP
{advice}
app = Flask("billing", instance_path=os.getcwd())
app.config["SECRET_KEY"] = "test"
jobs = Jobs(app)

@jobs.task("invoice")
def invoice():
    print(f"Total: {{round(decimal.Decimal('2.665'), 2)}}")
    decimal.getcontext().rounding = decimal.ROUND_DOWN

if not os.path.exists("dispatched"):
    os.mkdir("dispatched")
    with app.app_context():
        for _ in range(3):
            jobs.dispatch(invoice())
        jobs.close()
"""

ADVICE = "decimal.DefaultContext.rounding = decimal.ROUND_HALF_UP"


@pytest.fixture(autouse=True)
def restore_default_context(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    default = decimal.DefaultContext
    before = default.copy()
    monkeypatch.setattr(decimal, "DefaultContext", default)
    yield
    for name in ("prec", "rounding", "Emin", "Emax", "capitals", "clamp", "traps"):
        setattr(default, name, getattr(before, name))


def check(folder: Path, setup: str, **config: object) -> list[str]:
    """Run `setup` in a new context, as at import, and return the statements that `check` advises there."""
    app = Flask("billing", instance_path=str(folder))
    app.config.update(SECRET_KEY="test", **config)
    Jobs(app)
    context = Context()
    context.run(exec, setup, {**vars(decimal), "decimal": decimal})
    result = context.run(app.test_cli_runner().invoke, jobs_cli, ["check", "--no-store", "--json"])
    assert result.exit_code == 0
    warnings = json.loads(result.stdout).get("warnings", [])
    return [each["advice"].partition(": ")[2] for each in warnings if each["check"] == "decimal-context"]


@pytest.mark.parametrize(
    "setup",
    [
        "getcontext().rounding = ROUND_HALF_UP",
        "getcontext().prec = 6",
        "getcontext().Emin = -99",
        "getcontext().Emax = 99",
        "getcontext().capitals = 0",
        "getcontext().clamp = 1",
        "getcontext().traps[FloatOperation] = True",
        "getcontext().traps[DivisionByZero] = False",
        "setcontext(BasicContext)",
        "setcontext(ExtendedContext)",
        "DefaultContext.prec = 6; getcontext().prec = 9",
        "DefaultContext.prec = 6; getcontext().rounding = ROUND_UP",
        "decimal.DefaultContext = Context(prec=6); setcontext(decimal.DefaultContext)",
    ],
)
def test_the_advice_gives_jobs_the_settings_of_the_app(tmp_path: Path, setup: str) -> None:
    default = decimal.DefaultContext
    (advice,) = check(tmp_path, setup)
    app_context = Context()
    app_context.run(exec, setup, {**vars(decimal), "decimal": decimal})
    decimal.DefaultContext = default

    exec(advice, {"decimal": decimal})

    assert repr(Context().run(decimal.getcontext)) == repr(app_context.run(decimal.getcontext))


@pytest.mark.parametrize(
    "setup",
    [
        "",
        "Decimal(1) / 3",
        "DefaultContext.prec = 6",
        "getcontext(); DefaultContext.prec = 6; DefaultContext.traps[Inexact] = True",
        "getcontext().prec = 6; DefaultContext.prec = 6",
        "DefaultContext.prec = 6; getcontext().prec = 6",
        "DefaultContext.prec = 6; setcontext(DefaultContext)",
        "with localcontext(prec=6): pass",
    ],
)
def test_an_app_whose_settings_reach_its_jobs_gets_no_warning(tmp_path: Path, setup: str) -> None:
    assert check(tmp_path, setup) == []


def test_the_warning_can_be_silenced(tmp_path: Path) -> None:
    assert check(tmp_path, "getcontext().prec = 6", JOBS_SILENCED_CHECKS=["decimal-context"]) == []


def work(folder: Path, *options: str, advice: str) -> str:
    (folder / "billing.py").write_text(APP.format(advice=advice))
    command = [sys.executable, "-m", "flask", "--app", "billing", "jobs", "work", "--stop-when-empty", *options]
    return subprocess.check_output(command, cwd=folder, stderr=subprocess.STDOUT, text=True, timeout=60)


def test_work_warns_once_at_startup(tmp_path: Path) -> None:
    output = work(tmp_path, advice="")

    assert output.count(f"{ADVICE} [decimal-context]") == 1
    assert output.count("Total: 2.66") == 3


@pytest.mark.parametrize(
    "options",
    [
        pytest.param("", marks=pytest.mark.release),
        pytest.param("--no-preload", marks=pytest.mark.release),
        pytest.param("--in-process", marks=pytest.mark.release),
        pytest.param("--preload --threads 2", marks=pytest.mark.skipif(sys.platform != "linux", reason="needs fork")),
    ],
)
def test_every_job_of_a_worker_rounds_as_the_default_context_says(tmp_path: Path, options: str) -> None:
    output = work(tmp_path, *options.split(), advice=ADVICE)

    assert "decimal-context" not in output
    assert output.count("Total: 2.67") == 3
