"""An app whose resumable and atomic jobs signal their own process at chosen moments."""

from __future__ import annotations

import json
import os
import random
import signal
import threading
import time
from pathlib import Path

import sqlalchemy as sa
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import Mapped, mapped_column

from flask_jobs import Job, Jobs, Skip, current_job
from tests.support.faults.app import write_ledger

db, jobs = SQLAlchemy(), Jobs()

ROWS, PAGE = 300, 10

MEMBERS, MERGED = 4, 100

CLOCK_TOLERANCE = 0.05
"""By how many seconds a job's estimate of the store's time may differ from the ledger's clock."""


@jobs.model("entry")
class Entry(db.Model):
    __tablename__ = "record_entries"
    id: Mapped[int] = mapped_column(primary_key=True)
    number: Mapped[int]


def die(*_):
    write_ledger("kill")
    os.kill(os.getpid(), signal.SIGKILL)


def die_after(target, method):
    call = getattr(target, method)
    setattr(target, method, lambda *arguments: die(call(*arguments)))


def die_at_database_call(trigger, *, survives):
    """Die after a statement (0), after a COMMIT (1) or before one (2), once `survives` of them have passed."""
    left, app = iter(range(survives)), current_app._get_current_object()

    def count_down(*_):
        if next(left, None) is None:
            with app.app_context():  # the job may have ended by now
                die()

    commit = db.engine.dialect.do_commit
    match trigger:
        case 0:
            sa.event.listen(db.engine, "after_cursor_execute", count_down)
        case 1:
            db.engine.dialect.do_commit = lambda connection: count_down(commit(connection))
        case 2:
            db.engine.dialect.do_commit = lambda connection: (count_down(), commit(connection))


def die_at_checkpoint(moment, *, is_atomic):
    """Die "before" or "after" this thread stores its next checkpoint."""
    target, method = (db.engine.dialect, "do_commit") if is_atomic else (current_job.run.driver, "write_record")
    call, thread = getattr(target, method), threading.get_ident()

    def store(*arguments):
        if threading.get_ident() != thread:
            return call(*arguments)
        return die() if moment == "before" else die(call(*arguments))

    setattr(target, method, store)


def count_in_ledger(event, **fields):
    """Count earlier events. The attempt number cannot be used for this, because a wait resets it."""
    path, wanted = Path(current_app.instance_path) / "ledger", {"event": event, **fields}
    lines = path.read_text().splitlines() if path.exists() else []
    return sum(wanted.items() <= json.loads(line).items() for line in lines)


@jobs.task("say")
def say(word):
    write_ledger("said", word=word)


@jobs.task("skipped", middleware=lambda: [Skip.when(True)])
def skipped():
    write_ledger("begin")


@jobs.task("plain", max_attempts=1)
def plain():
    die()


@jobs.task("compute", keep_result=600)
def compute():
    write_ledger("begin")
    die_after(jobs.driver(), "write_record")
    return 42


@jobs.register("consume")
class Consume(Job):
    """Deletes its own argument, and is killed right after the COMMIT."""

    atomic = True
    max_attempts = 1

    def __init__(self, entry):
        self.entry = entry

    def handle(self):
        db.session.add(Entry(number=self.entry.number + 1))
        db.session.delete(self.entry)
        jobs.dispatch(say("receipt"))
        die_after(db.engine.dialect, "do_commit")

    def failed(self, error):
        say.call("failed")


@jobs.register("fill")
class Fill(Job):
    """Writes rows and dispatches jobs page by page. The first `kills` attempts die at a random database call."""

    max_attempts = 0
    backoff = 0

    def __init__(self, kills=0, stop_at=None):
        self.kills, self.stop_at, self.seed = kills, stop_at, random.random()

    def handle(self):
        if current_job.attempt <= self.kills:
            rng, trigger = random.Random(self.seed + current_job.attempt), current_job.attempt % 3
            die_at_database_call(trigger, survives=rng.randrange(4 if trigger else 12))
        cursor = current_job.cursor("rows", start=0)
        while (first := cursor.value) < ROWS:
            if first == self.stop_at:
                write_ledger("waiting")
                while not current_job.stopping:
                    time.sleep(0.01)
            for number in range(first, first + PAGE):
                db.session.add(Entry(number=number))
                jobs.dispatch(say(number), queue="later")
            cursor.commit(first + PAGE)


@jobs.register("fill-atomically")
class FillAtomically(Fill):
    atomic = True


@jobs.task("freeze", atomic=True, keep_result=600)
def freeze(moment):
    """The first attempt stops its process, either before its step writes or between UPDATE and COMMIT."""

    def stop(*_):
        write_ledger("frozen")
        os.kill(os.getpid(), signal.SIGSTOP)

    def write():
        if current_job.attempt == 1 and moment == "commit":
            sa.event.listen(db.session.connection(), "commit", stop)
        elif current_job.attempt == 1:
            stop()
        db.session.add(Entry(number=current_job.attempt))

    current_job.step("write", write)


@jobs.register("wait")
class Wait(Job):
    """Sleeps between two steps, or without `seconds` waits for a condition that is met at the second check.

    It dies at the wait's checkpoint on its `fatal_pass`: the first pass stores the deadline, and the second the end.
    """

    max_attempts = 2
    backoff = 0
    keep_result = 600

    def __init__(self, label, *, seconds, moment, fatal_pass=1):
        self.label, self.seconds, self.moment, self.fatal_pass = label, seconds, moment, fatal_pass

    def handle(self):
        current_job.step("first", self._write, "first", 1)
        write_ledger("wait", label=self.label)
        if count_in_ledger("wait", label=self.label) == self.fatal_pass:
            die_at_checkpoint(self.moment, is_atomic=isinstance(self, WaitAtomically))
        if self.seconds is None:
            assert current_job.wait_until("ready", self._check, timeout=3600, every=0.1)
        else:
            current_job.sleep("nap", self.seconds)
        write_ledger("resumed", label=self.label)
        current_job.step("second", self._write, "second", 2)

    def _write(self, name, number):
        write_ledger("step", label=self.label, name=name)
        db.session.add(Entry(number=number))

    def _check(self):
        write_ledger("check", label=self.label)
        return count_in_ledger("check", label=self.label) > 1


@jobs.register("wait-atomically")
class WaitAtomically(Wait):
    atomic = True


@jobs.task("member", atomic=True, max_attempts=0, backoff=0)
def member(number):
    db.session.add(Entry(number=number))


@jobs.task("fan-in", atomic=True, max_attempts=0, backoff=0, keep_result=600)
def fan_in(seed):
    """Dispatches a batch, waits for it and counts its rows. Two processes die at a random call from each phase on."""

    def arm(phase):
        if (number := count_in_ledger("armed", phase=phase)) < 2 and not count_in_ledger("armed", pid=os.getpid()):
            write_ledger("armed", phase=phase)
            trigger = (rng := random.Random(f"{seed} {phase} {number}")).randrange(3)
            die_at_database_call(trigger, survives=rng.randrange(2 if trigger else 5))

    def merge():
        count = db.session.scalar(sa.select(sa.func.count(Entry.id)))
        db.session.add(Entry(number=MERGED))
        return count

    arm("fan out")
    batch = current_job.step("fan out", jobs.batch, [member(number) for number in range(MEMBERS)])
    arm("wait")
    assert current_job.wait_until("members", lambda: batch.is_finished, timeout=3600, every=0.1)
    arm("fan in")
    return current_job.step("fan in", merge)


def create_app(folder=None, config=None):
    app = Flask("records", instance_path=folder or os.environ["FAULTS_FOLDER"])
    app.config.update(SECRET_KEY="not a secret", SQLALCHEMY_DATABASE_URI="sqlite:///app.sqlite")
    app.config.update(config or json.loads(os.environ["FAULTS_CONFIG"]))
    db.init_app(app)
    jobs.init_app(app)
    return app
