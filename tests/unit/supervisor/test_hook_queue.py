"""Requests to call `failed()`, sent to a worker process that does not read them yet, or dies before it is done."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from pathlib import Path

from flask_jobs.supervisor.rescuer import HookQueue
from flask_jobs.supervisor.watchdog import KillReason
from flask_jobs.supervisor.worker_process import WorkerProcess
from flask_jobs.worker.outage import sleep

# More than a pipe takes.
IDS = [f"{number:036}" for number in range(3_000)]

WORKER = """
import os, sys, threading, time
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.worker.process import SupervisorHandle, SupervisorPipe

folder = sys.argv[1]
handle = SupervisorHandle.take()
scoreboard = Scoreboard.open(handle.scoreboard, handle.threads)
scoreboard.ready()
while not os.path.exists(f"{folder}/read"):
    time.sleep(0.01)
pipe, is_closed = SupervisorPipe(handle.pipe), threading.Event()
pipe.watch(is_closed.set)
ran = open(f"{folder}/ran", "a", buffering=1)
while not is_closed.is_set() or pipe.hook_requests:
    if pipe.hook_requests:
        ran.write(f"{pipe.hook_requests.popleft()}\\n")
        scoreboard.count_hook_call()
    if scoreboard.hook_calls == int(sys.argv[2]):
        os.kill(os.getpid(), 9)
    time.sleep(0 if pipe.hook_requests else 0.01)
"""


def worker(folder: Path, *, dies_after: int = -1) -> WorkerProcess:
    return WorkerProcess.start(1, [sys.executable, "-c", WORKER, str(folder), str(dies_after)], threads=1)


def returns(call: Callable[[], object]) -> bool:
    thread = threading.Thread(target=call, daemon=True)
    thread.start()
    thread.join(10)
    return not thread.is_alive()


def send_all(hooks: HookQueue, process: WorkerProcess) -> None:
    sleep(30, until=lambda: hooks.send_to(process) or not hooks)


def has_ended(process: WorkerProcess) -> bool:
    return process.poll() is not None


def end_politely(process: WorkerProcess) -> None:
    process.close()
    sleep(30, until=lambda: has_ended(process))


def test_more_requests_than_the_pipe_takes_do_not_block_and_all_arrive_once(tmp_path: Path) -> None:
    hooks, process = HookQueue(), worker(tmp_path)
    hooks.add(*IDS)

    did_return = returns(lambda: hooks.send_to(process))
    waiting, given = len(hooks), len(process.pending_hooks)
    (tmp_path / "read").touch()
    send_all(hooks, process)
    end_politely(process)

    assert did_return
    assert waiting > 0
    assert waiting + given == len(IDS)
    assert (tmp_path / "ran").read_text().splitlines() == IDS


def test_what_a_dead_worker_has_not_called_is_called_once_by_the_next(tmp_path: Path) -> None:
    hooks, first, second = HookQueue(), worker(tmp_path, dies_after=700), worker(tmp_path)
    hooks.add(*IDS)

    (tmp_path / "read").touch()
    sleep(30, until=lambda: hooks.send_to(first) or has_ended(first))
    hooks.add(*first.pending_hooks)
    send_all(hooks, second)
    end_politely(second)
    first.close()

    ran = (tmp_path / "ran").read_text().splitlines()
    assert sorted(ran) == IDS


def test_a_worker_that_is_gone_takes_no_request(tmp_path: Path) -> None:
    hooks, process = HookQueue(), worker(tmp_path)
    hooks.add(*IDS)

    process.kill(KillReason.STOP)
    sleep(30, until=lambda: has_ended(process))
    hooks.send_to(process)
    process.close()

    assert len(hooks) == len(IDS)
