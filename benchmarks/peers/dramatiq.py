"""Dramatiq on Redis or RabbitMQ.

With BENCH_OPTION "confirmed", a dispatch waits until RabbitMQ has confirmed the message.

It always gets at least its default of 8 threads, because with fewer a process is mostly idle.
"""

from __future__ import annotations

import sys

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker
from dramatiq.brokers.redis import RedisBroker

from ..record import perform
from . import OPTION, QUEUE, STORE, URL, Peer

MIN_THREADS = 8

if STORE == "RabbitMQ":
    dramatiq.set_broker(RabbitmqBroker(url=URL, confirm_delivery=OPTION == "confirmed"))
else:
    dramatiq.set_broker(RedisBroker(url=URL))


@dramatiq.actor(queue_name=QUEUE)
def job(number: int, seconds: float) -> None:
    perform(number, seconds)


class Dramatiq(Peer):
    def dispatch(self, number: int, seconds: float) -> None:
        job.send(number, seconds)

    def command(self, processes: int, threads: int) -> list[str]:
        options = ["--processes", str(processes), "--threads", str(max(threads, MIN_THREADS))]
        return [sys.executable, "-m", "dramatiq", __name__, *options]


peer = Dramatiq()
