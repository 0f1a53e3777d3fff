"""Fires the schedules that fall due while a test moves the fake's clock."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from ..app_state import AppState
from ..config import ConnectionSettings
from ..drivers.fake import Recording
from ..job import Job
from ..scheduling.scheduler import KIND, ScheduleKeeper, report_tick
from .scope import FakeScope


class FakeScheduler:
    """The schedules whose jobs a fake records. `scope` is None for a connection with the `fake` driver."""

    def __init__(self, state: AppState, recording: Recording, scope: FakeScope | None) -> None:
        self._state = state
        self._recording = recording
        self._scope = scope

    def travel(self, seconds: float) -> None:
        """Move the clock, and dispatch the jobs of the runs in between."""
        start = self._recording.now()
        self._fire()  # so that the schedules start from the current time
        self._recording.seconds_ahead += seconds
        if seconds < 0:
            for driver in self._recording.drivers.values():
                driver.delete_notes(KIND, list(self._state.registry.schedules.by_name))
        self._fire()
        self._dispatch_rows(int(start), int(self._recording.now()))

    def _fire(self) -> None:
        for keeper in self._create_keepers():
            while not keeper.fire():  # retry, because dropping a job changes the schedule's state
                pass

    def _create_keepers(self) -> Iterator[ScheduleKeeper]:
        state = self._state
        recording = self._recording
        for name, settings in state.config.connections.items():
            driver = recording.drivers.get(name) if self._scope is None else recording.driver(settings)
            schedules = [
                each for each in state.schedules(name) if each.rows is None and self._covers(settings, each.kind)
            ]
            if driver is not None and schedules:
                report = partial(report_tick, state.events(name))
                yield state.schedule_keeper(name, driver, schedules, report=report, missed="all", read_every=0)

    def _dispatch_rows(self, since: int, until: int) -> None:
        """Dispatch the jobs of the schedules with `for_each`, without the jobs that would look for their rows."""
        for name, settings in self._state.config.connections.items():
            is_fake = self._scope is not None or name in self._recording.drivers
            for schedule in self._state.schedules(name) if is_fake and since < until else ():
                if schedule.rows is not None and self._covers(settings, schedule.job_class):
                    with self._state.isolated_context():
                        schedule.rows.dispatch_between(since, until)

    def _covers(self, settings: ConnectionSettings, kind: type[Job]) -> bool:
        return self._scope is None or self._scope.covers(settings, [kind])
