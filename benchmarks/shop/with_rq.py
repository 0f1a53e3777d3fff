"""RQ with retries. Its default worker forks for each job, here with the app already loaded."""

from __future__ import annotations

import redis
import rq
from sqlalchemy.orm import configure_mappers

from .app import URL, Order, commit, invoice_by_id

queue = rq.Queue("shop", connection=redis.Redis.from_url(URL))


def prepare() -> None:
    """Do nothing: the library needs no setup."""


def commit_and_dispatch(order: Order) -> None:
    """Dispatch after the commit."""
    queue.enqueue(invoice_by_id, commit(order), retry=rq.Retry(max=3))


def _dispatch_invoices(order_ids: range) -> None:
    queue.enqueue_many([queue.prepare_data(invoice_by_id, [each], retry=rq.Retry(max=3)) for each in order_ids])


BULK = {"invoice": _dispatch_invoices}


if __name__ == "__main__":
    configure_mappers()
    rq.Worker([queue], connection=queue.connection).work(logging_level="WARNING")
