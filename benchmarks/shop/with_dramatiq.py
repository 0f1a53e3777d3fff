"""Dramatiq, which acknowledges late by default."""

from __future__ import annotations

import threading

import dramatiq

from .app import QUEUE, STORE, URL, VARIANT, Order, app, commit, invoice_by_id, sleep, wait
from .exports import WAIT_SECONDS

# Each broker is imported only if it is used, because the worker's start and memory are measured.
if STORE == "RabbitMQ":
    from dramatiq.brokers.rabbitmq import RabbitmqBroker

    dramatiq.set_broker(RabbitmqBroker(url=URL, confirm_delivery=VARIANT == "confirmed"))
else:
    from dramatiq.brokers.redis import RedisBroker

    dramatiq.set_broker(RedisBroker(url=URL))
if VARIANT == "lock":
    from dramatiq.rate_limits import ConcurrentRateLimiter, backends

    locks = backends.RedisBackend(url=URL)
if VARIANT == "async":
    dramatiq.get_broker().add_middleware(dramatiq.middleware.AsyncIO())


async def wait_async(number: int, seconds: float) -> None:
    """The I/O-bound job as a coroutine."""
    with app.app_context():
        await sleep(number, seconds)


def invoice_with_lock(order_id: int) -> None:
    """The job under a lock for its order."""
    with ConcurrentRateLimiter(locks, f"order:{order_id}").acquire():
        invoice_by_id(order_id)


actor = dramatiq.actor(invoice_with_lock if VARIANT == "lock" else invoice_by_id, queue_name=QUEUE)
waiter = dramatiq.actor(wait_async if VARIANT == "async" else wait, queue_name=QUEUE)


def prepare() -> None:
    """Do nothing: the library needs no setup."""


def commit_and_dispatch(order: Order) -> None:
    """Dispatch after the commit."""
    actor.send(commit(order))


BULK = {
    "invoice": lambda order_ids: [actor.send(order_id) for order_id in order_ids],
    "wait": lambda numbers: [waiter.send(number, WAIT_SECONDS) for number in numbers],
}

if __name__ == "__main__":  # a worker without a parent process, for counting instructions
    dramatiq.Worker(dramatiq.get_broker(), worker_threads=1).start()
    threading.Event().wait()
