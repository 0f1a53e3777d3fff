"""Workers cope with a closed terminal, a broken pipe, and an app that changes its environment variables."""

from __future__ import annotations

import os
import pty
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import FILE, DatabaseDriver, open_engine
from tests.support.processes import wait_until

APP = """
import os
import subprocess
import time
from pathlib import Path

from flask import Flask
from flask_jobs import Jobs

SECRET_KEY = os.environ.pop("SHOP_SECRET_KEY")
os.environ["SHOP_CHANGED"] = "by the application"
jobs = Jobs()

@jobs.task("shop.talk")
def talk():
    Path("begun").touch()
    while not Path("gate").exists():
        print("talking", flush=True)
        time.sleep(0.01)
    for _ in range(100):
        print("on and on", flush=True)
    subprocess.run("echo written by a program", shell=True, check=True)
    Path("ended").touch()

def create_app():
    app = Flask(__name__)
    app.config["SECRET_KEY"] = SECRET_KEY
    jobs.init_app(app)
    return app
"""


@pytest.fixture(scope="module")
def shop_with_a_job(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("shop")
    (folder / "shop.py").write_text(APP)
    assert "pushed" in flask(folder, "dispatch", "shop.talk")
    return folder


@pytest.fixture
def shop(shop_with_a_job: Path, tmp_path: Path) -> Path:
    shutil.copytree(shop_with_a_job, tmp_path, dirs_exist_ok=True)
    return tmp_path


def command(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "flask", "--app", "shop", "jobs", *arguments]


def environment() -> dict[str, str]:
    return {**os.environ, "SHOP_SECRET_KEY": "s3cr3t"}


def flask(folder: Path, *arguments: str) -> str:
    done = subprocess.run(
        command(*arguments), cwd=folder, env=environment(), capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def is_store_empty(shop: Path) -> bool:
    engine = open_engine(f"sqlite:///{shop}/instance/{FILE}")
    driver = DatabaseDriver(engine)
    try:
        return driver.size("default") == Sizes() and not driver.count_failed()
    finally:
        driver.close()


@pytest.mark.parametrize("options", [(), ("--in-process",)], ids=["supervisor", "in process"])
def test_closing_the_terminal_lets_the_running_job_finish(shop: Path, options: tuple[str, ...]) -> None:
    terminal, device = pty.openpty()

    def log_in() -> None:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)  # `nohup make test` ignores it
        os.login_tty(device)

    worker = subprocess.Popen(command("work", *options), cwd=shop, env=environment(), preexec_fn=log_in)
    os.close(device)
    try:
        wait_until((shop / "begun").exists)

        os.close(terminal)
        worker.send_signal(signal.SIGHUP)  # the shell sends one too, which must not count as a second stop signal
        (shop / "gate").touch()

        assert worker.wait(60) == 0
    finally:
        worker.kill()
        worker.wait()
    assert (shop / "ended").exists()
    assert is_store_empty(shop)


def test_a_broken_output_pipe_does_not_fail_the_job(shop: Path) -> None:
    with subprocess.Popen(
        command("work", "--stop-when-empty"),
        cwd=shop,
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as worker:
        wait_until((shop / "begun").exists)

        assert worker.stdout is not None
        worker.stdout.close()
        (shop / "gate").touch()

        assert worker.wait(60) == 0
    assert (shop / "ended").exists()
    assert is_store_empty(shop)


def test_workers_get_the_commands_original_environment(shop: Path) -> None:
    (shop / "gate").touch()

    output = flask(shop, "work", "--stop-when-empty")

    assert "written by a program" in output


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="needs the list of open files that Linux has")
def test_workers_do_not_inherit_file_descriptors_passed_to_the_supervisor(shop: Path) -> None:
    lock = shop / "lock"
    with lock.open("w") as file:
        supervisor = subprocess.Popen(
            command("work", "--stop-when-empty"), cwd=shop, env=environment(), pass_fds=[file.fileno()]
        )
    with supervisor:
        wait_until((shop / "begun").exists)
        (worker,) = psutil.Process(supervisor.pid).children()

        holders = [pid for pid in (supervisor.pid, worker.pid) if lock in open_files(pid)]
        (shop / "gate").touch()

    assert holders == [supervisor.pid]


def open_files(pid: int) -> list[Path]:
    return [file.readlink() for file in Path(f"/proc/{pid}/fd").iterdir()]


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
@pytest.mark.parametrize("option", ["--json", "--in-process"])
def test_a_full_log_disk_does_not_stop_work(shop: Path, option: str) -> None:
    (shop / "shop.py").write_text(APP.replace("check=True", "check=False"))
    (shop / "gate").touch()

    with open("/dev/full", "w") as log:
        arguments = command("work", "--stop-when-empty", option)
        code = subprocess.call(arguments, cwd=shop, env=environment(), stdout=log, stderr=log, timeout=60)

    assert code == 0
    assert (shop / "ended").exists()
