"""Factories for test values."""

from __future__ import annotations

from typing import Any

from flask_jobs.driver.envelope import Counters, Entry, Envelope, Event, Reservation
from flask_jobs.registry.options import JobOptions

NOW = 1_700_000_000.0


def envelope(job_id: str = "0190", name: str = "demo", queue: str = "default") -> Envelope:
    return Envelope(id=job_id, name=name, queue=queue, body="{}.signature")


def reservation(
    *,
    name: str = "demo",
    attempts: int = 1,
    errors: int = 0,
    releases: int = 0,
    interruptions: int = 0,
    retry_until: float | None = None,
    history: tuple[Entry, ...] = (),
    now: float = NOW,
) -> Reservation:
    counters = Counters(attempts, errors, releases, interruptions)
    return Reservation(envelope(name=name), counters, "receipt", now, now, retry_until, history)


def options(**values: Any) -> JobOptions:
    """The options of a job that sets these values explicitly."""
    return JobOptions(sets_attempts="max_attempts" in values, **values)


def entries(event: Event, number: int) -> tuple[Entry, ...]:
    return tuple(Entry(event, NOW, 1, "as before") for _ in range(number))
