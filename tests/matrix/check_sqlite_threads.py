"""Runs `shop/threaded.py` in a threaded worker, with the interpreter in `SHOP_PYTHON` or with this interpreter."""

import json
import re
import sqlite3
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path

from tests.matrix.test_app import PYTHON, run
from tests.support.processes import wait_until


@contextmanager
def worker(*, threads):
    """Start a worker without a supervisor, which would replace it if it froze."""
    options = ["--in-process", "--stop-when-empty", "--tries=1", f"--threads={threads}"]
    command = [*PYTHON, "-m", "flask", "--app", "threaded", "jobs", "work", *options]
    with Path("log").open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            yield process
        finally:
            process.kill()


def failed_jobs():
    listing = json.loads(run("flask --app threaded jobs failed --json"))
    return {job["name"]: job["error"]["type"].rpartition(".")[2] for job in listing["failed"]}


def warned_jobs():
    return set(re.findall(r"(\S+) has held SQLite's write lock", Path("log").read_text()))


def is_locked(scenario):
    with closing(sqlite3.connect(f"{scenario}.sqlite", timeout=0)) as connection:
        try:
            connection.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError:
            return True
    return False


def foreign_calls():
    path = Path("foreign-calls")
    return set(path.read_text().splitlines()) if path.exists() else set()


def test_jobs_that_wait_for_the_write_lock_or_match_a_regexp_do_not_freeze_the_worker():
    run("threaded writers")

    with worker(threads=4) as process:
        assert process.wait(60) == 0

    with closing(sqlite3.connect("shop.sqlite")) as connection:
        assert connection.execute("SELECT count(*) FROM stock WHERE amount = 5").fetchall() == [(4,)]


def test_only_transactions_that_hold_the_write_lock_are_reported_and_no_other_thread_calls_their_connections():
    holding = run("threaded scenarios").split()

    with worker(threads=40) as process:
        wait_until(lambda: "last" in warned_jobs() or foreign_calls(), interval=0.1)
        warned = warned_jobs()
        locked = set(filter(is_locked, warned))
        Path("finish").touch()
        assert process.wait(60) == 0

    assert foreign_calls() == set()
    assert warned == locked == {*holding, "last"}
    assert "Traceback" not in Path("log").read_text()


def test_a_timeout_interrupts_a_running_statement_but_not_a_connection_that_is_closing():
    run("threaded timeouts")

    with worker(threads=2) as process:
        process.wait(60)

    assert foreign_calls() == set()
    assert failed_jobs() == {"endless": "JobTimeout", "closing": "JobTimeout"}
