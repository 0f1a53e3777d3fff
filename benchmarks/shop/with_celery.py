"""Celery with late acknowledgements, requeueing the job of a lost worker."""

from __future__ import annotations

import celery

from .app import QUEUE, STORE, URL, VARIANT, Order, commit, invoice_by_id, wait
from .exports import WAIT_SECONDS

queue = celery.Celery("shop", broker=URL)
queue.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
if STORE == "RabbitMQ":
    queue.conf.update(
        task_default_queue=QUEUE,
        broker_transport_options={"confirm_publish": VARIANT == "confirmed"},
        worker_enable_remote_control=False,
    )
task = queue.task(invoice_by_id)
waiter = queue.task(wait)


def prepare() -> None:
    """Do nothing: the library needs no setup."""


def commit_and_dispatch(order: Order) -> None:
    """Dispatch after the commit."""
    task.delay(commit(order))


BULK = {
    "invoice": lambda order_ids: [task.delay(order_id) for order_id in order_ids],
    "wait": lambda numbers: [waiter.delay(number, WAIT_SECONDS) for number in numbers],
}
