"""Requests to call `failed()`, sent to a worker process that is not reading yet or dies partway through."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from pathlib import Path

from flask_jobs.supervisor.rescuer import HookQueue
from flask_jobs.supervisor.watchdog import KillReason
from flask_jobs.supervisor.worker_process import WorkerProcess
from flask_jobs.worker.outage import sleep

# More than fits in the pipe buffer.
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


def has_exited(process: WorkerProcess) -> bool:
    return process.poll() is not None


def stop_gracefully(process: WorkerProcess) -> None:
    process.close()
    sleep(30, until=lambda: has_exited(process))


def test_requests_exceeding_the_pipe_buffer_do_not_block_and_arrive_once(tmp_path: Path) -> None:
    hooks, process = HookQueue(), worker(tmp_path)
    hooks.add(*IDS)

    did_return = returns(lambda: hooks.send_to(process))
    waiting, sent = len(hooks), len(process.pending_hooks)
    (tmp_path / "read").touch()
    send_all(hooks, process)
    stop_gracefully(process)

    assert did_return
    assert waiting > 0
    assert waiting + sent == len(IDS)
    assert (tmp_path / "ran").read_text().splitlines() == IDS


def test_pending_hooks_of_a_dead_worker_run_once_in_its_replacement(tmp_path: Path) -> None:
    hooks, first, second = HookQueue(), worker(tmp_path, dies_after=700), worker(tmp_path)
    hooks.add(*IDS)

    (tmp_path / "read").touch()
    sleep(30, until=lambda: hooks.send_to(first) or has_exited(first))
    hooks.add(*first.pending_hooks)
    send_all(hooks, second)
    stop_gracefully(second)
    first.close()

    ran = (tmp_path / "ran").read_text().splitlines()
    assert sorted(ran) == IDS


def test_requests_stay_queued_when_the_worker_is_dead(tmp_path: Path) -> None:
    hooks, process = HookQueue(), worker(tmp_path)
    hooks.add(*IDS)

    process.kill(KillReason.STOP)
    sleep(30, until=lambda: has_exited(process))
    hooks.send_to(process)
    process.close()

    assert len(hooks) == len(IDS)
