"""Arrangements that the tests of several capabilities share."""

from __future__ import annotations

from typing import TypeVar

import pytest

from ..._internal.ids import new_id
from ...driver import Driver
from ...driver.envelope import Reservation
from .support import pop, pop_one, push, room_for

T = TypeVar("T")

TOKEN = new_id()
"""The token of the pop in `prefetch`."""


def skip_unless(driver: Driver, *capabilities: type[Driver]) -> None:
    """Skip the test unless the driver has all of these capabilities."""
    for capability in capabilities:
        if not isinstance(driver, capability):
            pytest.skip(f"The driver does not implement {capability.__name__}.")


def existing(value: T | None) -> T:
    """Return the result of a lookup that must find something."""
    assert value is not None
    return value


def reserve(driver: Driver, queue: str = "default") -> Reservation:
    """Push a job to a queue that has no due jobs, and pop it."""
    push(driver, queue=queue)
    return pop_one(driver, queue)


def prefetch(driver: Driver, amount: int) -> tuple[Reservation, ...]:
    """Push `amount` jobs, and reserve them in one pop with `TOKEN`."""
    ids = push(driver, amount)
    reservations = pop(driver, room=room_for(), token=TOKEN).reservations
    assert [reservation.envelope.id for reservation in reservations] == ids
    return reservations
