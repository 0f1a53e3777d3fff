"""Fixtures for workers on an in-memory store, isolated from the signal listeners of other tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from flask_jobs import clock, events
from tests.support.in_memory.worker_harness import WorkerHarness


@pytest.fixture(autouse=True)
def no_listeners() -> None:
    """Disconnect the listeners of other tests, which stay connected as long as their `Jobs` objects exist."""
    for signal in events.OWN_SIGNALS:
        for listener in list(signal.receivers_for(object())):
            signal.disconnect(listener)


@pytest.fixture
def harness() -> Iterator[WorkerHarness]:
    with WorkerHarness() as instance:
        yield instance


@pytest.fixture
def realtime() -> Iterator[WorkerHarness]:
    """A harness whose store uses the real clock and short leases."""
    with WorkerHarness(retry_after=0.3, now=clock.now) as instance:
        yield instance
