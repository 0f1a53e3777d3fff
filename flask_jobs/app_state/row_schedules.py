"""Schedules with `for_each`, which dispatch a job for each database row whose own timing is due.

Nothing is stored per row. An ordinary schedule dispatches a job that covers a *window*, the time since its previous
tick, and that job asks the app's table which rows had a tick in the window.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from sqlalchemy.exc import InterfaceError, OperationalError
from sqlalchemy.orm import class_mapper

from .._internal import log
from .._internal.ids import derived_id
from ..control import Cursor, current_job
from ..dispatch.pusher import PendingPush, new_result
from ..dispatch.results import Options
from ..errors import InvalidArgument, NotRegistered, StoreError
from ..job import Job
from ..registry.options import read_or_default
from ..registry.registry import Registry, kebab
from ..registry.schedules import ALL, LATEST, NONE, Schedule, is_column
from ..scheduling.row_timings import RESOLUTION, read_timing
from ..scheduling.state import due_ticks
from ..serializer.codec import Reference
from ..serializer.index_keys import row_key
from ..serializer.metadata import JobTick
from .row_dispatches import RowDispatch, resume_dispatch, write_dispatch
from .row_problems import MAX_PROBLEMS, read_problems, write_problems
from .row_queries import RowQuery, Values
from .state import AppState

logger = logging.getLogger(__name__)

# The characters that are kept of a row's problem.
_MAX_PROBLEM = 300


class RowSchedule:
    """A schedule with `for_each`. `declared` describes the job of each row, and the constant parts of its timing."""

    def __init__(
        self, declared: Schedule, for_each: Any, *, timing: Mapping[str, object], find_state: Callable[[], AppState]
    ) -> None:
        self.declared = declared
        self._for_each = for_each
        self._columns = {part: value for part, value in timing.items() if is_column(value)}
        is_function = callable(for_each) and not isinstance(for_each, type)
        self._fixed_query = None if is_function else RowQuery(for_each, self._columns)
        self._find_state = find_state

    def build_query(self) -> RowQuery:
        """Return the query for one run."""
        return self._fixed_query or RowQuery(self._for_each(), self._columns)

    def check(self, *, executes: bool) -> None:
        """Raise if the query cannot run. Without `executes`, neither the database nor the app's function is used."""
        if (query := self.build_query() if executes else self._fixed_query) is None:
            return
        state = self._find_state()
        model = query.find_model()
        if not any(state.registry.model_of(each.class_) for each in class_mapper(model).self_and_descendants):
            raise NotRegistered(
                f'Its model has no stored name. Add @jobs.model("{kebab(model)}") above {model.__name__}.'
            )
        if executes:
            query.try_out(state.sessions.current())

    def find_fixed_time(self) -> object:
        """Return a date or time that was put into the query at import, or None."""
        return None if self._fixed_query is None else self._fixed_query.find_fixed_time()

    @property
    def has_columns(self) -> bool:
        """Whether the rows have timings of their own."""
        return bool(self._columns)

    @property
    def holds_unique_keys(self) -> bool:
        """Whether a row's job keeps its unique key while it retries."""
        return read_or_default(self.declared.kind, "unique") in (True, "until_finished")

    @property
    def covers_downtime(self) -> bool:
        """Whether the next window makes up for the minutes that were missed."""
        return self.has_columns and self.declared.missed != NONE and self.declared.grace is None

    def describe(self, default_zone: str) -> str:
        """Return a phrase such as ``For each User: At 09:00 every day, User.timezone``."""
        columns = self._columns
        timing = self.declared.timing(default_zone)
        rule = f"every {columns['every']}" if "every" in columns else columns.get("cron", timing.in_words)
        model = "row" if self._fixed_query is None else self._fixed_query.model_name
        return f"For each {model}: {rule}, {columns.get('timezone', timing.zone)}"

    def register(self, registry: Registry) -> Schedule:
        """Register the job that covers a window, and return the ordinary schedule that dispatches it."""
        declared = self.declared
        if read_or_default(declared.kind, "unique") and declared.kind.unique_id is Job.unique_id:
            raise InvalidArgument(
                f"The job of the schedule {declared.name} is unique and has no unique_id, so it would run for only one "
                "row. Add a unique_id that returns the row's id."
            )

        def dispatch_rows(since: int | None, until: int) -> None:
            window = _Window(self._find_state(), self, since=since, until=until, policy=declared)
            window.dispatch(lambda: current_job.cursor("rows", start=None), job_id=current_job.id)

        queue = declared.queue or read_or_default(declared.kind, "queue")
        if registry.is_remote(registry.name_of(declared.kind)):  # this app reads the rows, not the other service
            queue = None
            own_queue = None
        else:
            own_queue = declared.queue
        options: dict[str, Any] = {"connection": declared.connection, "queue": queue, "max_attempts": 10}
        task = registry.task(f"schedule:{declared.name}", **options)(dispatch_rows)

        def make(first: int | None, tick: int) -> Job:
            return task(first - RESOLUTION if first is not None and self.has_columns else None, tick)

        # The fields tell a redeclaration from another schedule with the same name.
        fields = (
            ("declared", declared),
            *((part, getattr(column, "key", None)) for part, column in self._columns.items()),
        )
        schedule = replace(declared, make=make, kind=task.job, queue=own_queue, fields=fields, expires=None, rows=self)
        if not self.has_columns:
            return schedule
        return replace(schedule, cron=None, every=RESOLUTION, timezone=None, missed=LATEST, grace=None)

    def dispatch_between(self, since: int, until: int) -> None:
        """Dispatch the job of every tick in this window now, as a test's clock requires."""
        policy = replace(self.declared, missed=ALL, grace=None)
        window = _Window(self._find_state(), self, since=since, until=until, policy=policy)
        window.dispatch(lambda: Cursor(None, lambda row: None))


class _Window:
    """The ticks after `since`, up to `until`. Without `since`, every row that has a timing is due at `until`."""

    def __init__(self, state: AppState, rows: RowSchedule, *, since: int | None, until: int, policy: Schedule) -> None:
        self._state = state
        self._query = rows.build_query()
        self._schedule = policy
        self._since, self._until = since, until
        self._session = state.sessions.current()
        self._connection = state.dispatcher.builder.connection_for(
            None, Options(connection=policy.connection), [policy.kind]
        )
        self._ticks: dict[Values, Sequence[JobTick] | InvalidArgument] = {}
        self._stored_problems = read_problems(self._connection.driver, policy.name)
        self._problems: dict[Reference, str] = {}

    def dispatch(self, open_cursor: Callable[[], Cursor[Any]], *, job_id: str | None = None) -> None:
        """Dispatch the jobs page by page, and update the rows that `status` reports.

        If the job `job_id` is doing this, the number of dispatched jobs is recorded as a run of the schedule.
        """
        self._recheck_problems()
        timings = self._query.read_timings(self._session) if self._query.columns else [()]
        invalid = [values for values in timings if isinstance(self._find_ticks(values), InvalidArgument)]
        due = [values for values in timings if isinstance(ticks := self._find_ticks(values), list) and ticks]
        if wanted := due + self._select_unreported(invalid):
            cursor = open_cursor()
            driver = self._connection.driver
            name = self._schedule.name
            run = None if job_id is None else RowDispatch(self._since, self._until, job_id)
            if run is not None and cursor.value is not None:
                run = resume_dispatch(driver, name, run)
            while page := self._query.read_page(self._session, wanted, after=cursor.value):
                built = (self._build(row, self._find_ticks(tuple(values))) for row, *values in page)
                pushes = {push.result.id: push for of_row in built for push in of_row}
                self._store(pushes)
                if run is not None and pushes:
                    run = run.with_page([push.result for push in pushes.values()])
                    write_dispatch(driver, name, run)
                cursor.commit(page[-1][0])
        self._store({})

    def _store(self, pushes: Mapping[str, PendingPush]) -> None:
        self._session.commit()  # on SQLite, an open transaction could block the store
        if pushes:
            self._state.dispatcher.pusher.push(list(pushes.values()))
        if self._problems != self._stored_problems:
            write_problems(self._connection.driver, self._schedule.name, self._problems)
            self._stored_problems = dict(self._problems)

    def _select_unreported(self, invalid: Sequence[Values]) -> list[Values]:
        """Return the invalid timings whose error no reported row has, as far as there is room for more rows."""
        reported = set(self._problems.values())
        unreported = [values for values in invalid if str(self._find_ticks(values))[:_MAX_PROBLEM] not in reported]
        return unreported[: MAX_PROBLEMS - len(self._problems)]

    def _recheck_problems(self) -> None:
        """Build the jobs of the reported rows without dispatching them, to see which have been corrected."""
        known = self._state.registry.model_names()
        for reference in (each for each in self._stored_problems if each.model in known):
            try:
                rows, _ = self._state.serializer.references.load_remaining([reference])
            except (LookupError, ValueError):  # it still has an unreadable value
                self._problems[reference] = self._stored_problems[reference]
                continue
            for row, *values in self._query.read_row(self._session, rows[reference]) if rows else ():
                self._build(row, self._compute_ticks(tuple(values), None), is_due=False)

    def _find_ticks(self, values: Values) -> Sequence[JobTick] | InvalidArgument:
        if values not in self._ticks:
            self._ticks[values] = self._compute_ticks(values, self._since)
        return self._ticks[values]

    def _compute_ticks(self, values: Values, since: int | None) -> Sequence[JobTick] | InvalidArgument:
        schedule = self._schedule
        zone = self._state.config.timezone
        parts = {"cron": schedule.cron, "every": schedule.every, "timezone": schedule.timezone}
        parts.update(zip(self._query.columns, values, strict=True))
        try:
            timing = read_timing(**parts, default_zone=zone) if values else schedule.timing(zone)
        except InvalidArgument as error:
            return error
        if timing is None or (since is not None and not timing.may_tick(since, self._until)):
            return []
        ticks: Sequence[int] = [self._until]
        if since is not None:
            ticks = due_ticks(timing, since, self._until, missed=schedule.missed, grace=schedule.grace)
        return [JobTick(schedule.name, tick, timing.zone) for tick in ticks]

    def _build(
        self, row: object, ticks: Sequence[JobTick] | InvalidArgument, *, is_due: bool = True
    ) -> list[PendingPush]:
        reference = self._state.serializer.references.identify(row)
        assert reference is not None
        if isinstance(ticks, InvalidArgument):
            self._report(reference, str(ticks))
            return []
        try:
            return [self._build_push(row, reference, tick) for tick in ticks]
        except (OperationalError, InterfaceError, StoreError):  # not the row's fault, so the window is retried
            raise
        except Exception as error:  # the app's constructor may raise anything
            self._session.rollback()
            if is_due:
                log.exception(
                    logger, "The schedule %s cannot create the job of %r.", self._schedule.name, str(reference)
                )
            self._report(reference, f"Creating its job raised {type(error).__name__}.")
            return []

    def _build_push(self, row: object, reference: Reference, tick: JobTick) -> PendingPush:
        schedule = self._schedule
        connection = self._connection
        # The id depends only on the row and the tick, so a repeated page stores nothing.
        id_ = derived_id(f"{schedule.name}\0{row_key(reference)!a}\0{tick.at}", milliseconds=tick.at * 1_000)
        job = schedule.make(row)
        builder = self._state.dispatcher.builder
        push = builder.build_scheduled(job, connection, tick, id_, queue=schedule.queue, expires=schedule.expires)
        push = replace(push, is_named=True)
        return PendingPush(connection, push, new_result(connection, push), bool(job.sensitive))

    def _report(self, row: Reference, problem: str) -> None:
        if len(self._problems) < MAX_PROBLEMS:
            self._problems[row] = problem[:_MAX_PROBLEM]
