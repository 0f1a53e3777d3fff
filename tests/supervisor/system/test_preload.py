"""Workers that are forked from a process which has loaded the application: `flask jobs work --preload`."""

from __future__ import annotations

import json
import os
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
from flask import Flask

from flask_jobs import Jobs
from tests.support.faults.app import Gated
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until

APP = """
import json
import os
import random
import secrets
import signal
import socket
import sys
import threading
import time
import uuid
from pathlib import Path

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

import numpy.random
from flask_jobs import Jobs
from flask_jobs._internal import ids
from texts import TEXT

jobs, db = Jobs(), SQLAlchemy()
logged = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)  # as syslog and statsd have it

def note(file, value):
    with open(file, "a") as lines:
        lines.write(json.dumps(value) + "\\n")

def open_files():
    for descriptor in os.listdir("/proc/self/fd"):
        try:
            yield os.readlink(f"/proc/self/fd/{descriptor}")
        except FileNotFoundError:
            pass

@jobs.task("shop.look")
def look():
    jobs.driver().size("default")  # by the connection that the worker has already
    numbers = [random.random(), secrets.randbits(64), str(uuid.uuid4()), str(uuid.uuid1()), ids.new_id()]
    names = ["SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGPIPE", "SIGCHLD"]
    note("looks", {
        "pid": os.getpid(),
        "numbers": numbers,
        "numpy": numpy.random.seeds,
        "surroundings": {
            "handlers": [str(signal.getsignal(getattr(signal, name))).partition(" at 0x")[0] for name in names],
            "blocked": sorted(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
            "threads": sorted(thread.name for thread in threading.enumerate()),
            "folder": os.getcwd(),
            "stdin": os.readlink("/proc/self/fd/0"),
            "leads its group": os.getpgrp() == os.getpid(),
            "systemd": os.environ.get("NOTIFY_SOCKET"),
            "ours": [name for name in os.environ if "FLASK_JOBS" in name],
            "files": sorted(os.path.basename(file).partition(":")[0] for file in open_files()),
        },
    })

@jobs.task("shop.read")
def read():
    note("reads", table.read(2).decode())

@jobs.task("shop.wait", max_attempts=100, backoff=0)
def wait():
    note("waits", [os.getpid(), TEXT])
    time.sleep(60)

def create_app():
    global app
    note("loads", os.getpid())
    app = Flask(__name__)
    app.config.update(SECRET_KEY="not a secret", SQLALCHEMY_DATABASE_URI=f"sqlite:///{Path('shop.db').absolute()}")
    app.config["JOBS_CONNECTIONS"] = {"database": {"url": f"sqlite:///{Path('jobs.db').absolute()}"}}
    db.init_app(app)
    jobs.init_app(app)
    with app.app_context():
        db.create_all()
    exec(os.environ.get("SHOP_LEAVES", ""), globals())
    return app
"""

NUMPY = "seeds = 0\ndef seed():\n    global seeds\n    seeds += 1\n"


class PreloadShop:
    """An app in a folder, and the commands started for it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.started: list[Worker] = []
        (folder / "shop.py").write_text(APP)
        (folder / "texts.py").write_text("TEXT = 'old'\n")
        (folder / "numpy").mkdir()
        (folder / "numpy" / "__init__.py").touch()
        (folder / "numpy" / "random.py").write_text(NUMPY)

    def dispatch(self, job: str, times: int = 1) -> None:
        """Dispatch jobs from this process, which is faster than loading the app, and reset the record of app loads."""
        app, jobs = Flask("shop"), Jobs()
        app.config.update(SECRET_KEY="not a secret")
        app.config["JOBS_CONNECTIONS"] = {"database": {"url": f"sqlite:///{self.folder / 'jobs.db'}"}}
        task = jobs.task(f"shop.{job}")(lambda: None)
        jobs.init_app(app)
        with app.app_context():
            jobs.driver().prepare()
            for _ in range(times):
                jobs.dispatch(task())
        app.extensions["flask_jobs"].connections.close()
        (self.folder / "loads").unlink(missing_ok=True)

    def work(self, *options: str, **environment: str) -> Worker:
        command = [sys.executable, "-m", "flask", "--app", "shop", "jobs", "work", "--sleep", "1", *options]
        log = self.folder / f"log-{len(self.started)}"
        self.started.append(Worker(command, environment={**os.environ, **environment}, folder=self.folder, log=log))
        return self.started[-1]

    def noted(self, name: str) -> list[Any]:
        file = self.folder / name
        return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[PreloadShop]:
    shop = PreloadShop(tmp_path)
    yield shop
    for worker in shop.started:
        worker.end()


def test_forked_and_spawned_workers_give_jobs_the_same_environment(shop: PreloadShop) -> None:
    shop.dispatch("look", 3)
    # systemd watches the supervisor only.
    environment = {"NOTIFY_SOCKET": str(shop.folder / "systemd")}

    assert shop.work("--no-preload", "--max-jobs", "1", **environment).wait() == 0
    assert shop.work("--preload", "--recycle", "1", "--stop-when-empty", **environment).wait() == 0

    started, *forked = shop.noted("looks")
    assert len({report["pid"] for report in forked}) == 2
    for report in forked:
        files = report["surroundings"].pop("files")
        assert {file.replace("log-1", "log-0") for file in files} == set(started["surroundings"]["files"]) - {"shop.db"}
        assert files.count("jobs.db") == started["surroundings"]["files"].count("jobs.db")
        assert report["surroundings"].items() <= started["surroundings"].items()


def test_forked_workers_generate_different_random_numbers(shop: PreloadShop) -> None:
    shop.dispatch("look", 3)

    assert shop.work("--preload", "--recycle", "1", "--stop-when-empty").wait() == 0

    reports = shop.noted("looks")
    assert len({report["pid"] for report in reports}) == 3
    for numbers in zip(*(report["numbers"] for report in reports), strict=True):
        assert len(set(numbers)) == 3
    assert [report["numpy"] for report in reports] == [1, 1, 1]


def test_a_killed_worker_is_replaced_without_reloading_the_app(shop: PreloadShop) -> None:
    shop.dispatch("wait")
    worker = shop.work("--preload", "--processes", "2")

    for deaths in range(3):
        wait_until(lambda count=deaths: len(shop.noted("waits")) > count)
        os.kill(shop.noted("waits")[-1][0], signal.SIGKILL)
    wait_until(lambda: len(shop.noted("waits")) == 4)

    assert len(shop.noted("loads")) == 1
    assert "was ended by signal 9" in worker.log


@pytest.mark.release
def test_preloading_halves_the_memory_of_ten_idle_workers(site: Site) -> None:
    memory = []
    for options in ([], ["--preload"]):
        worker = site.supervise("--processes", "10", *options)
        wait_until(lambda worker=worker: worker.log.count("worker started") == 10, within=60)
        command = psutil.Process(worker.pid)
        memory.append(sum(process.memory_full_info().pss for process in [command, *command.children()]))
        worker.end()

    assert memory[1] < memory[0] / 2


@pytest.mark.alone
def test_a_forked_worker_takes_a_job_within_100_ms(site: Site) -> None:
    labels = [str(number) for number in range(5)]
    site.dispatch(*map(Gated, labels))
    site.supervise("--preload", "--recycle", "1")

    delays = []
    for label in labels:
        (begin,) = wait_until(lambda label=label: site.ledger("begin", label=label))
        delays.append(begin["at"] - _started_at(begin["pid"]))
        site.open_gate(label, 1)

    assert min(delays) < 0.1


def _started_at(pid: int) -> float:
    """Return when the process was forked, to a hundredth of a second."""
    ticks = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + ticks / os.sysconf("SC_CLK_TCK")


def test_a_killed_fork_server_is_replaced_with_a_single_app_load(shop: PreloadShop) -> None:
    shop.dispatch("wait")
    worker = shop.work("--preload")
    wait_until(lambda: shop.noted("waits"))
    (fork_server,) = {child.pid for child in psutil.Process(worker.pid).children()} - {shop.noted("waits")[0][0]}

    os.kill(fork_server, signal.SIGKILL)
    for deaths in range(3):
        wait_until(lambda count=deaths: len(shop.noted("waits")) > count)
        os.kill(shop.noted("waits")[-1][0], signal.SIGKILL)
    wait_until(lambda: len(shop.noted("waits")) == 4)

    assert len(shop.noted("loads")) == 2
    assert fork_server not in [child.pid for child in psutil.Process(worker.pid).children()]


def test_reload_loads_changed_code_once_and_forks_workers_from_it(shop: PreloadShop) -> None:
    worker = shop.work("--preload", "--reload").started()

    (shop.folder / "texts.py").write_text("TEXT = 'new'\n")
    wait_until(lambda: worker.log.count("worker started") == 2)
    shop.dispatch("wait")
    for deaths in range(2):
        wait_until(lambda count=deaths: len(shop.noted("waits")) > count)
        os.kill(shop.noted("waits")[-1][0], signal.SIGKILL)
    wait_until(lambda: len(shop.noted("waits")) == 3)

    assert {text for _, text in shop.noted("waits")} == {"new"}
    assert shop.noted("loads") == []  # since the dispatch


def test_nothing_outlives_a_killed_supervisor(shop: PreloadShop) -> None:
    worker = shop.work("--preload", "--processes", "2", "--grace", "0").started()
    wait_until(lambda: worker.log.count("worker started") == 2)
    children = psutil.Process(worker.pid).children()

    os.kill(worker.pid, signal.SIGKILL)

    assert len(children) == 3
    assert psutil.wait_procs(children, timeout=20)[1] == []


def test_threads_and_connections_left_open_by_the_app_prevent_startup(shop: PreloadShop) -> None:
    setup_code = """
import sqlite3
threading.Thread(target=time.sleep, args=(60,), name="metrics", daemon=True).start()
server = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(server.getsockname())
print("port", server.getsockname()[1], flush=True)
held = sqlite3.connect("shop.db")
held.execute("CREATE TABLE IF NOT EXISTS held (id)")
"""
    worker = shop.work("--preload", SHOP_LEAVES=setup_code)

    assert worker.wait() == 2
    port = worker.output.split()[1]
    assert "the thread 'metrics'" in worker.log
    assert f"the connection to 127.0.0.1:{port}" in worker.log
    assert f"the port 127.0.0.1:{port}" in worker.log
    assert f"the SQLite file {shop.folder / 'shop.db'}" in " ".join(worker.log.split())
    assert len(shop.noted("loads")) == 1


def test_shared_files_pipes_and_memory_cause_a_warning_but_do_not_prevent_startup(shop: PreloadShop) -> None:
    setup_code = """
import multiprocessing
cache, queue, value = open("cache.bin", "w+b"), multiprocessing.Queue(), multiprocessing.Value("i")
lock = multiprocessing.Lock()
"""
    shop.dispatch("look")

    worker = shop.work("--preload", "--stop-when-empty", SHOP_LEAVES=setup_code)

    assert worker.wait() == 0
    assert len(shop.noted("looks")) == 1
    for named in ("all workers share", "cache.bin", "a pipe", "shared memory"):
        assert worker.log.count(named) == 1


def test_each_worker_has_its_own_position_in_a_file_that_was_opened_at_import(shop: PreloadShop) -> None:
    (shop.folder / "table.bin").write_text("aabbccdd")
    setup_code = """
import logging
table = open("table.bin", "rb", buffering=0)
table.read(2)
journal, handler = open("journal", "a"), logging.FileHandler("app.log", "w")
"""
    shop.dispatch("read", 3)

    assert shop.work("--preload", "--recycle", "1", "--stop-when-empty", SHOP_LEAVES=setup_code).wait() == 0
    assert shop.noted("reads") == ["bb"] * 3


@pytest.mark.parametrize("option", ["--preload", "--in-process"])
def test_the_worker_process_started_signal_is_sent_once_in_the_process_that_runs_jobs(
    shop: PreloadShop, option: str
) -> None:
    setup_code = """
from flask_jobs import worker_process_started
worker_process_started.connect(lambda app, **_: note("starts", os.getpid()), weak=False)
"""
    shop.dispatch("look")

    assert shop.work(option, "--threads", "3", "--stop-when-empty", SHOP_LEAVES=setup_code).wait() == 0
    assert shop.noted("starts") == [report["pid"] for report in shop.noted("looks")]
