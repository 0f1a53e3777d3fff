"""Development on Windows: simulated, or real if `WINDOWS_PYTHON` is a command such as `wine python.exe`."""

import json
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.databases import MARIADB, POSTGRESQL, own_database, required_server
from tests.support.servers import own_prefix, required_redis

WINDOWS_PYTHON = shlex.split(os.environ.get("WINDOWS_PYTHON", ""))

REMOVE_POSIX = """
import asyncio, os, select, signal, socket, subprocess, sys, time  # asyncio and subprocess check sys.platform

for module, names in {
    os: "fork register_at_fork killpg getpgrp setpgid getuid waitid pread set_blocking memfd_create sysconf "
        "sched_getaffinity O_NONBLOCK O_CLOEXEC WNOHANG",
    select: "poll epoll",
    signal: "SIGALRM SIGHUP SIGQUIT SIGKILL SIGUSR1 SIGUSR2 SIGCONT SIGCHLD SIG_BLOCK SIG_SETMASK setitimer getitimer "
        "pthread_sigmask pthread_kill",
    socket: "MSG_DONTWAIT send_fds recv_fds",
    time: "clock_gettime CLOCK_MONOTONIC",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
import selectors
selectors.DefaultSelector = selectors.SelectSelector
del selectors.PollSelector
vars(selectors).pop("EpollSelector", None)
sys.modules.update(fcntl=None, pwd=None, resource=None)
"""

JOBS = ("-m", "flask", "jobs")


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    shutil.copy(Path(__file__).with_name("development_app.py"), tmp_path / "app.py")
    monkeypatch.chdir(tmp_path)
    if not WINDOWS_PYTHON:
        (tmp_path / "sitecustomize.py").write_text(REMOVE_POSIX)
        monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)


@pytest.fixture(
    params=["sqlite", *(pytest.param(name, marks=pytest.mark.release) for name in ("postgresql", "mysql", "redis"))]
)
def _store(request, monkeypatch):
    def configure(driver, **settings):
        monkeypatch.setenv("FLASK_JOBS_DEFAULT", driver)
        monkeypatch.setenv("FLASK_JOBS_CONNECTIONS", json.dumps({driver: {"driver": driver, **settings}}))

    if request.param == "sqlite":
        yield
    elif request.param == "redis":
        url = required_redis()
        with own_prefix(url) as prefix:
            configure("redis", url=url, prefix=prefix)
            yield
    else:
        server = required_server(POSTGRESQL if request.param == "postgresql" else MARIADB)
        with own_database(server, f"flask_jobs_windows_{os.getpid()}") as url:
            configure("database", url=url.render_as_string(hide_password=False))
            run(*JOBS, "init-db")
            yield


def run(*arguments, exit_code=0):
    command = [*(WINDOWS_PYTHON or [sys.executable]), *arguments]
    # Python under Wine starts only if its standard streams are pipes.
    result = subprocess.run(command, input="", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace")
    assert result.returncode == exit_code, result.stdout
    return result.stdout


@pytest.mark.usefixtures("_store")
def test_jobs_are_dispatched_and_run_by_an_in_process_worker():
    web = run("app.py")
    worker = run(*JOBS, "work", "--stop-when-empty")

    assert "Hello, sync" in web
    assert "Dashboard: 200" in web
    assert "Hello, fake" not in web + worker
    assert worker.count("no supervision, hard time limits") == 1
    assert "JobTimeout" in worker
    assert "Hello, worker" in worker
    assert "Hello, asyncio" in worker


@pytest.mark.usefixtures("_store")
def test_a_schedule_wakes_the_worker_and_ctrl_c_lets_the_job_finish(monkeypatch):
    monkeypatch.setenv("SCHEDULE", "1")

    output = run(*JOBS, "work")

    assert "Finished after Ctrl-C" in output
    assert "Traceback" not in output


@pytest.mark.release
def test_a_second_ctrl_c_releases_the_running_job():
    run(*JOBS, "dispatch", "wait", "--field", "step=0.01", "--field", "presses=2")

    assert "released" in run(*JOBS, "work", exit_code=1)


@pytest.mark.release
def test_a_third_ctrl_c_exits_even_if_the_job_is_blocked():
    run(*JOBS, "dispatch", "wait", "--field", "step=600", "--field", "presses=3")

    assert "Interrupted." in run(*JOBS, "work", exit_code=130)


def test_options_that_need_a_supervisor_are_rejected():
    output = run(*JOBS, "work", "--processes", "2", "--reload", "--memory", "100", exit_code=2)

    assert "Not available on this system: --memory, --processes, --reload." in output


@pytest.mark.release
@pytest.mark.timeout(600)
def test_cli_commands_run_without_a_traceback():
    run("app.py")
    run(*JOBS, "work", "--stop-when-empty")

    assert "push-again" in run(*JOBS, "--help")
    assert "overrun" in run(*JOBS, "failed")
    for command in (
        "check",
        "status",
        "retry --all",
        "list",
        "pause default",
        "schedules",
        "workers",
        "locks",
        "log",
        "restart",
    ):
        assert "Traceback" not in run(*JOBS, *command.split())
