"""Fires the schedules of a connection in a thread of its own, so that busy workers delay no tick."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from functools import partial

from .. import log
from ..background import CallThread, PeriodicThread
from ..dispatch.schedules import LOOK_EVERY, ScheduleKeeper, report_tick
from ..errors import SchemaMissing
from ..events import JobEvents
from ..pushes import Push, Pushed

logger = logging.getLogger(__name__)

# Seconds until the next look after an error of the store, and after another supervisor was faster.
_AFTER_ERROR, _AFTER_CONFLICT = 1.0, 0.05

# How long the block waits for its first look, and its end for the last one and for receivers of signals, in seconds.
_FIRST_LOOK, _LAST_LOOK, _LAST_REPORTS = 5.0, 1.0, 1.0

# Seconds by which a slow constructor may delay the other schedules.
_CONSTRUCTOR_WAIT = 0.25


class Scheduler:
    """Within the block, fires the schedules of the keeper that `make` returns for a function that it reports to."""

    def __init__(self, make: Callable[[Callable[[Push, Pushed], None]], ScheduleKeeper], events: JobEvents) -> None:
        self._events = events
        self._keeper = make(self._report)
        self._has_looked = threading.Event()
        self._lacks_tables = False
        # Both threads call code of the application, which may start programs, and these would inherit blocked signals.
        self._thread = PeriodicThread(
            self._look,
            every=LOOK_EVERY,
            pause_after_error=_AFTER_ERROR,
            at_once=True,
            name="scheduler",
            problem="Schedules could not be fired",
            blocks_signals=False,
        )
        # A receiver that never returns must not delay the next tick.
        self._reports = CallThread("schedule-reports")

    def __enter__(self) -> Scheduler:
        self._reports.start()
        self._thread.start()
        # A worker that ends with the queue must find the jobs that are due by now.
        self._has_looked.wait(_FIRST_LOOK)
        return self

    def __exit__(self, *exception: object) -> None:
        self._thread.stop(patience=_LAST_LOOK)
        self._reports.wait(_LAST_REPORTS)

    def _look(self) -> float:
        try:
            wait = self._keeper.wait() if self._keeper.fire(timeout=_CONSTRUCTOR_WAIT) else _AFTER_CONFLICT
        except SchemaMissing as error:  # until someone updates the tables, perhaps while this supervisor runs
            if not self._lacks_tables:
                log.write(logger, logging.WARNING, "Schedules cannot be fired: %s", error)
            self._lacks_tables = True
            return LOOK_EVERY
        else:
            self._lacks_tables = False
            return wait
        finally:
            if not self._keeper.is_building:
                self._has_looked.set()

    def _report(self, push: Push, answer: Pushed) -> None:
        self._reports.call(partial(report_tick, self._events, push, answer))
