"""Lazy support for row references, so that apps without models do not need to import SQLAlchemy."""

from __future__ import annotations

import sys
from collections.abc import Collection, Mapping
from functools import cached_property
from typing import TYPE_CHECKING

from ..registry.registry import Registry
from ..sessions.base import SessionGetter
from .codec import Reference

if TYPE_CHECKING:
    from .references import ModelReferences


class LateReferences:
    """A proxy that imports `ModelReferences` only once the app has imported the ORM or a job refers to a row."""

    def __init__(self, registry: Registry, session: SessionGetter) -> None:
        self._registry = registry
        self._session = session

    def identify(self, value: object, *, allow_deleted: bool = False) -> Reference | None:
        """Return the reference to a model instance, or None for other values.

        Raises `NotRegistered` for a model without a name, `UnserializableJob` for an instance without an identity.
        """
        return (
            self._references.identify(value, allow_deleted=allow_deleted) if "sqlalchemy.orm" in sys.modules else None
        )

    def load(self, references: Collection[Reference], *, stand_ins: bool = False) -> Mapping[Reference, object]:
        """Load the referenced rows. A deleted row raises `ModelNotFound` unless `stand_ins` enables placeholders."""
        return self._references.load(references, stand_ins=stand_ins) if references else {}

    def load_remaining(
        self, references: Collection[Reference]
    ) -> tuple[Mapping[Reference, object], Mapping[Reference, object]]:
        """Load the rows that still exist. Each deleted row is returned as a detached instance with only its key."""
        return self._references.load_remaining(references)

    def reload(self, references: Collection[Reference]) -> Mapping[Reference, object]:
        """Like `load`, but refresh rows that the session has already loaded."""
        return self._references.reload(references) if references else {}

    def find_identity_key(self, reference: Reference) -> object:
        """Return the key under which a session holds the row."""
        return self._references.find_identity_key(reference)

    @cached_property
    def _references(self) -> ModelReferences:
        from .references import ModelReferences

        return ModelReferences(self._registry, self._session)
