"""Jobs that abuse their process: they hang, kill it, leak memory, or crash before `handle()` starts."""

from __future__ import annotations

import collections
import contextlib
import itertools
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import sqlalchemy as sa
from flask import current_app, g

from flask_jobs import Job, JobTimeout, current_job

from .app import Row, db, jobs, recorded_attempt, write_ledger

_leaked: list[bytearray] = []


def hold_the_gil(seconds: float) -> None:
    """Spend `seconds` in a single call that neither releases the GIL nor handles signals."""
    ends = time.monotonic() + seconds
    # No bytecode runs here, and the interpreter only switches threads or handles signals between bytecodes.
    collections.deque(itertools.takewhile(ends.__gt__, iter(time.monotonic, None)), maxlen=0)


def sleep_in_steps(seconds: float) -> None:
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        time.sleep(0.01)


def swallow(kind: type[BaseException], seconds: float) -> None:
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        with contextlib.suppress(kind):
            time.sleep(0.01)


def wait_for_a_row() -> None:
    db.session.execute(sa.update(Row).where(Row.id == 1).values(number=Row.number + 1))
    db.session.commit()


def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def pause_all_workers() -> None:
    """Make the supervisor pause its workers, while still counting as a short job."""
    os.kill(os.getppid(), signal.SIGUSR2)
    time.sleep(0.03)


WAYS: dict[str, Callable[[float], None]] = {
    "sleep": sleep_in_steps,
    "sleep in one": time.sleep,
    "hold": hold_the_gil,
    "lock": lambda _: wait_for_a_row(),
    "swallow errors": lambda seconds: swallow(Exception, seconds),
    "swallow all": lambda seconds: swallow(BaseException, seconds),
    "sys.exit": lambda _: sys.exit(0),
    "os._exit": lambda _: os._exit(3),
    "die": lambda _: die(),
    "pause": lambda _: pause_all_workers(),
}


@jobs.register("faults.hard")
class Misbehaving(Job):
    """Misbehaves as `way` says in its first `bad` attempts, and succeeds afterwards."""

    backoff = 0

    def __init__(self, way: str, *, seconds: float = 30, tries: int = 3, limit: float = 60, bad: int = 9) -> None:
        self.way = way
        self.seconds = seconds
        self.max_attempts = tries
        self.timeout = limit
        self.bad = bad

    def handle(self) -> None:
        with recorded_attempt(label=self.way):
            if current_job.attempt <= self.bad:
                WAYS[self.way](self.seconds)

    def failed(self, error: BaseException) -> None:
        write_ledger(
            "hook",
            job=current_job.id,
            way=self.way,
            tries=self.max_attempts,
            error=type(error).__name__,
            message=str(error),
        )


@jobs.register("faults.hard-to-put-off")
class BadBackoff(Job):
    """Fails, and misbehaves in `backoff()`: always, or with `when_failed` only after the failure."""

    max_attempts = 1
    timeout = 1

    def __init__(self, way: str, *, when_failed: bool = False) -> None:
        self.way = way
        self.when_failed = when_failed
        self.has_failed = False

    def handle(self) -> None:
        write_ledger("body", way=self.way)
        self.has_failed = True
        raise ValueError("as told")

    def backoff(self, attempt: int) -> float:
        if self.has_failed or not self.when_failed:
            WAYS[self.way](60)
        return 1


def die_once(name: str) -> None:
    """Kill the process if the file `name` exists. The file is deleted first, so this happens only once."""
    path = Path(current_app.instance_path) / name
    if path.exists():
        path.unlink()
        write_ledger("fused", name=name)
        die()


@dataclass(frozen=True)
class FatalValue:
    """A value that can kill the process while it is deserialized."""

    name: str


def load_fatal_value(name: str) -> FatalValue:
    die_once(name)
    return FatalValue(name)


jobs.codec(FatalValue, "faults.fused", lambda value: value.name, load_fatal_value)


class FatalMiddleware:
    """A middleware that can kill the process."""

    def __init__(self, name: str) -> None:
        self.name = name

    def handle(self, job: Job, call_next: Callable[[], None]) -> None:
        die_once(self.name)
        call_next()


@jobs.register("faults.risky")
class CrashesBeforeHandle(Job):
    """Can kill its worker during deserialization or in its middleware."""

    max_attempts = 1

    def __init__(self) -> None:
        self.value = FatalValue("loading")

    def middleware(self) -> list[Any]:
        return [FatalMiddleware("middleware")]

    def handle(self) -> None:
        with recorded_attempt(label="risky"):
            pass


@dataclass(frozen=True)
class SlowValue:
    """A value that takes `seconds` to deserialize."""

    seconds: float


def load_slow_value(seconds: float) -> SlowValue:
    time.sleep(seconds)
    return SlowValue(seconds)


jobs.codec(SlowValue, "faults.heavy", lambda value: value.seconds, load_slow_value)


@jobs.register("faults.lifting")
class SlowToLoad(Job):
    """Is slow to deserialize, and has a timeout of its own."""

    timeout = 4  # no higher, because some tests have short leases and no renewal

    def __init__(self, seconds: float) -> None:
        self.value = SlowValue(seconds)

    def handle(self) -> None:
        with recorded_attempt(label="lifting"):
            pass


@jobs.register("faults.until-stopping")
class RunsUntilStopping(Job):
    def handle(self) -> None:
        with recorded_attempt():
            while not current_job.stopping:
                time.sleep(0.01)


@jobs.register("faults.uninterrupted")
class Uninterrupted(Job):
    """Allows no interruptions."""

    max_interruptions = 0

    def handle(self) -> None:
        with recorded_attempt(label="uninterrupted"):
            pass


@jobs.register("faults.fails-at-a-gate")
class FailsAtAGate(Job):
    """Fails once the gate is open. Its `failed()` hook can kill the worker."""

    max_attempts = 1

    def handle(self) -> None:
        gate = Path(current_app.instance_path) / "gate"
        with recorded_attempt(label="fails at a gate"):
            while not gate.exists():
                time.sleep(0.01)
            raise ValueError("as told")

    def failed(self, error: BaseException) -> None:
        write_ledger("hook", error=type(error).__name__, message=str(error))
        die_once("hook")


@jobs.register("faults.slow-hook")
class SlowHook(Job):
    """Kills its worker, and has a slow `failed()` hook."""

    max_attempts = 1

    def __init__(self, seconds: float, *, limit: float) -> None:
        self.seconds = seconds
        self.timeout = limit

    def handle(self) -> None:
        die()

    def failed(self, error: BaseException) -> None:
        write_ledger("hook begins", seconds=self.seconds)
        cut = ""
        try:
            sleep_in_steps(self.seconds)
        except JobTimeout as late:
            cut = str(late)
        write_ledger("hook", seconds=self.seconds, cut=cut)


@jobs.register("faults.dies-again")
class DiesInHook(Job):
    """Kills its worker once the file "die" exists, and then each worker that calls its `failed()` hook."""

    max_attempts = 1
    max_interruptions = 0  # one death fails the jobs of all threads

    def __init__(self, number: int) -> None:
        self.number = number

    def handle(self) -> None:
        with recorded_attempt(number=self.number):
            while not (Path(current_app.instance_path) / "die").exists():
                time.sleep(0.01)
            die()

    def failed(self, error: BaseException) -> None:
        write_ledger("hook", number=self.number)
        die()


@jobs.register("faults.ballast")
class Ballast(Job):
    """Carries a large payload, and leaks `keep` megabytes."""

    def __init__(self, text: str, keep: int = 0) -> None:
        self.text = text
        self.keep = keep

    def handle(self) -> None:
        with recorded_attempt(keep=self.keep):
            if self.keep:
                _leaked.append(bytearray(b"x") * (self.keep * 1_048_576))
                time.sleep(1)  # a worker checks its memory once a second


@jobs.register("faults.compare")
class Compare(Job):
    """Round-trips its number through the database and Redis, over connections that the app factory opened."""

    def __init__(self, number: int) -> None:
        self.number = number

    def handle(self) -> None:
        # Sleep briefly, so that the jobs spread over all workers and their queries overlap.
        query = sa.text("SELECT CAST(:number AS integer), pg_backend_pid() FROM pg_sleep(0.02)")
        found, backend = db.session.execute(query, {"number": self.number}).one()
        client = current_app.extensions["faults_redis"]
        key = f"{current_app.config['FAULTS_PREFIX']}{self.number}"
        client.set(key, self.number, ex=60)
        read = int(client.get(key) or -1)
        with recorded_attempt(number=self.number, answers=[found, read], backend=backend, client=client.client_id()):
            pass


@jobs.register("faults.beside-others")
class RecordsThreadState(Job):
    """Records its app context and session, before and after jobs have run in other threads."""

    def __init__(self, label: str) -> None:
        self.label = label

    def handle(self) -> None:
        g.label = self.label
        row = Row(text=self.label)
        db.session.add(row)
        write_ledger("in", label=self.label, thread=threading.get_ident(), context=id(g._get_current_object()))
        gate = Path(current_app.instance_path) / "beside"
        while not gate.exists():
            time.sleep(0.01)
        new = [one.text for one in db.session.new]
        write_ledger("out", label=self.label, job=current_job.id, g=g.label, new=new, session=id(db.session()))


@jobs.register("faults.ends-its-forks")
class TerminatesForks(Job):
    """Forks processes and terminates each immediately, like a `multiprocessing` pool that exits early."""

    def __init__(self) -> None:
        self.timeout = 20  # not a class attribute, because some tests have short leases and no renewal

    def handle(self) -> None:
        with recorded_attempt():
            for _ in range(20):
                child = os.fork()
                if not child:
                    signal.pause()
                    os._exit(0)
                os.kill(child, signal.SIGTERM)
                code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
                assert code == -signal.SIGTERM, code


@jobs.register("faults.ends-its-program")
class TerminatesSubprocess(Job):
    """Starts a subprocess and terminates it."""

    def handle(self) -> None:
        program = subprocess.Popen(["sleep", "60"])
        program.terminate()
        try:
            write_ledger("program", code=program.wait(5))
        finally:
            program.kill()


@jobs.register("faults.runs-statement")
@dataclass
class RunsStatement(Job):
    statement: str
    max_attempts = 1

    def handle(self) -> None:
        with recorded_attempt():
            db.session.execute(sa.text(self.statement))


@jobs.register("faults.runs-program")
@dataclass
class RunsProgram(Job):
    """Starts a shell, whose child writes its pid to a file named after the label."""

    label: str
    wait: str
    max_attempts = 1

    def handle(self) -> None:
        command = ["sh", "-c", f"sleep 100 & echo $! > {self.label}.pid; wait"]
        if self.wait == "os.system":
            os.system(command[-1])
            return
        if self.wait in ("blocks", "polls"):
            subprocess.run(command, timeout=100 if self.wait == "polls" else None)
            return
        g.program = subprocess.Popen(command, start_new_session=True)
        swallow(JobTimeout if self.wait == "ignores" else ValueError, 100)
