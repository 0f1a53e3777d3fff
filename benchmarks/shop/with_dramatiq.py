"""Dramatiq, which acknowledges late by default."""

from __future__ import annotations

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from .app import URL, Order, commit, invoice_by_id

dramatiq.set_broker(RedisBroker(url=URL))
actor = dramatiq.actor(invoice_by_id)


def prepare() -> None:
    """Do nothing: the library needs no setup."""


def commit_and_dispatch(order: Order) -> None:
    """Dispatch after the commit."""
    actor.send(commit(order))
