"""An app whose resumable and atomic jobs signal their own process at chosen moments."""

from __future__ import annotations

import json
import os
import random
import signal
import time

import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import Mapped, mapped_column

from flask_jobs import Job, Jobs, current_job
from tests.faults.app import write_ledger

db, jobs = SQLAlchemy(), Jobs()

ROWS, PAGE = 300, 10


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


@jobs.task("say")
def say(word):
    write_ledger("said", word=word)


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
            self._arm(random.Random(self.seed + current_job.attempt))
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

    def _arm(self, rng):
        left = iter(range(rng.randrange(4 if current_job.attempt % 3 else 12)))

        def count_down(*_):
            if next(left, None) is None:
                die()

        commit = db.engine.dialect.do_commit
        match current_job.attempt % 3:
            case 0:
                sa.event.listen(db.engine, "after_cursor_execute", count_down)
            case 1:
                db.engine.dialect.do_commit = lambda connection: count_down(commit(connection))
            case 2:
                db.engine.dialect.do_commit = lambda connection: (count_down(), commit(connection))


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


def create_app(folder=None, config=None):
    app = Flask("records", instance_path=folder or os.environ["FAULTS_FOLDER"])
    app.config.update(SECRET_KEY="not a secret", SQLALCHEMY_DATABASE_URI="sqlite:///app.sqlite")
    app.config.update(config or json.loads(os.environ["FAULTS_CONFIG"]))
    db.init_app(app)
    jobs.init_app(app)
    return app
