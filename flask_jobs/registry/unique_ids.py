"""Detects unique jobs whose key ignores their arguments."""

from __future__ import annotations

from functools import lru_cache

from .._internal.introspection import signature_of
from ..job import Job, TaskJob


@lru_cache(maxsize=1024)
def describe_missing_unique_id(cls: type[Job], name: str) -> str | None:
    """Return a warning if this unique job takes arguments, but has no `unique_id`."""
    if cls.unique_id is not Job.unique_id or not _takes_arguments(cls):
        return None
    return (
        f"The unique job {name} takes arguments but has no unique_id, so a dispatch with other arguments is dropped as "
        'a duplicate too. Add a unique_id that tells them apart, or one that returns "" if a single key is intended.'
    )


def _takes_arguments(cls: type[Job]) -> bool:
    if issubclass(cls, TaskJob):
        return bool(cls.signature.parameters)
    return cls.__init__ is not Job.__init__ and len(signature_of(cls.__init__).parameters) > 1
