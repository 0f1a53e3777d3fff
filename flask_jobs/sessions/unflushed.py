"""Finds the changes that a session holds in memory, and that its next flush would write."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .internals import is_clean

if TYPE_CHECKING:
    from sqlalchemy.orm import Session


def count_changes(session: Session) -> int:
    """Count the objects that the next flush would write. Returns 1 if the only changes are to collections."""
    if is_clean(session):
        return 0
    dirty = session.dirty
    changed = sum(session.is_modified(row, include_collections=False) for row in dirty)
    return len(session.new) + len(session.deleted) + changed or any(map(session.is_modified, dirty))


def describe_changes(session: Session) -> list[str]:
    """Name the models and attributes that the next flush would write."""
    from sqlalchemy import inspect  # an app without sessions never imports SQLAlchemy

    changes = {f"a new {type(row).__name__}" for row in session.new}
    changes |= {f"a deleted {type(row).__name__}" for row in session.deleted}
    for row in session.dirty:
        attributes = inspect(row, raiseerr=True).attrs
        changes |= {f"{type(row).__name__}.{each.key}" for each in attributes if each.history.has_changes()}
    return sorted(changes)
