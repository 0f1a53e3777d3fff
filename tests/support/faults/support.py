"""Helpers for the fault tests: SQLite drivers and subprocesses."""

import json
import os
import subprocess
import sys
from pathlib import Path

import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Envelope
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.database import DatabaseDriver, open_engine

PROCESSES = Path(__file__).parent / "processes"


def open_driver(file, **options):
    driver = DatabaseDriver(open_engine(f"sqlite:///{file}"), **options)
    driver.prepare()
    return driver


def job(queue="default", *, body="{}", **options):
    return Push(Envelope(new_id(), "shop.send-invoice", queue, body), **options)


def start(script, *arguments, **environment):
    """Start a script from `processes/`, which prints one JSON value."""
    return subprocess.Popen(
        [sys.executable, PROCESSES / script, *map(str, arguments)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, **environment},
    )


def read_result(process, timeout=100):
    """Wait for the process and return its JSON output. Fail with its stderr if it exits with an error."""
    out, err = process.communicate(timeout=timeout)
    assert process.returncode == 0, err
    return json.loads(out)


def count(driver, table):
    with driver.engine.connect() as connection:
        return connection.execute(sa.text(f"SELECT count(*) FROM {table}")).scalar()
