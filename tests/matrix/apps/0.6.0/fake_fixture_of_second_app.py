"""Relies on `jobs_fake` leaving the context of a second app active in a test that does not use the fixture `app`."""

import subprocess
import sys
from pathlib import Path

TESTS = """
import pytest
from flask import Flask, current_app, g, has_request_context
from flask_jobs import Jobs

jobs = Jobs()

@jobs.task("greet")
def greet():
    print("result:", current_app.name)

def create_app(name):
    app = Flask(name)
    app.config.update(SECRET_KEY="invented", TESTING=True)
    jobs.init_app(app)
    return app

@pytest.fixture(scope="session")
def app():
    app = create_app("shop")
    with app.test_request_context():
        yield app

@pytest.fixture
def admin():
    admin = create_app("admin")
    with admin.app_context():
        g.user = "Ada"
        yield admin

def test_admin(admin, jobs_fake):
    print("result:", g.get("user"), has_request_context())
    jobs.dispatch(greet())
    jobs_fake.drain()
"""

Path("test_admin.py").write_text(TESTS)
command = [sys.executable, "-m", "pytest", "-q", "-s", "-p", "no:cacheprovider"]
output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
print([line for line in output.splitlines() if line.startswith("result:")])
