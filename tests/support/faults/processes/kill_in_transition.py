"""Release or retry one job in a loop in a child process, kill it at random times, and print where the job was."""

import json
import os
import random
import signal
import sys
import time

import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import After, Entry, Envelope, ErrorRecord, Event, Fail, Release, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.database import DatabaseDriver, open_engine

file, transition, kills = sys.argv[1], sys.argv[2], int(sys.argv[3])


def open_driver():
    return DatabaseDriver(open_engine(f"sqlite:///{file}"), retry_after=0.001)


def release(driver):
    for reservation in driver.pop(["default"], new_id(), Room()).reservations:
        entry = Entry(Event.RELEASED, reservation.now, reservation.attempt)
        driver.settle([Release(reservation, After(0.0), reservation.counters, entry)])


def retry(driver):
    for reservation in driver.pop(["default"], new_id(), Room()).reservations:
        driver.settle([Fail(reservation, ErrorRecord("E", "m"), reservation.counters)])
    for failed in driver.failed():
        driver.retry(failed.envelope.id, new_id())


def move_forever():
    driver = open_driver()
    while True:
        {"release": release, "retry": retry}[transition](driver)


def row_counts(engine):
    """Return the row counts of the jobs table and the failed jobs table."""
    with engine.connect() as connection:
        return [
            connection.execute(sa.text(f"SELECT count(*) FROM {table}")).scalar()
            for table in ("flask_jobs", "flask_jobs_failed")
        ]


first = open_driver()
first.prepare()
first.push([Push(Envelope(new_id(), "shop.send-invoice", "default", "{}"))])
first.close()
seen = []
for _ in range(kills):
    child = os.fork()
    if not child:
        move_forever()
    time.sleep(0.05 + random.random() * 0.05)
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
    engine = open_engine(f"sqlite:///{file}")
    seen.append(row_counts(engine))
    engine.dispose()
print(json.dumps(seen))
