"""Relies on `jobs_fake` working with a second app's client that keeps its context, and after another test's fake."""

import re
import subprocess
import sys
from pathlib import Path

TESTS = """
import pytest
from flask import Flask, current_app
from flask_jobs import Jobs

jobs = Jobs()

@jobs.task("greet")
def greet():
    pass

def create_app(name):
    app = Flask(name)
    app.config.update(SECRET_KEY="invented", TESTING=True)
    jobs.init_app(app)
    app.get("/")(lambda: jobs.dispatch(greet()).id)
    return app

@pytest.fixture
def app():
    app = create_app("shop")
    with app.app_context():
        yield app

@pytest.fixture
def admin():
    admin = create_app("admin")
    with admin.app_context():
        yield admin

@pytest.fixture
def admin_client():
    with create_app("admin").test_client() as client:
        yield client

@pytest.fixture(scope="session")
def reports_queue():
    with create_app("reports").app_context():
        return jobs.fake_queue("fake")

def test_reports(reports_queue):
    reports_queue.assert_nothing_pushed()

def test_context(admin, jobs_fake):
    print("result:", current_app.name)

def test_client(admin_client, jobs_fake):
    admin_client.get("/")
    print("result:", current_app.name, len(jobs_fake.pushed()))
"""

Path("test_admin.py").write_text(TESTS)
command = [sys.executable, "-m", "pytest", "-q", "-s", "-p", "no:cacheprovider", "-p", "no:randomly"]
output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
print(re.findall("result: (.*)", output))
