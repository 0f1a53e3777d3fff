"""Runs a generated program as a real job, hour by hour on a frozen clock."""

from __future__ import annotations

import datetime as dt
from enum import Enum
from unittest.mock import patch

import sqlalchemy as sa
import time_machine
from sqlalchemy.orm import Mapped, mapped_column

from flask_jobs import Job, WithoutOverlapping, current_job
from flask_jobs.execution.attempt import Attempt
from tests.habits.application import Base, Entry
from tests.habits.blocking import HOUR, Shop, list_effects

MAX_ATTEMPTS_IN_A_ROW = 200
MAX_HOURS_LATE = 50


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    is_paid: Mapped[bool] = mapped_column(default=False)
    is_cancelled: Mapped[bool] = mapped_column(default=False)
    is_invoiced: Mapped[bool] = mapped_column(default=False)


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    is_packed: Mapped[bool] = mapped_column(default=False)


class Waking(Enum):
    ONCE = "once per wait"
    OFTEN = "twice an hour"
    YIELDING = "once per wait, and yielding at every checkpoint"


class DatabaseShop(Shop):
    def __init__(self, program, app):
        super().__init__(program)
        self._app = app
        app.sent.clear()
        for model in (Entry, Item, Order):
            app.session.execute(sa.delete(model))
        app.session.add_all([Order(id=1), Item(id=1), Item(id=2)])
        self.commit()

    @property
    def order(self):
        return self._app.session.get(Order, 1)

    def items(self):
        return self._app.session.scalars(sa.select(Item).order_by(Item.id)).all()

    def until_accepted(self, call):
        """Let a refusal fail the attempt, so that the worker retries the job."""
        return call()

    def add_item(self, key):
        self._app.session.add(Item(id=key))

    def write(self, label):
        self._app.write(self.stamp(label))

    def mail(self, label):
        self._app.dispatch(self.stamp(label))

    def commit(self):
        self._app.session.commit()

    def read_effects(self):
        rows = self._app.session.scalars(sa.select(Entry.label).order_by(Entry.id)).all()
        return list_effects(self.calls, rows, self._app.sent)


def register_jobs(jobs, shop):
    """Register the program's job and the second job in place of the previous ones, and return their classes."""

    class Locked(Job):
        max_attempts = MAX_ATTEMPTS_IN_A_ROW
        backoff = 0

        def middleware(self):
            if not shop.program.has_second_job:
                return []
            return [WithoutOverlapping("order", release_after=60).shared().free_during_waits()]

    @jobs.register("habits.program")
    class ProgramJob(Locked):
        queue = "program"
        atomic = shop.program.is_atomic

        def __init__(self, order):
            self.order = order

        def handle(self):
            shop.run(current_job, self.order)

    @jobs.register("habits.second")
    class SecondJob(Locked):
        queue = "second"

        def handle(self):
            shop.make_changes()

    return ProgramJob, SecondJob


class WokenRun:
    """One run of a program. `result` is that of the job's latest attempt. Needs an app context."""

    def __init__(self, app, program, waking):
        self.shop = DatabaseShop(program, app)
        self.result = None
        self._jobs = app.jobs
        self._waking = waking
        self._program_job, self._second_job = register_jobs(app.jobs, self.shop)
        self._sent = self._second = None

    def finish(self, wakes):
        """Wake the job at these hours and at all later ones until it ends, and then send its mails."""
        with (
            time_machine.travel(dt.datetime.now(dt.UTC), tick=False) as clock,
            patch.object(Attempt, "should_yield", lambda run: self._waking is Waking.YIELDING),
        ):
            self._sent = self._dispatch(self._program_job(self.shop.order))
            while not self._has_ended():
                hour = self.shop.hour
                assert hour < max(wakes) + MAX_HOURS_LATE, "The job never ends."
                self._pass_hour(2 if self._waking is Waking.OFTEN else int(hour in wakes or hour > max(wakes)))
                self.shop.hour += 1
                clock.shift(HOUR)
            for mail in iter(self._jobs.work_one, None):
                mail.assert_done()

    def _has_ended(self):
        return self.result is not None and self.result.delay is None

    def _dispatch(self, job):
        sent = self._jobs.dispatch(job)
        self.shop.commit()
        return sent

    def _pass_hour(self, wakes):
        program = self.shop.program
        if program.has_second_job and program.changes_at(self.shop.hour):
            self._second = self._dispatch(self._second_job())
        for _ in range(wakes):
            self._wake()
        self._try_second_job()
        assert self._second is None, "The job holds its lock although it waits or has ended."
        if not program.has_second_job:
            self.shop.make_changes()

    def _wake(self):
        """Run the job until it waits or ends. The second job competes for the lock at every yield."""
        for _ in range(MAX_ATTEMPTS_IN_A_ROW):
            if self._has_ended():
                return
            self._jobs.run_now(self._sent)
            self.result = self._jobs.work_one("program")
            if getattr(self.result.outcome, "wait", None):
                return
            if self.result.error is None:
                self._try_second_job()
        raise AssertionError(f"The job neither waits nor ends: {self.result}")

    def _try_second_job(self):
        if self._second is None:
            return
        self._jobs.run_now(self._second)
        if (result := self._jobs.work_one("second")).delay is None:
            result.assert_done()
            self._second = None
