"""Celery with late acknowledgements, requeueing the job of a lost worker."""

from __future__ import annotations

import celery

from .app import URL, Order, commit, invoice_by_id

queue = celery.Celery("shop", broker=URL)
queue.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
task = queue.task(invoice_by_id)


def prepare() -> None:
    """Do nothing: the library needs no setup."""


def commit_and_dispatch(order: Order) -> None:
    """Dispatch after the commit."""
    task.delay(commit(order))
