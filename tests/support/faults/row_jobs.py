"""The app of `app.py`, plus jobs whose workers read a table before or after `handle()`."""

from __future__ import annotations

from dataclasses import dataclass

import sqlalchemy as sa
from flask import Flask, g

from flask_jobs import Job

from . import app as faults
from .app import Row, db, jobs, recorded_attempt

jobs.model("faults.row")(Row)


@jobs.register("faults.takes-row")
@dataclass
class TakesRow(Job):
    row: Row
    max_attempts = 1

    def handle(self) -> None:
        with recorded_attempt():
            pass


@jobs.register("faults.reads-in-teardown")
class ReadsInTeardown(Job):
    def handle(self) -> None:
        g.reads_in_teardown = True


def read_in_teardown(_error: BaseException | None) -> None:
    if "reads_in_teardown" in g:
        db.session.execute(sa.select(Row))


def create_app() -> Flask:
    app = faults.create_app()
    app.teardown_appcontext(read_in_teardown)
    return app
