"""Creates one invoice per order."""

from __future__ import annotations

from ..extensions import db
from ..models import Invoice, Order, now
from ..money import tax_cents


def invoice_of(order: Order) -> Invoice:
    """Return the invoice of the order, or add one to the session. A unique constraint prevents a second."""
    if order.invoice is None:
        tax = tax_cents(order.net_cents, order.customer.country)
        db.session.add(Invoice(order=order, issued_on=now().date(), net_cents=order.net_cents, tax_cents=tax))
    invoice = order.invoice
    assert invoice is not None
    return invoice
