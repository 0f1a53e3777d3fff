"""A sender that keeps dispatching jobs of each kind to the workers of both releases."""

import signal
import threading
import time
from contextlib import suppress
from itertools import count, product

import click
from app import create_app, jobs
from rolling_series import KINDS, dispatch_series

from flask_jobs import StoreError

app = create_app()


@app.cli.command()
@click.argument("sender")
def send(sender):
    """Dispatch until SIGTERM. A sender has one partition and one line for each queue."""
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    for turn in count():
        for kind, queue in product(KINDS, ("old", "new", "default")):
            if stopping.is_set():
                return
            series = f"{sender}-{queue}-{kind}" + (f"-{turn}" if kind in ("chain", "batch") else "")
            members = [KINDS[kind](series, 3 * turn + position, seconds=0.02) for position in range(3)]
            dispatch_until_accepted(kind, members, queue)
            time.sleep(0.05)


def dispatch_until_accepted(kind, members, queue):
    sent_at = time.monotonic()
    try:
        dispatch_series(kind, members, queue)
    except StoreError as error:
        push_until_stored(error)
    for job in members:
        job.record("accepted", kind=kind, queue=queue, sent_at=sent_at)


def push_until_stored(error):
    while True:
        time.sleep(0.2)
        with suppress(StoreError):
            jobs.push_again(error)
            return
