"""Monthly statements: scheduled for each customer, or sent by hand as a batch."""

from __future__ import annotations

import datetime as dt

import sqlalchemy as sa

from flask_jobs import Batch, current_job

from ..extensions import db, jobs
from ..mailer import send
from ..models import Customer, Order
from . import letters
from .mailing import MailingJob


@jobs.schedule("0 9 1 * *", timezone=Customer.timezone, for_each=Customer, queue="low")
@jobs.task("statements.monthly")
def send_monthly(customer: Customer) -> None:
    """Send last month's statement at nine o'clock in the customer's time zone, if there were any orders."""
    month = (current_job.scheduled_for.date().replace(day=1) - dt.timedelta(days=1)).replace(day=1)
    if db.session.scalar(sa.select(sa.exists().where(Order.customer == customer, _within(month)))):
        jobs.dispatch(SendStatement(customer, month))


def send_all(month: dt.date) -> Batch:
    """Send statements to all customers who ordered in the month that begins on this day."""
    customers = db.session.scalars(sa.select(Customer).where(Customer.orders.any(_within(month))).order_by(Customer.id))
    return jobs.batch(
        [SendStatement(customer, month) for customer in customers],
        name=f"statements of {month:%Y-%m}",
        allow_failures=True,  # one full mailbox must not stop the other mails
        finally_=ReportStatements(month),
    )


def month_of(text: str) -> dt.date:
    """The first day of a month, given as ``2026-11``. Raises `ValueError` for anything else."""
    return dt.datetime.strptime(text, "%Y-%m").date()


@jobs.register("statements.send")
class SendStatement(MailingJob):
    """Mails a customer the orders of a month."""

    queue = "low"
    can_wait = True

    def __init__(self, customer: Customer, month: dt.date) -> None:
        self.customer = customer
        self.month = month

    def handle(self) -> None:
        """Load the orders and send the mail."""
        theirs = sa.select(Order).where(Order.customer == self.customer, _within(self.month)).order_by(Order.id)
        send(letters.statement_mail(self.customer, self.month, db.session.scalars(theirs).all()))


@jobs.register("statements.report")
class ReportStatements(MailingJob):
    """Reports the result to the office when all statement jobs of a month have finished."""

    queue = "low"

    def __init__(self, month: dt.date) -> None:
        self.month = month

    def handle(self) -> None:
        """Mail the counts."""
        assert current_job.batch is not None
        send(letters.statements_report(self.month, current_job.batch))


def _within(month: dt.date) -> sa.ColumnElement[bool]:
    begin = dt.datetime.combine(month, dt.time())
    next_month = (begin + dt.timedelta(days=31)).replace(day=1)
    return sa.and_(Order.placed_at >= begin, Order.placed_at < next_month)
