"""A worker process that its jobs have damaged is replaced after the first failure, and no other process is."""

import os
import shutil
import subprocess
import sys
import textwrap

import pytest

APP = """
import contextlib, os, resource, shutil, sqlite3, tempfile
from pathlib import Path

from flask import Flask
from flask_jobs import Jobs, StoreRefused

FOLDER = Path(os.environ["SHOP_FOLDER"])
app = Flask("shop")
app.config.update(SECRET_KEY="key", JOBS_CONNECTIONS={"database": {"url": f"sqlite:///{FOLDER}/jobs.sqlite"}})
jobs = Jobs(app)


def leak(*, spare):
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    leaked = []
    with contextlib.suppress(OSError):
        while True:
            leaked.append(os.open(os.devnull, os.O_RDONLY))
    for descriptor in leaked[:spare]:
        os.close(descriptor)


def leave_in_deleted_directory():
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)


def open_many():
    with contextlib.ExitStack() as stack:
        for _ in range(100):
            stack.enter_context(open(os.devnull))


HARM = {
    "all descriptors": lambda: leak(spare=0),
    "most descriptors": lambda: leak(spare=60),
    "directory": leave_in_deleted_directory,
    "release": lambda: shutil.rmtree(os.getcwd()),
    "nothing": lambda: None,
}
WORK = {
    "file": lambda: open(os.devnull).close(),
    "files": open_many,
    "sqlite": lambda: sqlite3.connect(FOLDER / "other.sqlite").close(),
    "path": lambda: os.path.abspath("templates"),
    "bug": lambda: 1 / 0,
}


@jobs.task("harm")
def harm(kind):
    HARM[kind]()


@jobs.task("work", backoff=0)
def work(kind, number):
    WORK[kind]()
    (FOLDER / f"done-{number}").mkdir()
"""


def run(tmp_path, *arguments):
    release = tmp_path / "release"
    release.mkdir(exist_ok=True)
    (release / "shop.py").write_text(APP)
    environment = {**os.environ, "SHOP_FOLDER": str(tmp_path)}
    done = subprocess.run([sys.executable, *arguments], cwd=release, env=environment, capture_output=True, text=True)
    shutil.rmtree(release, ignore_errors=True)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def work_after(tmp_path, harm, work, *options):
    """Run a harmful job and then, in order, three others. Return the log and how many of those have succeeded."""
    dispatch = f"""
        from shop import *
        with app.app_context():
            jobs.chain([harm({harm!r}), *(work({work!r}, number) for number in range(3))])
    """
    run(tmp_path, "-c", textwrap.dedent(dispatch))
    log = run(tmp_path, "-m", "flask", "--app", "shop", "jobs", "work", "--stop-when-empty", *options)
    return log, len(list(tmp_path.glob("done-*")))


@pytest.mark.parametrize(
    ("harm", "work", "threads", "reason"),
    [
        ("all descriptors", "file", "1", "run out of file descriptors"),
        ("all descriptors", "sqlite", "1", "run out of file descriptors"),
        ("most descriptors", "files", "1", "run out of file descriptors"),
        ("directory", "path", "1", "left it in a deleted directory"),
        ("directory", "path", "2", "left it in a deleted directory"),
    ],
)
def test_a_damaged_process_is_replaced_and_the_log_says_why(tmp_path, harm, work, threads, reason):
    log, succeeded = work_after(tmp_path, harm, work, "--threads", threads)

    assert succeeded == 3, log
    assert reason in log
    assert "jobs have damaged the process; replacing it" in log
    assert "job limit" not in log


@pytest.mark.parametrize("harm", ["nothing", "release"])
def test_neither_an_ordinary_failure_nor_a_deleted_release_replaces_the_process(tmp_path, harm):
    log, _ = work_after(tmp_path, harm, "bug")

    assert "ZeroDivisionError" in log
    assert log.count("worker started") == 1


def test_a_worker_without_a_supervisor_asks_once_to_be_restarted(tmp_path):
    log, _ = work_after(tmp_path, "directory", "path", "--in-process")

    assert log.count("Restart this worker, because a job has left it in a deleted directory") == 1


def test_sqlite_blames_the_descriptors_instead_of_the_files_permissions(tmp_path):
    dispatch = """
        from shop import *
        with app.app_context():
            jobs.dispatch(harm("nothing"))
            jobs.close()
            leak(spare=0)
            try:
                jobs.dispatch(harm("nothing"))
            except StoreRefused as error:
                print(error)
    """

    output = run(tmp_path, "-c", textwrap.dedent(dispatch))

    assert "run out of file descriptors" in output
    assert "access" not in output
