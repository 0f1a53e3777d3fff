"""Procrastinate, deferring in the app's transaction, with a periodic task that retries stalled jobs."""

from __future__ import annotations

import procrastinate

from .app import URL, Order, commit, db, invoice_by_id, wait
from .exports import WAIT_SECONDS

queue = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=URL))
task = queue.task(name="invoice")(invoice_by_id)
waiter = queue.task(name="wait")(wait)


@queue.periodic(cron="* * * * * */10")
@queue.task(name="retry_stalled", queueing_lock="retry_stalled")
async def retry_stalled(timestamp: int) -> None:
    """Retry the jobs of workers without a recent heartbeat."""
    for job in await queue.job_manager.get_stalled_jobs():
        await queue.job_manager.retry_job(job)


def prepare() -> None:
    """Connect and create the tables."""
    queue.open()
    queue.schema_manager.apply_schema()


def commit_and_dispatch(order: Order) -> None:
    """Dispatch in the transaction."""
    task.configure(connection=db.session.connection().connection.driver_connection).defer(order_id=order.id)
    commit(order)


BULK = {
    "invoice": lambda order_ids: task.batch_defer(*({"order_id": order_id} for order_id in order_ids)),
    "wait": lambda numbers: waiter.batch_defer(*({"number": each, "seconds": WAIT_SECONDS} for each in numbers)),
}
