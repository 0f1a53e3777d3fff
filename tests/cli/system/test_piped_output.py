"""A worker's piped output is complete and in order, and has each line once."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

APP = """
import logging, os
from flask import Flask
from flask_jobs import Jobs

{setup}
app = Flask("chatty", instance_path=os.getcwd())
app.config["SECRET_KEY"] = "test"
jobs = Jobs(app)

@jobs.task("greet")
def greet():
    print("Printed")
    logging.warning("Logged")

if not os.path.exists("dispatched"):
    os.mkdir("dispatched")
    with app.app_context():
        jobs.dispatch(greet())
"""


@pytest.mark.parametrize(
    ("setup", "prefix"),
    [
        pytest.param("", "Z INFO ", marks=pytest.mark.release),
        ("logging.warning('Importing')", "Z INFO "),
        pytest.param("logging.basicConfig(level='INFO')", "INFO:flask_jobs.lifecycle:", marks=pytest.mark.release),
    ],
    ids=["unconfigured", "logs-during-import", "configured"],
)
def test_each_line_appears_once_and_in_order(tmp_path: Path, setup: str, prefix: str) -> None:
    (tmp_path / "chatty.py").write_text(APP.format(setup=setup))

    output = subprocess.check_output(
        [sys.executable, "-m", "flask", "--app", "chatty", "jobs", "work", "--stop-when-empty"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONUNBUFFERED": ""},
        stderr=subprocess.STDOUT,
        text=True,
        timeout=60,
    )

    (processed,) = (line for line in output.splitlines() if "succeeded in" in line)
    assert prefix in processed
    assert output.count("Logged") == 1
    assert output.index("Printed") < output.index("Logged") < output.index(processed)
