"""The app of `tests.chaos.atomic`. No constraint prevents a duplicate row or job."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import Mapped, mapped_column

from flask_jobs import Jobs, current_job
from tests.chaos.ledger import Ledger

db = SQLAlchemy()
jobs = Jobs()


@jobs.model("entry")
class Entry(db.Model):
    id: Mapped[int] = mapped_column(primary_key=True)
    number: Mapped[int]


@jobs.task("chaos.follow-up", queue="follow-ups")
def follow_up(number: int) -> None:
    """Stays in its queue, where it is counted."""


def write(number: int) -> None:
    current_app.extensions["chaos"].record_event("begin", number=number)
    db.session.add(Entry(number=number))
    jobs.dispatch(follow_up(number))


@jobs.task("chaos.atomic", atomic=True, max_attempts=50, backoff=0)
def write_atomically(number: int) -> None:
    write(number)


@jobs.task("chaos.committing", max_attempts=50, backoff=0)
def write_and_commit(number: int) -> None:
    write(number)
    db.session.commit()


@jobs.task("chaos.advance", max_attempts=50, backoff=0, partition_key=lambda counter, step: counter.id)
def advance(counter: Entry, step: int) -> None:
    """Fails permanently if the row is outdated. After a kill, the job may find its own write."""
    current_app.extensions["chaos"].record_event("begin", number=step)
    if counter.number not in (step - 1, step):
        current_job.fail(f"Step {step} found the counter at {counter.number}.")
    counter.number = step
    db.session.commit()


def create_app(folder: str | None = None, connection: dict[str, Any] | None = None) -> Flask:
    """Create the app with its jobs in its own database. Workers read the arguments from the environment."""
    path = Path(folder or os.environ["CHAOS_FOLDER"])
    settings = dict(connection or json.loads(os.environ["CHAOS_CONNECTION"]))
    app = Flask("chaos", instance_path=str(path))
    app.config.update(
        SECRET_KEY="not a secret", SQLALCHEMY_DATABASE_URI=settings.pop("url"), JOBS_CONNECTIONS={"database": settings}
    )
    app.extensions["chaos"] = Ledger(path / "ledger")
    db.init_app(app)
    jobs.init_app(app)
    return app
