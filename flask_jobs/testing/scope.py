"""Decides which dispatches a `jobs.fake()` block records."""

from __future__ import annotations

from collections.abc import Iterable

from ..app_state import AppState
from ..config import ConnectionSettings
from ..driver import Driver
from ..drivers.connections import Subject
from ..drivers.fake import Recording
from ..errors import InvalidArgument
from ..job import Job, Task
from .matching import JobKind, JobPattern


class FakeScope:
    """The `Replacement` for the given jobs and connections. A filter of None matches all.

    `bypassed` holds the classes of the jobs that it has left to another driver.
    """

    def __init__(
        self,
        state: AppState,
        recording: Recording,
        *,
        only: Iterable[JobKind] | None,
        connection: str | Iterable[str] | None,
    ) -> None:
        self._state = state
        self._recording = recording
        if isinstance(only, str | type | Task | Job):
            raise InvalidArgument(f"only= takes a list of jobs: only=[{JobPattern(state, only)}].")
        self._names = None if only is None else set(map(self._name_of, only))
        names = [connection] if isinstance(connection, str) else connection
        self._connections = None if names is None else {state.connections.settings(each).name for each in names}
        self.bypassed: set[type[Job]] = set()

    def __call__(self, settings: ConnectionSettings, subject: Subject) -> Driver | None:
        """Return the fake driver for these jobs, or None if they are not faked."""
        if self.covers(settings, subject):
            return self._recording.driver(settings)
        if not isinstance(subject, str):
            self.bypassed.update(subject)
        return None

    def covers(self, settings: ConnectionSettings, subject: Subject) -> bool:
        """Whether these jobs are faked on this connection."""
        if self._connections is not None and settings.name not in self._connections:
            return False
        if self._names is None:
            return True
        if isinstance(subject, str):
            return self._recording.has(subject)
        return any(self._state.registry.name_of(cls) in self._names for cls in subject)

    def _name_of(self, job: JobKind) -> str:
        if isinstance(job, Job):
            name = type(job).__name__
            raise InvalidArgument(f"jobs.fake() records all jobs of a kind, whatever their arguments: only=[{name}].")
        return JobPattern(self._state, job).name
