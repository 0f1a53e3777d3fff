"""The parts of an app that job records depend on."""

from __future__ import annotations

from typing import Protocol

from flask import Flask

from ..config import Config
from ..dispatch.dispatcher import Dispatcher
from ..dispatch.workflows import WorkflowDispatcher
from ..drivers.connections import Connections
from ..registry.registry import Registry
from ..serializer.serializer import Serializer
from ..serializer.signing import Signing
from ..sessions.base import Sessions


class RecordContext(Protocol):
    """The app state that records need. Do not cache its properties: they change if the app is configured late."""

    app: Flask
    registry: Registry
    config: Config
    connections: Connections
    dispatcher: Dispatcher
    workflows: WorkflowDispatcher

    @property
    def sessions(self) -> Sessions: ...
    @property
    def serializer(self) -> Serializer: ...
    def new_signer(self, salt: bytes) -> Signing: ...
