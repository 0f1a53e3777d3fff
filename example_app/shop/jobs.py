"""The shop's jobs. Importing this module registers them, without an app.

A worker may be killed at any line of a job, and the job then runs again. Each step is therefore idempotent: the payment
has a key, the invoice's row is unique, files are replaced atomically, and a resent mail has the same id.
"""

from __future__ import annotations

import csv
import datetime as dt
import io
from collections.abc import Sequence

import sqlalchemy as sa
from flask import current_app

from flask_jobs import Dispatched, Job, Middleware, WithoutOverlapping, current_job

from .. import payments
from ..extensions import db, jobs
from ..mailer import send
from ..models import Invoice, Order, OrderStatus, now
from . import documents, letters
from .invoices import invoice_of
from .mailing import MailingJob

REVIEW_AFTER = dt.timedelta(days=14)

KEEP_FILES = dt.timedelta(days=30)


def fulfil(order: Order) -> Dispatched:
    """Dispatch the jobs that fulfil an order. Each job runs after the previous one has succeeded."""
    charge = ChargeOrderOnRedis if current_app.config.get("JOBS_DEFAULT") == "redis" else ChargeOrder
    return jobs.chain([charge(order), SendInvoice(order), ShipOrder(order)], catch=HoldOrder(order))


@jobs.register("billing.charge-order")
class ChargeOrder(Job):
    """Charges the invoice total to the customer's card."""

    atomic = True  # the library commits the payment together with the job's success

    def __init__(self, order: Order) -> None:
        self.order = order  # stored as a reference: the job sees the order as it is when the job runs

    def handle(self) -> None:
        """Charge the card and store the payment. A declined charge is not retried."""
        # Committed first, so that every attempt charges the same amount and no lock is held during the call.
        total = current_job.step("invoice", invoice_of, self.order).total_cents
        if self.order.payment is not None:  # after the step, which a resumed job must reach again
            return
        try:
            self.order.payment = payments.charge(f"order-{self.order.id}", total, self.order.customer.card)
        except payments.CardDeclined as error:
            current_job.fail(error)
        self.order.status = OrderStatus.CHARGED


@jobs.register("billing.charge-order-on-redis")
class ChargeOrderOnRedis(ChargeOrder):
    """Redis cannot join the database's transaction, so this variant commits by itself."""

    atomic = False

    def handle(self) -> None:
        """Charge the card and commit."""
        super().handle()
        db.session.commit()


@jobs.register("billing.send-invoice")
class SendInvoice(MailingJob):
    """Writes the invoice of an order and mails it."""

    def __init__(self, order: Order) -> None:
        self.order = order

    def handle(self) -> None:
        """Write the document, mail it, and record when it was sent."""
        invoice = invoice_of(self.order)
        db.session.commit()
        if invoice.mailed_at is not None:
            return
        current_job.progress(1, 3, f"printing {invoice.number}")
        documents.write(documents.invoice_path(invoice), letters.invoice_page(invoice))
        invoice.printed = True
        db.session.commit()
        current_job.progress(2, 3, f"mailing {invoice.number}")
        send(letters.invoice_mail(invoice))
        self._finish(invoice)

    def _finish(self, invoice: Invoice) -> None:
        invoice.mailed_at = now()
        self.order.status = OrderStatus.INVOICED
        db.session.commit()


@jobs.register("warehouse.ship-order")
class ShipOrder(Job):
    """Prints the label for the parcel."""

    def __init__(self, order: Order) -> None:
        self.order = order

    def middleware(self) -> Sequence[Middleware]:
        """There is one label printer: while another order uses it, this job is released for a few seconds."""
        return [WithoutOverlapping("label-printer")]

    def handle(self) -> None:
        """Print the label, and dispatch a delayed job that asks for a review."""
        if self.order.shipped_at is not None:
            return
        documents.write(documents.label_path(self.order), letters.parcel_label(self.order))
        self.order.shipped_at = now()
        self.order.status = OrderStatus.SHIPPED
        # Stored by the commit below, so that the job is pushed exactly once, even if this job runs several times.
        jobs.dispatch(AskForReview(self.order), delay=REVIEW_AFTER)
        db.session.commit()


@jobs.register("orders.hold")
class HoldOrder(MailingJob):
    """Runs when a job of an order has failed permanently. The order then waits for an employee."""

    def __init__(self, order: Order) -> None:
        self.order = order

    def handle(self) -> None:
        """Put the order on hold and inform the customer, unless the order was shipped in the meantime."""
        if self.order.shipped_at is not None:
            return
        self.order.status = OrderStatus.ON_HOLD
        db.session.commit()
        send(letters.hold_mail(self.order))


@jobs.register("orders.ask-for-review")
class AskForReview(MailingJob):
    """Asks a customer for a review, some time after the parcel was shipped."""

    queue = "low"
    can_wait = True

    def __init__(self, order: Order) -> None:
        self.order = order

    def handle(self) -> None:
        """Send the mail, unless the order was returned."""
        if self.order.status is OrderStatus.RETURNED:
            return
        send(letters.review_mail(self.order))


@jobs.task("reports.daily-sales", queue="low", max_attempts=5, unique=True, unique_id=lambda day: day.isoformat())
def daily_sales(day: dt.date) -> None:
    """Write one day's sales as CSV. A second dispatch for the same day is dropped until the first job finishes."""
    midnight = dt.datetime.combine(day, dt.time())
    within = Order.placed_at.between(midnight, midnight + dt.timedelta(days=1, microseconds=-1))
    table = io.StringIO(newline="")
    rows = csv.writer(table)
    rows.writerow(["order", "customer", "net in cents", "status"])
    for order in db.session.scalars(sa.select(Order).where(within).order_by(Order.id)):
        rows.writerow([order.id, order.customer.name, order.net_cents, order.status.value])
    documents.write(documents.report_path(day), table.getvalue())


@jobs.schedule("0 1 * * *")
@jobs.task("reports.yesterday", queue="low")
def report_yesterday() -> None:
    """Write the previous day's sales report, every night."""
    # Use the scheduled time rather than the current time, because the job may run late.
    daily_sales.call(current_job.scheduled_for.date() - dt.timedelta(days=1))


@jobs.schedule("30 3 * * sun")
@jobs.task("warehouse.clean-up", queue="low")
def clean_up() -> None:
    """Delete old parcel labels and exports, every week."""
    documents.delete_old_files(before=current_job.scheduled_for - KEEP_FILES)
