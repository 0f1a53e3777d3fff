"""Runs jobs in the test's thread as a worker with `prefetch_rows` does, without depending on their run times."""

from contextlib import contextmanager
from unittest import mock

import sqlalchemy as sa

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from flask_jobs.execution.processor import HeldJob
from flask_jobs.testing.run import run_attempt
from flask_jobs.worker import row_loader
from flask_jobs.worker.row_loader import RowLoader


class PrefetchingWorker:
    """Fetches all due jobs at once, and runs them when the test says so."""

    def __init__(self, state):
        self._state, self._connection = state, state.config.default
        self._driver = state.connections.driver(self._connection)
        self.loader = RowLoader(state.resources)
        self._executor = state.new_executor(self._connection, loader=self.loader)
        self._reserved = []

    def fetch(self, limit=50):
        room = Room(limit=limit, box=1.0, means=dict.fromkeys(self._state.registry.jobs(), 0.0001))
        self._reserved = list(self._driver.pop(["default"], new_id(), room).reservations)
        self.loader.expect(self._reserved)

    def run_next(self):
        held_job = HeldJob(self._reserved.pop(0), clock.monotonic() + 90)
        return run_attempt(self._state, self._driver, held_job, self._connection, executor=self._executor)

    def work_one(self):
        """Like `jobs.work_one`, but load the job's rows as a worker process does."""
        self.fetch(limit=1)
        return self.run_next() if self._reserved else None

    def run_all(self):
        self.fetch()
        return [self.run_next() for _ in list(self._reserved)]


@contextmanager
def prefetching_worker(app):
    """Yield a worker whose prefetched rows do not expire, however busy the machine is."""
    worker = PrefetchingWorker(app.extensions["flask_jobs"])
    with mock.patch.object(row_loader, "MAX_AGE", 3_600), worker.loader.writes.listening():
        yield worker


def is_read_directly(row):
    """Whether no ORM query has loaded this instance."""
    return sa.inspect(row).runid is None
