"""Jobs with results, steps and atomic writes, which one release starts and the other resumes. Needs 0.2.0 or newer."""

import json
from decimal import Decimal
from pathlib import Path

import click
from app import Order, db, jobs
from rolling import Log, app

from flask_jobs import current_job


def fail_until_repaired():
    if not Path("repaired").exists():
        raise ConnectionError("payment provider is down")


@jobs.task("quote", keep_result=3600)
def quote():
    return Decimal("19.90")


@jobs.task("steps", keep_result=3600, max_attempts=1)
def steps():
    def reserve():
        Log("steps", "reserved").handle()
        return Decimal("5.10")

    price = current_job.step("reserve", reserve)
    fail_until_repaired()
    Log("steps", "charged").handle()
    return price


@jobs.task("atomic", atomic=True, keep_result=3600, max_attempts=1)
def atomic():
    current_job.step("first", lambda: db.session.add(Order(email="in-step")))
    db.session.add(Order(email="after-step"))
    jobs.dispatch(Log("atomic", "follow-up"))
    db.session.flush()
    fail_until_repaired()
    return "committed"


@app.cli.command()
@click.argument("name")
def start(name):
    dispatched = jobs.dispatch({"quote": quote, "steps": steps, "atomic": atomic}[name]())
    db.session.commit()
    print(dispatched.id)


@app.cli.command()
@click.argument("job_id")
def result(job_id):
    info = jobs.find_job(job_id)
    print(repr(info.value) if info is not None and info.state == "done" else "")


@app.cli.command()
def orders():
    print(json.dumps(db.session.scalars(db.select(Order.email).order_by(Order.id)).all()))
