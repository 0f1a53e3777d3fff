"""Celery on Redis or RabbitMQ, without results. It uses the prefork pool unless BENCH_OPTION names another.

With "confirmed", a dispatch waits until RabbitMQ has confirmed the message.
"""

from __future__ import annotations

import sys

import celery

from ..record import perform
from . import OPTION, QUEUE, URL, Peer

app = celery.Celery("bench", broker=URL)
app.conf.broker_connection_retry_on_startup = True
app.conf.task_default_queue = QUEUE
if is_confirmed := OPTION == "confirmed":
    app.conf.broker_transport_options = {"confirm_publish": True}


@app.task
def job(number: int, seconds: float) -> None:
    perform(number, seconds)


class Celery(Peer):
    def dispatch(self, number: int, seconds: float) -> None:
        job.delay(number, seconds)

    def command(self, processes: int, threads: int) -> list[str]:
        pool = "prefork" if is_confirmed or not OPTION else OPTION
        options = ["--loglevel", "WARNING", "--pool", pool, "--concurrency", str(processes * threads)]
        return [sys.executable, "-m", "celery", "--app", __name__, "worker", *options]


peer = Celery()
