"""Checks an app's jobs, settings and stores, in CI and at worker startup."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

from ... import clock
from ..._internal.introspection import signature_of
from ...app_state import AppState, BoundConnection
from ...config import WITHOUT_STORE
from ...driver import Driver, Inspectable, Renewable
from ...errors import CapabilityMissing, ConfigurationError, ConnectionLost, InvalidArgument, StoreRefused, UnknownJob
from ...job import Job
from ...registry import options
from ...registry.hints import find_misspellings
from ...registry.registry import Registry
from ...worker.settings import check_timeouts, job_timeouts
from ..advice import qualify_findings
from ..findings import Finding
from ..notes.kinds import store_time
from ..schedules import check_cron_steps

CLOCK_TOLERANCE = 5.0
"""The acceptable clock skew between this host and a store, in seconds."""

_PAGE = 20

_SEARCHED_JOBS = 1_000
"""How many of each queue's oldest jobs are scanned for unknown names."""


def check_app(
    state: AppState, connections: Sequence[str], *, timeout: float | None, with_stores: bool = True
) -> list[Finding]:
    """Check all jobs, and the settings and stores of these connections.

    `timeout` is the workers' `--timeout`, or None if they use the default of their connection.
    """
    findings = [*check_jobs(state), *check_declared_schedules(state), *check_consumers(state)]
    for name in connections:
        try:
            driver = state.connections.driver(name)
            state.serializer_for(driver)
        except ConfigurationError as error:
            findings.append(Finding("settings", str(error), connection=name))
            continue
        is_checked = with_stores and not driver.runs_inline
        problems = check_store(name, driver) if is_checked else []
        findings += check_record_options(state, name, driver, connect=is_checked and not problems)
        if driver.runs_inline:
            continue
        bound = BoundConnection(state, state.connections.settings(name), driver)
        findings += check_time_limits(
            bound, timeout=_default_timeout(bound) if timeout is None else timeout, grace=None
        )
        if with_stores:
            findings += problems or check_names(state.registry, name, driver)
    return qualify_findings(state, findings)


def collect_warnings(state: AppState, *, grace: float | None = None) -> list[Finding]:
    """Return likely mistakes, such as a timeout longer than `grace`. Warnings do not make `flask jobs check` fail."""
    warnings = [*(Finding("settings", message) for message in state.config.warnings()), *check_cron_steps(state)]
    for name, cls in state.registry.jobs().items():
        messages = (*find_misspellings(cls), *options.find_shadowed(cls), *options.find_invalid(cls, only_ignored=True))
        warnings += [Finding("options", message, subject=name) for message in messages]
    limits: dict[str, float | None] = {**job_timeouts(state.registry)}
    for name, settings in state.config.connections.items():
        if settings.driver not in WITHOUT_STORE:
            limits[f"A job of connection {name}"] = settings.job_defaults.timeout
    for found in check_timeouts(None, limits, retry_after=0, renew=True, grace=grace):
        subject = found.job if found.job in state.registry.jobs() else found.setting
        warnings.append(Finding("timeout", found.problem, found.advice, subject))
    return [*warnings, *check_atomic_arguments(state)]


def check_atomic_arguments(state: AppState) -> Iterator[Finding]:
    """Warn about atomic jobs that take a model from a second database. Whether they write to it cannot be checked."""
    for name, cls in state.registry.jobs().items():
        with suppress(Exception):  # other checks report misconfiguration, and `get_bind` may need a request
            record_options = options.record_options(cls)
            fields = state.records.atomic.find_other_binds(cls) if record_options and record_options.atomic else []
            for field in fields:
                problem = f"The job {name} is atomic, and fails if it writes to the database of its argument {field!r}."
                yield Finding("options", problem, "Move such writes to a job that is not atomic.", name)


def check_grace(timeout: float, grace: float) -> Iterator[Finding]:
    """Check that the shutdown grace period is at least as long as the workers' `--timeout`."""
    if timeout > grace:
        problem = f"--timeout lets jobs run for {timeout:g} s, but a shutdown interrupts them after {grace:g} s."
        yield Finding("timeout", problem, f"Set --grace {timeout:g}, or lower --timeout.", "--grace")


def check_pool_grace(timeouts: Mapping[str | None, float | None], grace: float) -> Iterator[Finding]:
    """Warn if a shutdown may interrupt the jobs of a pool. `timeouts` has the pools' own time limits, by pool name."""
    limits = {f"A job of pool {name}": timeout for name, timeout in timeouts.items()}
    for found in check_timeouts(None, limits, retry_after=0, renew=True, grace=grace):
        yield Finding("timeout", found.problem, found.advice, found.setting)


def check_jobs(state: AppState) -> Iterator[Finding]:
    """Check the options, queue, connection and limiters of each registered job."""
    for name, cls in state.registry.jobs().items():
        checks: dict[str, Callable[[], object]] = {
            "options": partial(options.check, cls),
            "limiter": partial(_check_limiters, state, cls),
            "queue": partial(options.read_option, cls, "queue"),
            "connection": partial(_check_connection, state, cls),
        }
        for kind, check in checks.items():
            try:
                check()
            except (ConfigurationError, InvalidArgument) as error:
                yield Finding(kind, f"The job {name} cannot be dispatched. {error}", subject=name)
            except Exception:  # application code may need real fields or a request; the check is repeated at dispatch
                continue


def check_record_options(state: AppState, connection: str, driver: Driver, *, connect: bool) -> Iterator[Finding]:
    """Check that a connection supports `keep_result` and `atomic` if jobs that default to it use these options."""
    for name, cls in state.registry.jobs().items():
        if (options.read_or_default(cls, "connection") or state.config.default) != connection:
            continue
        try:
            with suppress(InvalidArgument):  # reported by `check_jobs`
                state.records.check(cls, state.config.connection(connection), driver, connect=connect)
        except (CapabilityMissing, ConfigurationError) as error:
            yield Finding("options", f"The job {name} cannot be dispatched. {error}", "", name, connection)


def check_consumers(state: AppState) -> Iterator[Finding]:
    """Check that the connections of all consumers have a message broker."""
    for (connection, queue), task in state.registry.consumers.by_queue.items():
        name = state.config.default if connection is None else connection
        settings = state.config.connections.get(name)
        if settings is None or "store" not in settings.options:
            problem = f"The consumer {task.__name__} of queue {queue} will not receive messages."
            advice = f"The connection {name!r} has no message broker: use one with the rabbitmq or sqs driver."
            yield Finding("consumer", problem, advice, state.registry.name_of(task))


def check_declared_schedules(state: AppState) -> Iterator[Finding]:
    """Check that the connections of all schedules exist and have workers."""
    for name, schedule in state.registry.schedules.by_name.items():
        if schedule.connection is not None and schedule.connection not in state.config.connections:
            advice = f"Configured connections: {', '.join(state.config.connections)}."
            problem = f"The schedule {name} cannot fire: there is no connection {schedule.connection!r}."
            yield Finding("schedule", problem, advice, name)
    for problem in state.idle_schedules():
        yield Finding("schedule", problem)


def check_time_limits(bound: BoundConnection, *, timeout: float | None, grace: float | None) -> Iterator[Finding]:
    """Check that job timeouts fit within the lease and the workers' shutdown grace period."""
    renew = bound.settings.renew and isinstance(bound.driver, Renewable)
    limits = job_timeouts(bound.state.registry)
    for found in check_timeouts(timeout, limits, retry_after=bound.settings.retry_after, renew=renew, grace=grace):
        yield Finding("timeout", found.problem, found.advice, found.job or found.setting, bound.name)


def check_store(connection: str, driver: Driver) -> list[Finding]:
    """Check a store's availability, schema, settings and clock."""
    try:
        return check_server(connection, driver) or list(check_clock(connection, driver))
    except (ConnectionLost, StoreRefused) as error:
        return [Finding("store", str(error), connection=connection)]


def check_server(connection: str, driver: Driver) -> list[Finding]:
    """Check a store's schema and settings. Raises `ConnectionLost` if it is unavailable."""
    try:
        return [Finding("store", problem, connection=connection) for problem in driver.problems()]
    except StoreRefused as error:
        return [Finding("store", str(error), connection=connection)]


def check_clock(connection: str, driver: Driver) -> Iterator[Finding]:
    """Check that the store's clock agrees with this host's."""
    yield from compare_clocks(connection, store=store_time(driver), host=clock.now())


def compare_clocks(connection: str, *, store: float, host: float) -> Iterator[Finding]:
    """Yield an alert if the clock skew is too large."""
    if abs(difference := host - store) > CLOCK_TOLERANCE:
        problem = (
            f"The clock of this host is {abs(difference):.0f} s {'ahead of' if difference > 0 else 'behind'} that of "
            f"the store of connection {connection}, so jobs scheduled for a specific time start early or late."
        )
        yield Finding("clock", problem, "Synchronize both clocks with NTP.", connection=connection)


def check_names(registry: Registry, connection: str, driver: Driver) -> Iterator[Finding]:
    """Check that a class is registered for each stored job."""
    stored = _stored_names(driver) if isinstance(driver, Inspectable) else {}
    for (queue, name), count in stored.items():
        try:
            registry.job_class(name)
        except UnknownJob:
            jobs = "1 job is" if count == 1 else f"{count:,} jobs are"
            problem = f"{jobs} stored as {name!r} in queue {queue} of connection {connection}: no class has this name."
            advice = f"Register the class with aliases=[{name!r}], or delete the jobs with `flask jobs cancel`."
            yield Finding("name", problem, advice, name, connection)


def _default_timeout(bound: BoundConnection) -> float:
    timeout = bound.settings.job_defaults.timeout
    return options.DEFAULT_TIMEOUT if timeout is None else timeout


def _check_connection(state: AppState, cls: type[Job]) -> None:
    state.config.connection(options.read_option(cls, "connection"))


def _check_limiters(state: AppState, cls: type[Job]) -> None:
    """Check a job's limiters using mock fields. Errors that the mocks may cause are left to the check at dispatch."""
    if cls.middleware is Job.middleware:
        return
    from unittest.mock import MagicMock  # imported here, because workers should start fast

    job = object.__new__(cls)
    for field in signature_of(cls).parameters:
        object.__setattr__(job, field, MagicMock())
    # A mock may cause a spurious `InvalidArgument`. Isolate the middleware, which could break the caller's session.
    with suppress(InvalidArgument), state.isolated_context():
        state.check_limiters(job)


def _stored_names(driver: Inspectable) -> Counter[tuple[str, str]]:
    names: Counter[tuple[str, str]] = Counter()
    for queue in driver.queues():
        after, left = None, _SEARCHED_JOBS
        while left > 0 and (page := driver.jobs(queue, after=after, limit=_PAGE)):
            names.update((queue, job.name) for job in page)
            after, left = page[-1].envelope.id, left - len(page)
    return names
