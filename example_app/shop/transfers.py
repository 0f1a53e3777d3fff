"""Payment by bank transfer: a job waits up to three days for the bank's webhook, without holding a worker."""

from __future__ import annotations

import datetime as dt

import sqlalchemy as sa

from flask_jobs import current_job

from ..extensions import db, jobs
from ..mailer import send
from ..models import Order, OrderStatus
from . import letters
from .invoices import invoice_of
from .jobs import HoldOrder, SendInvoice, ShipOrder
from .mailing import MailingJob

PAY_WITHIN = dt.timedelta(days=3)


def request_payment(order: Order) -> None:
    """Dispatch the job that waits for the transfer, and store its id for the webhook. The caller commits."""
    order.status = OrderStatus.UNPAID
    order.transfer_job_id = jobs.chain([AwaitTransfer(order)], catch=HoldOrder(order)).id


@jobs.register("billing.await-transfer")
class AwaitTransfer(MailingJob):
    """Asks the customer for a transfer, then fulfils the order if it is paid in time, or else cancels it."""

    def __init__(self, order: Order) -> None:
        self.order = order

    def handle(self) -> None:
        """Runs from the top whenever the job wakes, so every write, mail and dispatch is in a step."""
        order = self.order
        invoice = current_job.step("invoice", invoice_of, order)
        current_job.step("mail", lambda: send(letters.transfer_mail(invoice, days=PAY_WITHIN.days)))
        if not current_job.wait_until("paid", lambda: order.payment is not None, timeout=PAY_WITHIN):
            current_job.step("cancel", update_if_unpaid, order, status=OrderStatus.CANCELLED)
        if order.payment is not None:  # also true if the payment arrived between the last check and the cancellation
            current_job.step("fulfil", jobs.chain, [SendInvoice(order), ShipOrder(order)], catch=HoldOrder(order))


def record_payment(order: Order, payment: str, cents: int) -> bool:
    """Mark the order as paid and wake its job. Idempotent, because the bank may repeat a webhook.

    Returns False if the amount is wrong, or if the order was cancelled or paid in another way.
    """
    if order.transfer_job_id is None or order.invoice is None or cents != order.invoice.total_cents:
        return False
    update_if_unpaid(order, status=OrderStatus.PAID, payment=payment)
    db.session.commit()  # first, so that the job sees the payment when it wakes
    jobs.run_now(order.transfer_job_id)  # otherwise the job would notice at its next check, within ten minutes
    return order.payment == payment


def update_if_unpaid(order: Order, *, status: OrderStatus, payment: str | None = None) -> None:
    """Update the order unless it is paid or cancelled. The caller commits."""
    # The condition is part of the UPDATE, so only one of a concurrent payment and cancellation takes effect.
    is_unpaid = sa.and_(Order.payment.is_(None), Order.status != OrderStatus.CANCELLED)
    db.session.execute(sa.update(Order).where(Order.id == order.id, is_unpaid).values(status=status, payment=payment))
