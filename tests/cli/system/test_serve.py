"""`flask jobs serve` with real servers, signals and terminals."""

import json
import os
import shutil
import signal
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import psutil
import pytest
from flask import Flask

from flask_jobs import Jobs
from flask_jobs.cli import jobs_cli
from tests.platforms.test_without_posix import REMOVE_POSIX
from tests.support.processes import free_port, wait_until

needs_gevent = pytest.mark.skipif(find_spec("gevent") is None, reason="gevent is not installed")
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")

FLASK = (sys.executable, "-m", "flask", "--app", "shop")
SCRIPT = ("--", sys.executable, "shop.py")
GUNICORN = ("--", sys.executable, "-m", "gunicorn", "shop:app")
AS_PID_1 = ("unshare", "--map-root-user", "--pid", "--fork")
ATTACH_TERMINAL = """
import fcntl, os, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execv(sys.argv[1], sys.argv[1:])
"""
ONE_RUN = ["attempt 1 started", "attempt 1 ended"]


def events():
    return Path("events").read_text().splitlines()


def log():
    return Path("log").read_text()


def is_alive(process):
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


class Host:
    """Runs the command in the current directory, and remembers its processes."""

    def __init__(self):
        self.port = free_port()
        self.processes = []
        self.command = self.terminal = None

    def start(self, *arguments, prefix=(), stdin=subprocess.DEVNULL, flask=FLASK):
        with Path("log").open("w") as output:
            self.command = subprocess.Popen(
                [*prefix, *flask, "jobs", "serve", *arguments],
                stdin=stdin,
                stdout=output,
                stderr=output,
                start_new_session=True,
                preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),  # `nohup make test-all` ignores it
            )
        self.launcher = psutil.Process(self.command.pid)

    def start_in_container(self, *arguments):
        if not shutil.which("unshare") or subprocess.run([*AS_PID_1, "true"], check=False).returncode:
            pytest.skip("needs PID namespaces")
        self.start(*arguments, prefix=AS_PID_1)
        (self.launcher,) = wait_until(self.launcher.children)

    def start_in_terminal(self, *arguments):
        outer, inner = os.openpty()
        self.terminal = os.fdopen(outer, "wb", buffering=0)
        self.start(*arguments, prefix=(sys.executable, "-S", "-c", ATTACH_TERMINAL), stdin=inner)
        os.close(inner)

    def get(self, path):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=60) as response:
            return response.read().decode()

    def is_up(self):
        assert self.command.poll() is None
        with suppress(OSError):
            return self.get("/") == "up"
        return False

    def start_job(self):
        wait_until(self.is_up, interval=0.1)
        self.get("/job")
        wait_until(events)
        self.processes = [self.launcher, *self.launcher.children(recursive=True)]

    def find_child(self, word):
        return next(child for child in self.launcher.children() if word in child.cmdline())

    def terminate(self):
        self.launcher.terminate()

    def terminate_all(self):
        for process in self.processes:
            process.terminate()

    def terminate_unit(self):
        """Stop as systemd does by default."""
        for process in self.processes:
            process.terminate()
            process.resume()

    def press_ctrl_c(self):
        self.terminal.write(b"\x03")

    def close_terminal(self):
        self.terminal.close()

    def finish(self):
        """Release the job once the shutdown waits for it. Return the exit code when no process remains."""
        wait_until(lambda: "for 1 running job" in log())
        assert "attempt 1 ended" not in events()
        Path("release").touch()
        wait_until(lambda: not any(map(is_alive, self.processes)))
        return self.command.wait(60)

    def close(self):
        if self.command is None:
            return
        with suppress(psutil.NoSuchProcess):
            self.processes += [self.launcher, *self.launcher.children(recursive=True)]
        for process in self.processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        self.command.wait(60)
        if self.terminal is not None:
            self.terminal.close()
        sys.stdout.write(log())


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = Host()
    shutil.copy(Path(__file__).with_name("served_app.py"), tmp_path / "shop.py")
    (tmp_path / "events").touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setenv("FLASK_SECRET_KEY", "not a secret")
    monkeypatch.setenv("PORT", str(host.port))
    monkeypatch.setenv("FLASK_RUN_PORT", str(host.port))
    monkeypatch.setenv("GUNICORN_CMD_ARGS", f"--bind 127.0.0.1:{host.port}")
    yield host
    host.close()


@pytest.mark.parametrize(
    ("start", "server", "stop"),
    [
        pytest.param(Host.start, GUNICORN, Host.terminate_all, id="heroku"),
        pytest.param(Host.start_in_container, GUNICORN, Host.terminate, id="docker", marks=pytest.mark.release),
        pytest.param(Host.start, GUNICORN, Host.terminate_unit, id="systemd", marks=pytest.mark.release),
        pytest.param(Host.start, GUNICORN, Host.terminate, id="systemd-mixed", marks=pytest.mark.release),
        pytest.param(
            Host.start_in_terminal, (*SCRIPT, "drain"), Host.press_ctrl_c, id="ctrl-c", marks=pytest.mark.release
        ),
        pytest.param(
            Host.start_in_terminal, GUNICORN, Host.close_terminal, id="closed-terminal", marks=pytest.mark.release
        ),
    ],
)
def test_a_stop_neither_loses_nor_repeats_a_request_or_a_job(host, start, server, stop):
    start(host, *server)
    host.start_job()
    with ThreadPoolExecutor() as threads:
        response = threads.submit(host.get, "/slow")
        wait_until(lambda: "request started" in events())
        stop(host)
        code = host.finish()

    assert (code, response.result()) == (0, "complete")
    assert sorted(events()) == sorted([*ONE_RUN, "request started", "request ended"])
    assert "attempt 1) succeeded" in log()


@pytest.mark.release
@pytest.mark.parametrize(
    ("flask", "arguments"),
    [
        pytest.param((*FLASK, "--debug"), (), id="debug"),
        pytest.param(FLASK, ("--in-process", *SCRIPT), id="script"),
        pytest.param(FLASK, (*GUNICORN, "-k", "gevent"), id="gevent", marks=needs_gevent),
    ],
)
def test_jobs_run_beside_other_servers(host, flask, arguments):
    host.start(*arguments, flask=flask)
    host.start_job()
    host.terminate()

    assert (host.finish(), events()) == (0, ONE_RUN)


@pytest.mark.release
@pytest.mark.parametrize(("victim", "code"), [("server", 137), pytest.param("launcher", -9, marks=linux_only)])
def test_the_job_finishes_after_a_kill(host, victim, code):
    host.start()
    host.start_job()
    (host.launcher if victim == "launcher" else host.find_child("run")).kill()

    assert (host.finish(), events()) == (code, ONE_RUN)


@pytest.mark.release
def test_sigint_from_another_terminal_stops_the_server_too(host):
    host.start_in_terminal()
    host.start_job()
    host.launcher.send_signal(signal.SIGINT)

    assert (host.finish(), events()) == (0, ONE_RUN)


@pytest.mark.release
def test_a_later_stop_signal_interrupts_the_job(host):
    host.start("--grace", "600", "--timeout", "600")
    host.start_job()
    wait_until(lambda: host.command.terminate() or host.command.poll() is not None, interval=0.3)

    assert events() == ["attempt 1 started"]
    assert "released" in log()


@pytest.mark.release
def test_no_request_fails_while_the_workers_fail_or_restart(host):
    def request_until(text, count):
        wait_until(lambda: host.get("/") == "up" and log().count(text) >= count, interval=0.1)

    Path("broken").touch()
    host.start(*GUNICORN)
    wait_until(host.is_up)
    request_until("Retrying in 2 s", 1)
    Path("broken").unlink()
    request_until("worker started", 1)
    subprocess.run([*FLASK, "jobs", "restart"], check=True)
    request_until("worker started", 2)
    host.launcher.send_signal(signal.SIGHUP)
    request_until("worker started", 3)
    request_until("Booting worker", 2)
    host.find_child("work").kill()
    request_until("worker started", 4)

    assert "was killed by signal 9, so no jobs are started. Retrying in 1 s." in log()


@pytest.mark.release
@pytest.mark.parametrize(("driver", "scheme"), [("redis", "redis"), ("rabbitmq", "amqp")])
def test_the_server_and_the_workers_start_while_the_store_is_unreachable(host, monkeypatch, driver, scheme):
    connection = {"driver": driver, "url": f"{scheme}://127.0.0.1:{free_port()}"}
    if driver == "rabbitmq":
        connection["store"] = "database"
    monkeypatch.setenv("FLASK_JOBS_DEFAULT", "main")
    monkeypatch.setenv("FLASK_JOBS_CONNECTIONS", json.dumps({"main": connection}))
    host.start()
    expected = "queues default." if driver == "rabbitmq" else " supervisor "  # which logs the outage
    wait_until(lambda: host.is_up() and expected in log(), interval=0.1)

    assert ("--queue=*" in host.find_child("work").cmdline()) == (driver == "redis")
    assert "no jobs are started" not in log()


@pytest.mark.release
def test_pid_1_stops_while_the_app_loads(host, monkeypatch):
    monkeypatch.setenv("FLASK_SLOW_START", "1")
    host.start_in_container()
    wait_until(events)
    host.terminate()

    assert host.command.wait(60) == 0


@pytest.mark.release
def test_pid_1_reaps_orphans(host):
    host.start_in_container("--", "sh", "-c", "(sleep 601 &); echo orphaned > events; exec sleep 600")
    wait_until(events)
    (orphan,) = wait_until(lambda: [child for child in host.launcher.children() if "601" in child.cmdline()])
    orphan.kill()

    assert wait_until(lambda: not orphan.is_running())


@pytest.mark.release
def test_the_apps_own_command_wins(host, monkeypatch):
    monkeypatch.setenv("FLASK_OWN_COMMAND", "1")
    host.start()

    assert (host.command.wait(60), events()) == (0, ["own command"])


@pytest.mark.release
def test_without_posix_the_development_worker_runs_the_pools(host, monkeypatch, tmp_path):
    Path("sitecustomize.py").write_text(REMOVE_POSIX)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("FLASK_JOBS_POOLS__main__queue", "imports")
    host.start_in_terminal()
    host.start_job()
    host.press_ctrl_c()

    assert (host.finish(), events()) == (0, ONE_RUN)
    assert "Development worker" in log()
    assert "queues imports" in log()


@pytest.mark.release
def test_a_missing_program_is_reported(host):
    host.start("--", "no-such-server")

    assert host.command.wait(60) == 2
    assert "Cannot find the executable 'no-such-server'" in log()


@pytest.mark.parametrize(
    ("arguments", "pools", "message"),
    [
        ("--threads many", {}, "Invalid value for '--threads'"),
        ("--port 8000", {}, "-- flask run --port 8000"),
        ("--once", {}, "remove --once"),
        ("--in-process --processes 2", {}, "needs a supervisor"),
        ("--connection sync", {}, "needs no worker"),
        ("gunicorn shop:app", {}, "Put -- before"),
        ("--processes 0-2", {}, "run it from the command line"),
        ("--pool mail", {}, "has no 'mail'"),
        ("", {"mail": {"total": 3}}, "need a range of processes"),
    ],
)
def test_a_mistake_is_reported_before_anything_starts(tmp_path, arguments, pools, message):
    app = Flask(__name__, instance_path=str(tmp_path))
    app.config.update(SECRET_KEY="not a secret", JOBS_POOLS=pools)
    Jobs(app)
    result = app.test_cli_runner().invoke(jobs_cli, ["serve", *arguments.split()])

    assert result.exit_code != 0
    assert message in result.output


def wait_for_report(host, expected):
    def is_reported():
        with suppress(OSError):  # the server may be starting
            host.get("/run/report")
        return expected in events()

    wait_until(is_reported, interval=0.5)


def test_debug_reloads_the_workers_too(host):
    host.start("--debug")
    wait_for_report(host, "release one, debug True")

    Path("shop.py").write_text(Path("shop.py").read_text().replace("release one", "the edit"))

    wait_for_report(host, "the edit, debug True")
    assert "Debug mode: on" in log()


def test_a_restart_follows_a_moved_symlink(host, tmp_path, monkeypatch):
    current = tmp_path / "current"
    for release in ("one", "two"):
        Path(release).mkdir()
        Path(release, "events").symlink_to(tmp_path / "events")
        Path(release, "shop.py").write_text(Path("shop.py").read_text().replace("release one", release))
    current.symlink_to("one")
    monkeypatch.chdir(current)
    monkeypatch.setenv("PWD", str(current))
    monkeypatch.setenv("FLASK_JOBS_CONNECTIONS__database__url", f"sqlite:///{tmp_path}/jobs.db")
    host.start(*SCRIPT)
    wait_for_report(host, "one, debug False")

    current.unlink()
    current.symlink_to("two")
    subprocess.run([*FLASK, "jobs", "restart"], check=True)

    wait_for_report(host, "two, debug False")


@linux_only
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize("script", ["{server}; exit", "sh -c '{server}; exit'; exit"])
def test_a_server_behind_a_shell_finishes_its_requests_and_stops(host, script, number):
    host.start("--", "sh", "-c", script.format(server=f'"{sys.executable}" shop.py drain'))
    host.start_job()
    with ThreadPoolExecutor() as threads:
        response = threads.submit(host.get, "/slow")
        wait_until(lambda: "request started" in events())
        host.launcher.send_signal(number)
        code = host.finish()

    assert (code, response.result()) == (0, "complete")


def test_a_second_connection_has_its_tables_and_is_reported_as_unserved(host, tmp_path, monkeypatch):
    connections = {"other": {"driver": "database", "url": f"sqlite:///{tmp_path}/other.db"}}
    monkeypatch.setenv("FLASK_JOBS_CONNECTIONS", json.dumps(connections))
    monkeypatch.setenv("FLASK_PAUSE_ON", "other")

    host.start("--", "sh", "-c", "grep -q flask_jobs_failed other.db && exec sleep 100")

    wait_until(lambda: "`flask jobs work --connection other` beside it. [unserved-connection]" in log())
    assert host.command.poll() is None


def test_a_worker_of_all_queues_is_listed_for_a_new_queue(host, monkeypatch):
    monkeypatch.setenv("FLASK_JOBS_POOLS", json.dumps({"mail": {"queue": "mail"}, "rest": {"queue": "*"}}))
    host.start(*SCRIPT)
    wait_until(host.is_up, interval=0.1)

    wait_until(lambda: (host.get("/workers/new"), host.get("/workers/mail")) == ("rest", "mail"), interval=0.2)


def test_a_repeated_queue_option_is_reported_once_and_the_last_one_is_served(host):
    host.start("--queue", "mail", "--queue=default", *SCRIPT)

    wait_until(lambda: "worker started" in log(), interval=0.1)

    assert log().count("--queue is repeated") == 1
    assert "queues default." in log()


def test_a_breakpoint_in_a_job_points_to_the_in_process_worker(host):
    host.start(*SCRIPT)
    wait_until(host.is_up, interval=0.1)

    host.get("/run/pause")

    wait_until(lambda: "Run `flask jobs work --in-process" in log())
