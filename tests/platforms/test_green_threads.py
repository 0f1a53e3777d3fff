"""An app that monkey-patches on its first line. Only `make test-matrix` installs eventlet."""

import subprocess
import sys
from importlib.util import find_spec

import pytest

PATCHES = {
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}

APP = """
from flask import Flask
from flask_jobs import Jobs

app = Flask(__name__)
app.config["SECRET_KEY"] = "secret"
Jobs(app)
"""


@pytest.mark.parametrize("library", PATCHES)
def test_worker_refuses_to_start_under_monkey_patching_and_explains_why(library, tmp_path):
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    (tmp_path / "app.py").write_text(PATCHES[library] + APP)

    command = [sys.executable, "-m", "flask", "jobs", "work", "--once"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)

    assert result.returncode == 1
    assert f"Error: {library} has patched the standard library" in result.stderr
