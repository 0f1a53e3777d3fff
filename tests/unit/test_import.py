from __future__ import annotations

import subprocess
import sys

SCRIPT = """
import sys, time
began = time.process_time()
import flask
after_flask = time.process_time()
from flask_jobs import Jobs
ended = time.process_time()
print(after_flask - began, ended - after_flask, "sqlalchemy" in sys.modules)
"""


def import_time_ratio() -> float:
    """The import time of the library as a fraction of Flask's."""
    run = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=True)
    flask, own, has_database = run.stdout.split()
    assert has_database == "False"
    return float(own) / float(flask)


def test_importing_the_package_takes_less_than_half_as_long_as_flask_and_loads_no_database_library() -> None:
    # Compare relative times, because a busy machine slows both imports. Retry, because it may stall only one.
    assert any(import_time_ratio() < 0.5 for _ in range(3))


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


def test_an_app_without_models_and_database_never_imports_sqlalchemy() -> None:
    run = subprocess.run([sys.executable, "-c", WITHOUT_MODELS], capture_output=True, text=True, check=True)

    assert run.stdout.splitlines() == ["Hello {'names': ('Ann', 1.5)}", "[]"]
