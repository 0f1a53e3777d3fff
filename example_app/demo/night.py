"""Simulates a bad night: the payment provider goes down, a queue falls behind, and a host stops sending heartbeats.

`play` leaves the resulting state in an app's store, as the starting point for dashboard tests and screenshots.
"""

from __future__ import annotations

import datetime as dt
import json
import sqlite3
import time
from dataclasses import asdict

import sqlalchemy as sa
import time_machine
from flask import Flask

from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import KeepsLocks, KeepsNotes
from flask_jobs.driver.envelope import Room
from flask_jobs.driver.notes import Note
from flask_jobs.operations.notes.deploys import DeployLog
from flask_jobs.operations.notes.heartbeats import RunningJob, SupervisorReport, WorkerDeath, WorkerReport
from flask_jobs.operations.notes.queue_marks import Marks

from ..extensions import db, jobs
from ..models import Customer, Order, OrderLine, OrderStatus
from ..payments import set_outage
from ..shop import orders, statements
from ..shop.catalogue import PRODUCTS

PEOPLE = ("Ada Holm", "Bo Kern", "Cleo Marsh", "Dag Lund", "Eva Roth", "Finn Beck", "Gro Vik", "Hal Stone", "Ida Frey")

QUEUES, VERSION = ("default", "low"), "4f2c1e"

OUTAGE = 20
"""The payment provider is down for this many minutes at the end of the simulation."""

DEPLOY = 25
"""Workers with new code are deployed this many minutes before the end."""

LATE = 16
"""The queue "low" is not processed for this many minutes at the end."""


def play(app: Flask, *, minutes: int = 56) -> None:
    """Simulate the last `minutes` minutes of the shop's activity on a fast-forwarded clock."""
    morning = dt.datetime.now(dt.UTC)
    with app.app_context():
        sa.event.listen(db.engine, "connect", _use_python_clock)
        db.engine.dispose()
    for left in range(minutes, 0, -1):
        with time_machine.travel(morning - dt.timedelta(minutes=left)), app.app_context():
            set_outage(left <= OUTAGE)
            _place_orders(left)
            if left == DEPLOY:
                _deploy()
            if left == minutes - 1:
                _order_from_unknown_country()
            if left == LATE:
                _add_customers(60)
                statements.send_all(dt.datetime.now(dt.UTC).date().replace(day=1))
        with time_machine.travel(morning - dt.timedelta(minutes=left - 0.5)):
            work(app, *(["default"] if left < LATE else []))
    with time_machine.travel(morning - dt.timedelta(minutes=4)), app.app_context():
        _write_heartbeat(_unresponsive_host())
    # Dated an hour ahead, so that the dashboard does not mark the host as unresponsive during a demo.
    with time_machine.travel(morning + dt.timedelta(hours=1)), app.app_context():
        _write_heartbeat(_live_host())
        _mark_queues()
        sa.event.remove(db.engine, "connect", _use_python_clock)
        db.engine.dispose()


def _use_python_clock(connection: sqlite3.Connection, record: object) -> None:
    """Replace SQLite's clock, which `time_machine` does not affect."""
    connection.create_function("julianday", 1, lambda _: time.time() / 86_400 + 2_440_587.5)


def _place_orders(minute: int) -> None:
    for number in range(1 + minute % 2):
        name = PEOPLE[(minute + number * 4) % len(PEOPLE)]
        email = f"{name.split()[0].lower()}@mail.example"
        quantities = {"tea": 1 + number}
        orders.place(orders.read(name=name, email=email, country="SE", card="works", quantities=quantities))


def _add_customers(count: int) -> None:
    """Add customers with an order that was shipped long ago."""
    for number in range(count):
        customer = Customer(name=f"Customer {number}", email=f"customer-{number}@mail.example", country="DE")
        lines = [OrderLine(product=PRODUCTS["cup"].name, quantity=2, unit_cents=PRODUCTS["cup"].cents)]
        db.session.add(Order(customer=customer, status=OrderStatus.SHIPPED, lines=lines))
    db.session.commit()


def _order_from_unknown_country() -> None:
    quantities = {"cup": 6}
    orders.place(
        orders.read(name="Jo Wald", email="jo@mail.example", country="DR", card="works", quantities=quantities)
    )


def work(app: Flask, queues: str = "default,low") -> None:
    """Run all due jobs."""
    command = ["work", "--in-process", "--stop-when-empty", "--queue", queues, "--backoff", "5"]
    result = app.test_cli_runner().invoke(jobs_cli, command)
    assert result.exit_code == 0, result.output


def _unresponsive_host() -> SupervisorReport:
    return SupervisorReport(
        "worker-2", 4711, QUEUES, 9_000, version=VERSION, workers=(WorkerReport(1, 4713),), threads=1
    )


def _live_host() -> SupervisorReport:
    running = [
        RunningJob(job.envelope.id, job.envelope.name, job.envelope.queue, job.counters.attempts, 12.0)
        for job in jobs.driver().pop(["low"], new_id(), Room()).reservations
    ]
    workers = (WorkerReport(1, 812, jobs=tuple(running)), WorkerReport(2, 813), WorkerReport(3, 977))
    deaths = (WorkerDeath("was killed by SIGKILL", 1_300.0),)
    return SupervisorReport(
        "worker-1",
        811,
        QUEUES,
        1_500,
        version=VERSION,
        workers=workers,
        deaths=deaths,
        threads=1,
        min_workers=2,
        most_workers=8,
    )


def _deploy() -> None:
    driver = jobs.driver()
    assert isinstance(driver, KeepsNotes)
    DeployLog(driver).record([SupervisorReport("worker-1", 811, QUEUES, 0, version=VERSION)])


def _write_heartbeat(report: SupervisorReport) -> None:
    driver = jobs.driver()
    assert isinstance(driver, KeepsNotes)
    driver.write_notes([Note("roster", f"{report.host}:{report.pid}", json.dumps(asdict(report)), 3_600)])


def _mark_queues() -> None:
    driver = jobs.driver()
    assert isinstance(driver, KeepsLocks)
    for queue in QUEUES:
        Marks(driver.store).add(queue)
