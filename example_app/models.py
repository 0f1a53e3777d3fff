"""The shop's models: customers, orders and invoices.

Each model that jobs refer to has a stable name. A stored job contains this name and the primary key of the row.
"""

from __future__ import annotations

import datetime as dt
from enum import Enum

import sqlalchemy as sa
from sqlalchemy.orm import Mapped, column_property, mapped_column, relationship
from sqlalchemy.schema import CreateTable

from .extensions import db, jobs

# SQLite would give the id of a deleted last row to the next one, and a stored job would then load the wrong row.
_NEVER_REUSE_IDS = {"sqlite_autoincrement": True}


def now() -> dt.datetime:
    """The current time in UTC, without a time zone, as the database stores it."""
    return dt.datetime.now(dt.UTC).replace(tzinfo=None, microsecond=0)


class OrderStatus(Enum):
    """The state of an order."""

    PLACED = "placed"
    UNPAID = "unpaid"
    PAID = "paid"
    CANCELLED = "cancelled"
    ON_HOLD = "on hold"
    CHARGED = "charged"
    INVOICED = "invoiced"
    SHIPPED = "shipped"
    RETURNED = "returned"


_TIME_ZONES = {
    "AT": "Europe/Vienna",
    "BE": "Europe/Brussels",
    "DE": "Europe/Berlin",
    "ES": "Europe/Madrid",
    "FR": "Europe/Paris",
    "IT": "Europe/Rome",
    "NL": "Europe/Amsterdam",
    "SE": "Europe/Stockholm",
}


@jobs.model("customer")
class Customer(db.Model):
    """A customer, identified by e-mail address."""

    __table_args__ = _NEVER_REUSE_IDS

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(sa.String(200))
    email: Mapped[str] = mapped_column(sa.String(200), unique=True)
    country: Mapped[str] = mapped_column(sa.String(2))
    timezone: Mapped[str | None] = column_property(sa.case(_TIME_ZONES, value=country))  # None means JOBS_TIMEZONE
    card: Mapped[str] = mapped_column(sa.String(40), default="works")  # the card's id at the payment provider
    orders: Mapped[list[Order]] = relationship(back_populates="customer")


@jobs.model("order")
class Order(db.Model):
    """An order of a customer. Amounts are in cents."""

    __tablename__ = "shop_order"  # "order" is a keyword in SQL
    __table_args__ = _NEVER_REUSE_IDS

    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(sa.ForeignKey("customer.id"))
    placed_at: Mapped[dt.datetime] = mapped_column(default=now)
    status: Mapped[OrderStatus] = mapped_column(sa.Enum(OrderStatus, native_enum=False), default=OrderStatus.PLACED)
    payment: Mapped[str | None] = mapped_column(sa.String(40))  # the payment's id at the provider
    transfer_job_id: Mapped[str | None] = mapped_column(sa.String(36))  # the job that waits for a bank transfer
    shipped_at: Mapped[dt.datetime | None]
    customer: Mapped[Customer] = relationship(back_populates="orders")
    lines: Mapped[list[OrderLine]] = relationship(order_by="OrderLine.id", cascade="all, delete-orphan")
    invoice: Mapped[Invoice | None] = relationship(back_populates="order")

    @property
    def net_cents(self) -> int:
        """The total before tax."""
        return sum(line.cents for line in self.lines)


class OrderLine(db.Model):
    """A quantity of one product, with its price at the time of the order."""

    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int] = mapped_column(sa.ForeignKey("shop_order.id"))
    product: Mapped[str] = mapped_column(sa.String(200))
    quantity: Mapped[int]
    unit_cents: Mapped[int]

    @property
    def cents(self) -> int:
        """The price of the whole line."""
        return self.quantity * self.unit_cents


@jobs.model("invoice")
class Invoice(db.Model):
    """The invoice of an order. The unique constraint prevents a second invoice."""

    __table_args__ = _NEVER_REUSE_IDS

    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int] = mapped_column(sa.ForeignKey("shop_order.id"), unique=True)
    issued_on: Mapped[dt.date]
    net_cents: Mapped[int]
    tax_cents: Mapped[int]
    printed: Mapped[bool] = mapped_column(default=False)
    mailed_at: Mapped[dt.datetime | None]
    order: Mapped[Order] = relationship(back_populates="invoice")

    @property
    def number(self) -> str:
        """The invoice number, which is also the name of the file."""
        return f"INV-{self.order_id:05d}"

    @property
    def total_cents(self) -> int:
        """The amount to charge."""
        return self.net_cents + self.tax_cents


def create_tables() -> None:
    """Create the missing tables. The web server and the workers may do this at the same time."""
    for table in db.metadata.sorted_tables:
        try:
            db.session.execute(CreateTable(table, if_not_exists=True))
            db.session.commit()
        except sa.exc.DBAPIError:
            db.session.rollback()
            if not sa.inspect(db.engine).has_table(table.name):  # otherwise another process has just created the table
                raise
