"""Jobs with a row, which each release dispatches to the workers of both."""

import json

import click
from app import Order, db, jobs
from rolling import Log, app


@jobs.task("ship")
def ship(order: Order):
    Log("shipped", order.email).handle()


if hasattr(jobs, "next_runs"):
    jobs.schedule("@yearly", job=ship, for_each=Order)


@app.cli.command()
@click.argument("prefix")
def start(prefix):
    ids = {}
    for queue in ("old", "new"):
        order = Order(email=f"{prefix}-to-{queue}")
        db.session.add(order)
        db.session.flush()
        ids[order.email] = jobs.dispatch(ship(order), queue=queue).id
    db.session.commit()
    print(json.dumps(ids))


@app.cli.command()
@click.argument("ids", nargs=-1)
def outcomes(ids):
    print(json.dumps([None if info is None else info.outcome for info in map(jobs.find_job, ids)]))
