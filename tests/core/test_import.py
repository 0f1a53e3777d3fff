from __future__ import annotations

import subprocess
import sys

import pytest

SCRIPT = """
import sys
import flask
loaded_by_flask = set(sys.modules)
from flask_jobs import Jobs
print(len(loaded_by_flask), *sys.modules.keys() - loaded_by_flask)
"""

LOADED_ON_DEMAND = ("sqlalchemy", "redis", "flask_jobs.execution", "flask_jobs.sessions", "flask_jobs.serializer.codec")


@pytest.mark.ci
def test_importing_the_package_loads_few_modules_and_no_database_library() -> None:
    run = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=True)
    loaded_by_flask, *added = run.stdout.split()

    assert [name for name in added if name in LOADED_ON_DEMAND] == []
    assert len(added) < int(loaded_by_flask) / 4


WITHOUT_MODELS = """
import sys
from flask import Flask
from flask_jobs import Jobs
import flask_jobs.cli.status
import flask_jobs.supervisor.main
import flask_jobs.cli.work
import flask_jobs.drivers.redis

jobs = Jobs()

@jobs.task("greet")
def greet(name):
    print("Hello", name)

app = Flask("shop")
app.config["JOBS_DEFAULT"] = "sync"
jobs.init_app(app)
with app.app_context():
    jobs.dispatch(greet({"names": ("Ann", 1.5)}))
print([name for name in sys.modules if name.startswith("sqlalchemy")])
"""


@pytest.mark.ci
def test_an_app_without_models_and_database_never_imports_sqlalchemy() -> None:
    run = subprocess.run([sys.executable, "-c", WITHOUT_MODELS], capture_output=True, text=True, check=True)

    assert run.stdout.splitlines() == ["Hello {'names': ('Ann', 1.5)}", "[]"]
