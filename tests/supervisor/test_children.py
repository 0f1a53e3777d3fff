"""A supervisor that shares its process with code that starts its own children or waits for any child."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import wait_until

SUPERVISOR = """
import json, os, subprocess, sys, threading, time
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.events import JobEvents
from flask_jobs.supervisor.supervisor import Supervisor
from flask_jobs.worker.settings import WorkerSettings, WorkSettings

def supervise(worker, *arguments):
    command = [sys.executable, "-c", worker, *arguments]
    settings = WorkSettings(WorkerSettings(("default",)))
    return Supervisor(MemoryDriver(), JobEvents(object()), settings, command=command).run()
"""

WORKER = """
import os, subprocess, sys, time
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.worker.process import SupervisorHandle
from flask_jobs.worker.stopping import StopReason

handle = SupervisorHandle.take()
scoreboard = Scoreboard.open(handle.scoreboard, handle.threads)
scoreboard.ready()
"""

WAITS_FOR_ANY_CHILD = f"""{SUPERVISOR}
import signal

# Delay the supervisor's check, so that the other code reaps the child first.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])

def take():
    while True:
        try:
            os.wait()
        except ChildProcessError:
            time.sleep(0.001)

threading.Thread(target=take, daemon=True).start()
sys.exit(supervise(*sys.argv[1:]))
"""

DIES_ONCE = f"""{WORKER}
with open(sys.argv[1], "a") as starts:
    starts.write("started\\n")
if open(sys.argv[1]).read().count("started") == 1:
    os._exit(7)
time.sleep(60)
"""


def test_worker_reaped_by_other_code_is_replaced_and_shutdown_still_works(tmp_path: Path) -> None:
    starts = tmp_path / "starts"
    starts.touch()
    with subprocess.Popen(
        [sys.executable, "-c", WAITS_FOR_ANY_CHILD, DIES_ONCE, str(starts)], stderr=subprocess.PIPE, text=True
    ) as supervisor:
        try:
            wait_until(lambda: starts.read_text().count("started") == 2, what="another worker", within=30)
            supervisor.send_signal(signal.SIGTERM)
            _, stderr = supervisor.communicate(timeout=30)
        finally:
            supervisor.kill()

    assert supervisor.returncode == 0, stderr
    assert "an os.wait() call in the supervisor process consumed it" in stderr


HAS_CHILDREN = f"""{SUPERVISOR}
codes = []

def start_programs():
    while True:
        program = subprocess.Popen(["sh", "-c", "exit 7"])
        time.sleep(0.3)
        codes.append(program.wait())

early = subprocess.Popen(["sh", "-c", "sleep 0.5; exit 5"])
threading.Thread(target=start_programs, daemon=True).start()
code = supervise(*sys.argv[1:])
print(json.dumps([os.getpid(), code, early.wait(), sorted(set(codes))]))
"""

LEAVES_A_PROCESS = f"""{WORKER}
said = subprocess.run(["sh", "-c", "setsid sleep 0.5 >/dev/null & echo $!"], stdout=subprocess.PIPE, text=True)
ends = time.monotonic() + 20
while os.path.exists("/proc/" + said.stdout.strip()) and time.monotonic() < ends:
    time.sleep(0.05)
open(sys.argv[1], "w").write(str(time.monotonic() < ends))
scoreboard.leaving(list(StopReason).index(StopReason.EMPTY))
"""

# Runs a command as PID 1 of its own namespace, as in a container.
CONTAINER = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--mount-proc"]


def test_supervisor_as_pid_1_reaps_orphans_but_not_children_of_other_code(
    tmp_path: Path,
) -> None:
    try:
        subprocess.run([*CONTAINER, "true"], check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"This system lets no test make a namespace of processes: {error}")

    ran = subprocess.run(
        [*CONTAINER, sys.executable, "-c", HAS_CHILDREN, LEAVES_A_PROCESS, str(tmp_path / "is-reaped")],
        capture_output=True,
        text=True,
        timeout=60,
    )

    assert ran.returncode == 0, ran.stderr
    assert json.loads(ran.stdout) == [1, 0, 5, [7]]
    assert (tmp_path / "is-reaped").read_text() == "True"
