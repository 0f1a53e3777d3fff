"""Schedules as declared in code: the job, its timing, and the policy for missed ticks."""

from __future__ import annotations

import datetime as dt
import sys
import zoneinfo
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar

from .._internal.cron import UTC, Cron, Interval, Timing, cron_text, time_zone
from .._internal.introspection import path_of, signature_of
from .._internal.task_calls import explain_mismatch
from ..driver.envelope import When
from ..driver.validation import did_you_mean, job_name, queue_name, seconds
from ..errors import ConfigurationError, InvalidArgument, NotRegistered
from ..job import Job, Task
from ..job.fields import fields_of
from .options import expiry, read_or_default

S = TypeVar("S", bound="type[Job] | Task[..., Any]")

LATEST, ALL, NONE = "latest", "all", "none"
"""The catch-up policies for missed ticks."""


class ScheduledRows(Protocol):
    """The rows of a schedule with `for_each`. Implemented by `app_state.row_schedules.RowSchedule`."""

    declared: Schedule

    @property
    def has_columns(self) -> bool: ...
    @property
    def holds_unique_keys(self) -> bool: ...
    @property
    def covers_downtime(self) -> bool: ...
    def check(self, *, executes: bool) -> None: ...
    def find_fixed_time(self) -> object: ...
    def describe(self, default_zone: str) -> str: ...
    def dispatch_between(self, since: int, until: int) -> None: ...


@dataclass(frozen=True)
class Schedule:
    """A declared schedule, which ticks according to `cron` or at an interval of `every` seconds.

    `make` creates each job. `connection` is the job's connection, or None for the default. `timezone` defaults to
    JOBS_TIMEZONE. `missed` selects the ticks to catch up on after downtime. `grace` is how many seconds after its tick
    a job is still useful; None means until the next tick. `queue` and `expires` override the job's options.

    With `rows`, this schedule's job dispatches the jobs of the rows, and `make` takes the first and last tick to cover.
    """

    name: str
    make: Callable[..., Job] = field(compare=False)
    kind: type[Job] = field(compare=False)
    fields: tuple[tuple[str, object], ...]
    connection: str | None
    cron: str | None
    every: int | None
    timezone: str | None
    missed: str
    grace: float | None
    queue: str | None = None
    expires: When | None = None
    rows: ScheduledRows | None = field(default=None, compare=False)

    @property
    def job_class(self) -> type[Job]:
        """The job that the app has scheduled."""
        return self.kind if self.rows is None else self.rows.declared.kind

    @property
    def covers_downtime(self) -> bool:
        """Whether a missed tick loses nothing, because the next one covers it."""
        return self.rows is not None and self.rows.covers_downtime

    def timing(self, default_zone: str) -> Timing:
        """Return when the schedule is due."""
        zone = default_zone if self.timezone is None else self.timezone
        return Interval(self.every, zone) if self.every is not None else Cron(self.cron or "", zone)


class Schedules:
    """The schedules of one `Jobs` object, by name. `name_of` returns the registered name of a job class."""

    def __init__(self, name_of: Callable[[Any], str]) -> None:
        self.by_name: dict[str, Schedule] = {}
        self._name_of = name_of

    def declare(
        self,
        cron: object,
        *,
        every: object,
        name: str | None,
        timezone: object,
        missed: str,
        grace: object,
        queue: str | None,
        expires: object,
        takes_row: bool,
    ) -> Callable[[object], Schedule]:
        """Validate the options, and return a function that builds the schedule of a job. Pass its result to `add`."""
        if not takes_row and any(map(is_column, (cron, every, timezone))):
            raise InvalidArgument("A column can be a timing only with for_each, as in for_each=User.")
        # Each row replaces these placeholders.
        cron = "* * * * *" if is_column(cron) else cron
        every = 60 if is_column(every) else every
        timezone = None if is_column(timezone) else timezone
        if cron is not None and not isinstance(cron, str):
            raise InvalidArgument(
                "A schedule needs a time: a cron expression, as in jobs.schedule('0 7 * * mon-fri'), or an interval, "
                f"as in jobs.schedule(every=timedelta(minutes=10)). This is {_shown(cron)}."
            )
        if (cron is None) is (every is None):
            raise InvalidArgument(
                "A schedule needs either a cron expression, such as '0 7 * * mon-fri', or every=timedelta(...), not "
                "both."
            )
        text = None if cron is None else cron_text(cron)
        interval = None if every is None else _interval(every)
        zone = _zone_name(timezone)
        if missed not in (LATEST, ALL, NONE):
            raise InvalidArgument(
                f"missed must be 'latest', 'all' or 'none', not {missed!r}.{did_you_mean(missed, (LATEST, ALL, NONE))}"
            )
        grace_seconds = None if grace is None else seconds(grace, what="grace")
        own_queue = None if queue is None else queue_name(queue)
        lifetime = None if expires is None else expiry(seconds(expires, what="expires"))

        def build(job: object) -> Schedule:
            make, kind, fields = self._job(job, takes_row=takes_row)
            own_name = job_name(self._name_of(kind) if name is None else name)
            connection = read_or_default(job if isinstance(job, Job) else kind, "connection")
            return Schedule(
                name=own_name,
                make=make,
                kind=kind,
                fields=fields,
                connection=connection,
                cron=text,
                every=interval,
                timezone=zone,
                missed=missed,
                grace=grace_seconds,
                queue=own_queue,
                expires=lifetime,
            )

        return build

    def add(self, schedule: Schedule) -> bool:
        """Add the schedule, and return whether it is new. A reloaded module or another app may redeclare it."""
        known = self.by_name.get(schedule.name)
        # Reloading a module creates a new class object with the same path.
        if known is not None and (known != schedule or path_of(known.job_class) != path_of(schedule.job_class)):
            free = next(f"{schedule.name}-{n}" for n in range(2, 10_000) if f"{schedule.name}-{n}" not in self.by_name)
            raise ConfigurationError(
                f"There are two schedules {schedule.name!r}, for {path_of(known.job_class)} and for "
                f"{path_of(schedule.job_class)}. Give this one a name of its own, such as name={free!r}."
            )
        self.by_name[schedule.name] = schedule
        return known is None

    def _job(
        self, job: object, *, takes_row: bool
    ) -> tuple[Callable[..., Job], type[Job], tuple[tuple[str, object], ...]]:
        """Return the schedule's job factory, the job class, and the fields that are already known."""
        if isinstance(job, Job):
            if takes_row:
                raise InvalidArgument(
                    "With for_each, schedule a task or job class that takes the row, not an instance."
                )
            self._require_name(type(job))
            return (lambda: job), type(job), tuple(fields_of(job).items())
        kind: type[Job]
        if isinstance(job, Task):
            kind = job.job
            signature = job.job.signature
        elif isinstance(job, type) and issubclass(job, Job):
            kind = job
            signature = signature_of(job)
        else:
            raise InvalidArgument(
                "Only a job can be scheduled: a Job class, a task, or an instance with its fields. Put @jobs.schedule "
                f"above @jobs.register or @jobs.task. This is {_shown(job)}."
            )
        self._require_name(kind)
        args = [None] if takes_row else []
        try:
            signature.bind(*args)
        except TypeError as error:
            if takes_row:
                problem = f"must take the row as its only argument: {error}."
            else:
                problem = (
                    f"cannot be scheduled without arguments: {error}. Give them to an instance: "
                    f"jobs.schedule(..., job={kind.__qualname__}(...), name=...)."
                )
            cause = explain_mismatch(job.__wrapped__, args, {}) if isinstance(job, Task) else ""
            raise InvalidArgument(f"{kind.__qualname__} {problem} {cause}".rstrip()) from None
        return job, kind, ()

    def _require_name(self, kind: type[Job]) -> None:
        try:
            self._name_of(kind)
        except NotRegistered as error:
            raise NotRegistered(f"{error} Put @jobs.schedule above that line.") from None


def is_column(value: object) -> bool:
    """Whether the value is a column or SQL expression. This does not import SQLAlchemy."""
    return "sqlalchemy" in sys.modules and isinstance(value, sys.modules["sqlalchemy"].SQLColumnExpression)


def _interval(every: object) -> int:
    interval = seconds(every, what="every")
    if interval < 1 or interval % 1:
        near = max(1, round(interval))
        raise InvalidArgument(f"every must be whole seconds, 1 or more, not {interval:g}. The nearest is {near}.")
    return int(interval)


def next_tick(cron: str, *, after: dt.datetime, timezone: str | dt.tzinfo) -> dt.datetime:
    """Return the first time after `after` that matches the cron expression in `timezone`, as a datetime in UTC.

    Daylight saving time is handled as for schedules. Raises `InvalidArgument` for an invalid expression, an unknown
    time zone or a naive datetime.
    """
    if not isinstance(cron, str):
        raise InvalidArgument(f"cron must be an expression such as '0 7 * * mon', not {_shown(cron)}.")
    if not isinstance(after, dt.datetime) or after.utcoffset() is None:
        raise InvalidArgument("after must be an aware datetime, such as datetime.now(timezone.utc).")
    if (zone := _zone_name(timezone)) is None:
        raise InvalidArgument("timezone must be a name such as 'Europe/Berlin', not None.")
    return dt.datetime.fromtimestamp(Cron(cron_text(cron), zone).after(after.timestamp()), dt.UTC)


def _zone_name(zone: object) -> str | None:
    if zone is None:
        return None
    if zone is dt.UTC:
        return UTC
    name = zone.key if isinstance(zone, zoneinfo.ZoneInfo) else zone
    if not isinstance(name, str):
        raise InvalidArgument(f"timezone must be a name such as 'Europe/Berlin', not {_shown(zone)}.")
    time_zone(name)
    return name


def _shown(thing: object) -> str:
    name = getattr(thing, "__qualname__", None)
    return f"an object of type {type(thing).__qualname__}" if name is None else repr(name)
