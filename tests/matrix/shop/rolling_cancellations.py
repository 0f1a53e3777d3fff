"""Jobs of three customers. Those of `api` are cancelled by `cancel_many`, and those of `command` by their tag."""

import atexit
import json
import sys
from pathlib import Path

import click
from app import Order, create_app, db, jobs
from rolling_series import KINDS, Unique, dispatch_series

MIXED = ["api", "command", "staying", "command", "api", "api", "staying", "staying", "command"]

# The kind of each series, and the customer of each of its jobs.
SERIES = [
    *((kind, MIXED) for kind in ("plain", "unique", "partition", "line", "batch")),
    ("batch", ["api", "command", "api", "staying"]),
    ("batch", ["api"] * 3),
    ("chain", ["staying"] * 3),
    ("chain", ["staying", "staying", "api", "staying"]),
    ("chain", ["staying", "staying", "command", "staying"]),
    ("chain", ["api"] * 3),
    ("chain", ["command"] * 3),
]

app = create_app()

# The moving series advance only during a cancellation, however long its process takes to start.
if "cancel" in sys.argv:
    Path("moving").touch()
    atexit.register(Path("moving").unlink)


@app.cli.command()
@click.argument("sender")
@click.argument("other")
def prepare(sender, other):
    """Dispatch series that have not started, and series whose first job keeps running on the other release."""
    for index, (kind, customers) in enumerate(SERIES):
        dispatch(kind, build_series(f"{sender}-paused-{kind}-{index}", kind, customers), "default", stage="paused")
    for kind in ("partition", "line", "chain"):
        members = build_series(f"{sender}-held-{kind}", kind, ["api", "staying", *MIXED])
        members[0].gate = "held"
        dispatch(kind, members, other, stage="held")
    db.session.commit()


@app.cli.command()
@click.argument("sender")
def load(sender):
    """Dispatch series that both workers run during the cancellations."""
    for index, (kind, customers) in enumerate(SERIES):
        for queue in ("old", "new"):
            members = build_series(f"{sender}-to-{queue}-{kind}-{index}", kind, customers, seconds=0.4, gate="moving")
            dispatch(kind, members, queue, stage="moving")
    db.session.commit()


def build_series(series, kind, customers, *, seconds=0.0, gate=""):
    return [KINDS[kind](series, number, customer, seconds, gate) for number, customer in enumerate(customers)]


def dispatch(kind, members, queue, *, stage):
    result = dispatch_series(kind, members, queue)
    if kind == "chain":
        ids = result.job_ids
    elif kind == "batch":
        ids = [*result.job_ids, result.callback_ids["then"]]
    else:
        ids = [dispatched.id for dispatched in result]
    for job, job_id in zip(members, ids, strict=True):
        job.record("accepted", id=job_id, kind=kind, stage=stage)


@app.cli.command()
def cancel():
    """Cancel in a transaction that has written, and print the ids of the cancelled jobs."""
    found = list(jobs.find_jobs(tag="customer:api"))
    db.session.add(Order(email="api"))
    db.session.flush()
    results = jobs.cancel_many(found)
    db.session.commit()
    print(json.dumps([job.id for job, result in zip(found, results, strict=True) if result]))


@app.cli.command()
@click.argument("labels", nargs=-1)
def replace(labels):
    """Dispatch jobs with the unique keys of these jobs, and print their statuses."""
    statuses = {}
    for label in labels:
        series, number = label.split("/")
        statuses[label] = jobs.dispatch(Unique(series, int(number), "returning"), after_commit=False).status.value
    print(json.dumps(statuses))


@app.cli.command()
@click.argument("ids", nargs=-1)
def outcomes(ids):
    print(json.dumps([None if info is None else info.outcome for info in map(jobs.find_job, ids)]))
