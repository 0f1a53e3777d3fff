"""Validation, storage and cancellation of orders."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import sqlalchemy as sa

from flask_jobs import CapabilityMissing, JobInfo

from ..extensions import db, jobs
from ..models import Customer, Order, OrderLine, OrderStatus
from ..payments import CARDS, METHODS
from .catalogue import PRODUCTS
from .jobs import fulfil
from .transfers import request_payment, update_if_unpaid

MAX_QUANTITY = 100


class InvalidOrder(ValueError):
    """The order is invalid. `problems` has a message for each invalid field."""

    def __init__(self, problems: Mapping[str, str]) -> None:
        super().__init__("; ".join(problems.values()))
        self.problems = dict(problems)


@dataclass(frozen=True, slots=True)
class Request:
    """A valid request for an order: the customer, the payment method, and the quantity of each product."""

    name: str
    email: str
    country: str
    card: str
    method: str
    quantities: Mapping[str, int]


def read(
    *, name: Any, email: Any, country: Any, card: Any, quantities: Mapping[str, Any], method: Any = "card"
) -> Request:
    """Validate the input and return a request, or raise `InvalidOrder`."""
    problems: dict[str, str] = {}
    request = Request(
        name=_text(name, "name", problems),
        email=_text(email, "email", problems),
        country=_text(country, "country", problems).upper(),
        card=_text(card, "card", problems),
        method=_text(method, "method", problems),
        quantities=_quantities(quantities, problems),
    )
    if request.email and "@" not in request.email:
        problems["email"] = "Enter a valid email address."
    if request.country and not (len(request.country) == 2 and request.country.isalpha()):
        problems["country"] = "Enter a two-letter country code, such as DE."
    if request.card and request.card not in CARDS:
        problems["card"] = f"Choose one of these cards: {', '.join(CARDS)}."
    if request.method and request.method not in METHODS:
        problems["method"] = f"Choose one of these payment methods: {', '.join(METHODS)}."
    if problems:
        raise InvalidOrder(problems)
    return request


def place(request: Request) -> Order:
    """Store the order, and the chain of jobs that fulfils it, in one transaction."""
    order = Order(customer=_customer(request))
    order.lines = [
        OrderLine(product=PRODUCTS[key].name, quantity=quantity, unit_cents=PRODUCTS[key].cents)
        for key, quantity in request.quantities.items()
    ]
    db.session.add(order)
    db.session.flush()  # sets the primary key, which the jobs need as a reference
    if request.method == "transfer":
        request_payment(order)
    else:
        fulfil(order)
    db.session.commit()  # pushes the jobs; if it fails, none is pushed
    return order


def cancel(order: Order) -> bool:
    """Cancel an order that awaits its transfer, together with its waiting jobs. Return whether it is cancelled."""
    if order.status is OrderStatus.UNPAID:
        update_if_unpaid(order, status=OrderStatus.CANCELLED)
        db.session.refresh(order)  # the transfer may have arrived first
    if order.status is not OrderStatus.CANCELLED:
        return False
    for job in jobs_of(order, state="waiting"):
        jobs.cancel(job.id)
    db.session.commit()  # cancels the jobs; if it fails, they stay
    return True


def jobs_of(order: Order, *, state: str | None = None) -> list[JobInfo[Any]]:
    """Return the jobs that were given this order, newest first."""
    try:
        return list(jobs.find_jobs(order, state=state))
    except CapabilityMissing:  # the connection keeps no history
        return []


def _customer(request: Request) -> Customer:
    known = db.session.scalar(sa.select(Customer).where(Customer.email == request.email))
    customer = known or Customer(email=request.email)
    customer.name = request.name
    customer.country = request.country
    customer.card = request.card
    return customer


def _text(value: Any, field: str, problems: dict[str, str]) -> str:
    text = value.strip() if isinstance(value, str) else ""
    if not text or len(text) > 200 or not text.isprintable():
        problems[field] = f"The {field} is missing, too long, or has more than one line."
    return text


def _quantities(submitted: Mapping[str, Any], problems: dict[str, str]) -> dict[str, int]:
    quantities: dict[str, int] = {}
    for key, value in submitted.items():
        quantity = _quantity(value)
        if key not in PRODUCTS or quantity is None:
            problems["lines"] = f"You can order up to {MAX_QUANTITY} of each listed product."
        elif quantity:
            quantities[key] = quantity
    if not quantities:
        problems.setdefault("lines", "Choose at least one product.")
    return quantities


def _quantity(value: Any) -> int | None:
    try:
        quantity = int(value or 0)
    except (TypeError, ValueError):
        return None
    return quantity if 0 <= quantity <= MAX_QUANTITY else None
