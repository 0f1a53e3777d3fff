"""Arrangements that the tests of several capabilities share."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TypeVar

import pytest

from ..._internal.ids import new_id
from ...driver import Driver
from ...driver.envelope import Ack, Envelope, Reservation, Settled
from ...driver.pushes import Push, Pushed
from .support import fail, pop, pop_one, push, room_for

T = TypeVar("T")

TOKEN = new_id()
"""The token of the pop in `prefetch`."""

each_kind = pytest.mark.parametrize("kind", ["ack", "release", "fail"])
"""Runs a test once for each kind of settlement that `settle` builds."""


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


def without_now(reservations: Iterable[Reservation]) -> list[Reservation]:
    """Reset each reservation's `now` timestamp to 0, so that the results of two calls can be compared."""
    return [replace(reservation, now=0.0) for reservation in reservations]


def ack_held(driver: Driver) -> tuple[Envelope, Settled]:
    """Pop the next job, look up its reservation with `held`, and ack that copy. Return its envelope and the result."""
    popped = pop(driver, token=TOKEN).reservations
    (held,) = driver.held(TOKEN)
    assert without_now([held]) == without_now(popped)
    return held.envelope, driver.settle([Ack(held)])


def push_and_fail(driver: Driver, *jobs: Push) -> None:
    """Push the jobs one by one to the default queue, which has no due jobs, and fail each."""
    for job in jobs:
        driver.push([job])
        driver.settle([fail(pop_one(driver))])


def outcomes(results: Iterable[Pushed]) -> list[tuple[bool, str | None]]:
    """Return whether each job was stored, and the id of the job that holds its unique key if it was not."""
    return [(result.stored, result.holder) for result in results]
