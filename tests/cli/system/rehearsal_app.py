"""Extends the README's app, which the rehearsal saves as `readme_app.py`, with a job for each middleware."""

import json
import os
import time
from contextlib import suppress
from dataclasses import astuple
from pathlib import Path

import sqlalchemy as sa
from readme_app import Order, create_app, db, jobs

from flask_jobs import (
    ConcurrencyLimit,
    FailOnException,
    Limit,
    RateLimited,
    Skip,
    ThrottlesExceptions,
    WithoutOverlapping,
    current_job,
)

MIDDLEWARE = [
    ConcurrencyLimit("exports", 2),
    FailOnException(ValueError),
    RateLimited("mail"),
    Skip.when(lambda job: job.arguments["order"].paid),
    ThrottlesExceptions("provider"),
    WithoutOverlapping("ledger", release_after=0.05),
]

jobs.limiter("mail", lambda job: Limit.per_second(1_000))


def wait_at_the_gate(_):
    """Hold a fetched job before its row is loaded, for as long as the file `gate` exists."""
    with suppress(FileNotFoundError), Path("gate").open("r+") as gate:
        print("waiting", file=gate, flush=True)
        while Path("gate").exists():
            time.sleep(0.01)


jobs.carry("gate", read=lambda: 1, restore=wait_at_the_gate)


def register_task(middleware):
    name = type(middleware).__name__

    @jobs.task(name.lower(), middleware=[middleware], max_attempts=1)
    def task(order):
        print(f"{name} {order.id} sent to {order.customer}" if current_job.attempt == 1 else "Lost an attempt")

    return task


tasks = [register_task(middleware) for middleware in MIDDLEWARE]


@jobs.schedule("0 0 29 2 *", timezone="Asia/Calcutta")
@jobs.task("leap-day")
def leap_day():
    """Makes each process load a time zone that slim images lack."""


def init_with_settings(app, init_app=jobs.init_app):
    """Configure the app, because the README's factory takes no settings."""
    app.config.update(json.loads(os.environ["SETTINGS"]))
    init_app(app)


jobs.init_app = init_with_settings
app = create_app(sa.URL.create(**json.loads(os.environ["DATABASE"])))


@app.post("/exports/<customer>")
def export(customer):
    order = Order(customer=customer)
    db.session.add(order)
    db.session.flush()
    for task in tasks:
        jobs.dispatch(task(order))
    response = {"id": order.id}
    db.session.commit()
    return response, 201


@app.get("/unfinished")
def count_unfinished():
    return {"queued": sum(astuple(jobs.driver().size("default"))), "failed": jobs.driver().count_failed()}


@app.cli.command()
def backlog():
    for _ in range(10):
        print(f"dispatched {export('Ada')[0]['id']}")
