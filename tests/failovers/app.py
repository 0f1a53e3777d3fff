"""The app whose store fails over. Its views and jobs record what they do in the ledger."""

import json
import os
import time
from contextlib import contextmanager, suppress
from dataclasses import astuple
from pathlib import Path

import sqlalchemy as sa
from flask import Flask, abort, g, request
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import Mapped, mapped_column

from flask_jobs import ConcurrencyLimit, Jobs, PushFailed, StoreError, WithoutOverlapping, current_job
from flask_jobs.cli import jobs_cli
from tests.chaos.ledger import Ledger

FOLDER = Path(os.environ["SHOP_FOLDER"])
HOST = os.environ["SHOP_HOST"]

app = Flask("shop", instance_path=str(FOLDER))
app.config.update(SECRET_KEY="x" * 32, **json.loads(os.environ["SHOP_SETTINGS"]))
db = SQLAlchemy(app)
jobs = Jobs(app)
ledger = Ledger(FOLDER / "ledger")


@jobs.model("order")
class Order(db.Model):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    paid: Mapped[bool] = mapped_column(default=False)


def record(event, **fields):
    ledger.record_event(event, host=HOST, **fields)


@contextmanager
def recorded_run(label, **fields):
    """Record the start of a job, and its end or its error."""
    fields.update(label=label, kind=label.partition("/")[0], attempt=current_job.attempt)
    record("begin", **fields)
    try:
        yield
    except Exception as error:
        record("error", error=repr(error), **fields)
        raise
    record("end", **fields)


def wait_at(gate):
    """Block until the test opens the gate, if there is one."""
    if gate is not None:
        record("gate", gate=gate)
        while not (FOLDER / gate).exists():
            time.sleep(0.02)
        g.has_passed_gate = True


@app.teardown_appcontext
def record_exit(error):
    """Record that a job from a gate has left its thread, whether it has succeeded, raised or been released."""
    if g.get("has_passed_gate"):
        record("exit")


# A carried value is restored after the fetch, but before the job's rows are loaded and its locks are taken.
jobs.carry("gate", read=lambda: g.get("gate_before_start"), restore=wait_at)


@jobs.task("mail")
def mail(label, gate):
    with recorded_run(label):
        wait_at(gate)


@jobs.task("book", middleware=[WithoutOverlapping("books")])
def book(label, gate, order):
    with recorded_run(label, lock="books", limit=1):
        time.sleep(0.03)


@jobs.task("export", middleware=[ConcurrencyLimit("exports", 2)])
def export(label, gate, order):
    with recorded_run(label, lock="exports", limit=2):
        time.sleep(0.1)


@jobs.task("audit", middleware=[WithoutOverlapping("audit", release_after=0.2)], timeout=0)
def audit(label, gate, order):
    with recorded_run(label, lock="audit", limit=1):
        db.session.commit()
        wait_at(gate)


@jobs.task("refund", middleware=lambda label, gate, order: [WithoutOverlapping(label)])
def refund(label, gate, order):
    with recorded_run(label, lock=label, limit=1):
        db.session.commit()
        wait_at(gate)


@jobs.task("pay", max_attempts=10, backoff=0.5)
def pay(label, gate, order):
    """The only job that writes, and so the only one whose own queries may fail."""
    with recorded_run(label):
        if gate is not None:
            db.session.commit()
            wait_at(gate)
            discard_closed_connections()
        order.paid = True
        db.session.commit()


def discard_closed_connections():
    """Ensure that the next query reaches the server, even if that has just restarted."""
    with suppress(sa.exc.OperationalError), db.engine.connect() as connection:
        connection.execute(sa.select(1))


@jobs.task("tick")
def tick(schedule):
    due = current_job.scheduled_for.timestamp()
    with recorded_run(f"{schedule}/{due}", due=due):
        pass


jobs.schedule(every=1, job=tick("latest-tick"), name="latest-tick")
jobs.schedule(every=1, job=tick("every-tick"), name="every-tick", missed="all")

ROW_TASKS = {"book": book, "export": export, "audit": audit, "refund": refund}


@app.post("/<kind>/<name>")
def dispatch(kind, name):
    """Respond with 202 once the job is stored, or with 503 if the view's own transaction fails."""
    label = f"{kind}/{name}"
    gate = request.args.get("gate")
    g.gate_before_start = request.args.get("gate_before_start")
    queue = request.args.get("queue", "default")
    try:
        if kind == "pay":
            dispatch_with_new_order(label, gate, queue)
        elif kind == "mail":
            dispatch_at_once(mail(label, gate), queue)
        else:
            dispatch_at_once(ROW_TASKS[kind](label, gate, db.session.get_one(Order, 1)), queue)
    except sa.exc.DBAPIError as error:
        abort(503, repr(error))
    return "", 202


def dispatch_at_once(job, queue):
    try:
        jobs.dispatch(job, queue=queue)
    except StoreError as error:
        push_until_stored(error)
    # The view's own connection may have been closed meanwhile, which would fail the request in its teardown.
    with suppress(sa.exc.OperationalError):
        db.session.close()


def dispatch_with_new_order(label, gate, queue):
    order = Order()
    db.session.add(order)
    db.session.flush()
    jobs.dispatch(pay(label, gate, order), queue=queue)
    try:
        db.session.commit()
    except PushFailed as error:
        push_until_stored(error)
    except StoreError as error:  # the job was part of the transaction, so the order is not saved either
        abort(503, repr(error))


def push_until_stored(error):
    record("store error", error=repr(error))
    while True:
        time.sleep(0.2)
        with suppress(StoreError):
            jobs.push_again(error)
            return


@app.get("/backlog/<queues>")
def count_backlog(queues):
    return {
        "queued": sum(sum(astuple(jobs.driver().size(queue))) for queue in queues.split(",")),
        "failed": jobs.driver().count_failed(),
        "unpaid": db.session.scalar(sa.select(sa.func.count()).where(~Order.paid)),
    }


@app.cli.command()
def install():
    db.create_all()
    db.session.add(Order(paid=True))
    db.session.commit()
    jobs_cli.main(["init-db"])
