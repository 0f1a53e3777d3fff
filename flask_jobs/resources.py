"""The parts of an app that both a dispatch and an attempt use."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

from flask import Flask

from ._internal.app_warnings import warn_test
from .driver import Driver
from .drivers.connections import Connections
from .drivers.fake import replaces_store
from .errors import ConfigurationError
from .registry.registry import Registry
from .serializer.late_references import LateReferences
from .serializer.serializer import Serializer
from .serializer.signing import ENVELOPE_SALT, Signer, Unsigned
from .sessions.base import NoSessions, Sessions
from .sessions.discovery import sessions_of

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

    from .tracing import Tracing

_NO_KEY = (
    "Stored jobs are signed, and the app has no SECRET_KEY. Set app.config['SECRET_KEY'], or JOBS_SIGN = False if "
    "everybody who can write to the store may run code."
)


class AppResources:
    """An app's registry, connections, sessions and serializer.

    The app may be configured in any order, so do not cache `sessions` or `serializer`.
    """

    def __init__(self, app: Flask, registry: Registry, *, connections: Connections, session: Any) -> None:
        self.app = app
        self.registry = registry
        self.connections = connections
        self.config = connections.config
        self._session = session
        self._sessions: Sessions = NoSessions()
        self._serializer: Serializer | None = None
        self._lacks_key = True

    @property
    def sessions(self) -> Sessions:
        """The app's SQLAlchemy sessions. Discovery is repeated on each access until sessions are found."""
        if type(self._sessions) is NoSessions:  # `isinstance` is slow with an abstract base class
            self._sessions = sessions_of(self.app, self._session)
        return self._sessions

    @property
    def serializer(self) -> Serializer:
        """The serializer for the app's jobs. It is recreated once if the secret key is set after the first use."""
        if self._serializer is None or (self._lacks_key and self.app.secret_key):
            self._lacks_key = not self.app.secret_key
            self._serializer = Serializer(
                self.registry,
                signer=self.new_signer(ENVELOPE_SALT),
                references=LateReferences(self.registry, self.current_session),
                max_payload=self.config.max_payload,
                tracing=self.find_tracing(),
            )
        return self._serializer

    def current_session(self) -> Session:
        """Return the current context's session, creating it if necessary."""
        return self.sessions.current()

    def serializer_for(self, driver: Driver) -> Serializer:
        """Return the serializer, or raise if this driver's jobs must be signed and there is no key."""
        if self.config.sign and not self.app.secret_key:
            if driver.durable:
                raise ConfigurationError(_NO_KEY)
            if replaces_store(driver):
                warn_test(f"Without the fake, this call raises ConfigurationError. {_NO_KEY}")
        return self.serializer

    def new_signer(self, salt: bytes) -> Signer | Unsigned:
        """Create a signer with the app's current keys."""
        key = self.app.secret_key
        if not key or not self.config.sign:
            return Unsigned()
        return Signer(key, self.app.config.get("SECRET_KEY_FALLBACKS") or (), salt=salt)

    def find_tracing(self) -> Tracing | None:
        """Return the tracer if the app has configured OpenTelemetry by now and job tracing is enabled."""
        # Store clients import the OpenTelemetry API whenever it is installed, even if nothing is traced.
        if self.config.trace is None or "opentelemetry.trace" not in sys.modules:
            return None
        from . import tracing

        return tracing.Tracing(joins=self.config.trace == "parent") if tracing.is_set_up() else None
