"""The state of one app, built in `Jobs.init_app`: settings, connections, serializer, dispatcher and executors."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from flask import Flask, current_app, has_app_context

from .. import config, drivers
from .._internal.app_warnings import warn, warn_test
from .._internal.cron import Timing
from .._internal.job_scope import job_connection
from ..config import ConnectionSettings
from ..dispatch.builder import NamedConnection
from ..dispatch.dispatcher import Dispatcher
from ..dispatch.duplicates import Duplicate
from ..dispatch.results import Batch, Options
from ..dispatch.workflows import WorkflowDispatcher
from ..driver import Driver, KeepsSchedules
from ..driver.envelope import Envelope, Reservation, Settled
from ..driver.locks import Store
from ..driver.pushes import Push, Pushed
from ..driver.stored import FailedJob, StoredJob
from ..drivers import DriverFactory, Surroundings
from ..drivers.connections import Connections
from ..drivers.fake import replaces_store
from ..errors import ConfigurationError, InvalidArgument
from ..events import JobEvents
from ..execution.executor import AttemptScope, Executor, JobLoader
from ..execution.inline import run_inline
from ..execution.pipeline import AppRuntime
from ..execution.timeouts import SignalTimer
from ..job import Job, Middleware
from ..middleware.rate_limited import RateLimited
from ..middleware.services import AppServices, LocalServices
from ..records import endings
from ..records.batches import BatchRecords
from ..records.meta import meta_option
from ..records.replay import Simulation
from ..records.resumption import Resumption
from ..records.service import AppRecords
from ..records.stored_meta import read_stored_meta
from ..records.waits import CheckpointsWithWaits
from ..registry.options import read_or_default, record_options
from ..registry.registry import Registry
from ..registry.schedules import Schedule
from ..scheduling.scheduler import POLL_INTERVAL, ScheduleKeeper
from ..serializer.codec import LoadRows
from ..serializer.late_references import LateReferences
from ..serializer.metadata import JobTick
from ..serializer.row_labels import label_rows
from ..serializer.serializer import Serializer
from ..serializer.signing import ENVELOPE_SALT, Signer, Unsigned
from ..sessions.base import NoSessions, Sessions
from ..sessions.discovery import sessions_of
from ..sessions.write_tracker import start_tracking
from .locations import explain_local_file, uses_default_engine
from .urls import bind_urls

if TYPE_CHECKING:
    from ..dispatch.rollback_fixtures import RollbackFixture
    from ..tracing import Tracing

logger = logging.getLogger(__name__)

EXTENSION = "flask_jobs"

_NO_KEY = (
    "Stored jobs are signed, and the app has no SECRET_KEY. Set app.config['SECRET_KEY'], or JOBS_SIGN = False if "
    "everybody who can write to the store may run code."
)


class AppState:
    """Creates and holds the objects that belong to one app.

    The secret key, TESTING and the app's sessions are read when they are first needed, so the app may be configured in
    any order.
    """

    def __init__(
        self,
        app: Flask,
        registry: Registry,
        session: Any,
        *,
        factories: Mapping[str, DriverFactory],
        surroundings: Callable[[AppState, ConnectionSettings], Surroundings],
    ) -> None:
        self.app = app
        self.registry = registry
        self.stop_session_discovery: Callable[[], None] = lambda: None
        self.on_first_request: Callable[..., None] | None = None  # signals hold only weak references
        self.test_run_ids: set[str] = set()
        """The ids of the jobs that `Jobs.run` is currently running. These jobs are not stored."""
        self.used_queues: dict[str, set[str]] = {}
        self._dispatch_warnings: dict[str, str] = {}
        self._session = session
        self._sessions: Sessions = NoSessions()
        self._serializer: Serializer | None = None
        self._lacks_key = True
        self._factories = factories
        self._surroundings = surroundings
        self._events: dict[str, JobEvents] = {}
        self._executors: dict[str, Executor] = {}
        self._local_services = LocalServices()
        # This timer is never started, so it never interrupts a job. Each app has one, so its warning is logged once.
        self._no_timer = SignalTimer()
        self.config = config.read(app.config, lambda driver: drivers.factory(driver, factories).keys)
        self.connections = Connections(self.config, self._create_driver, self._has_limit)
        self.records: AppRecords = AppRecords(self)
        batches = BatchRecords(self.records)
        self.dispatcher: Dispatcher = Dispatcher(
            serializer=self.serializer_for,
            connections=self.connections,
            sessions=lambda: self.sessions,
            events=self.events,
            check=self.check_job,
            encode_meta=lambda meta: meta_option(self.records.values, meta),
            find_rollback_fixture=self.find_rollback_fixture,
            faked_engines=self.records.atomic.faked_engines,
            count_members=batches.count_members,
            on_missing_commit=self.config.on_missing_commit,
        )
        self.workflows: WorkflowDispatcher = WorkflowDispatcher(self.dispatcher, self.events, batches.inherited_options)

    @property
    def sessions(self) -> Sessions:
        """The app's SQLAlchemy sessions. Discovery is repeated on each access until sessions are found."""
        if isinstance(self._sessions, NoSessions):
            self._sessions = sessions_of(self.app, self._session)
        return self._sessions

    @property
    def serializer(self) -> Serializer:
        """The serializer for the app's jobs. It is recreated once if the secret key is set after the first use."""
        if self._serializer is None or (self._lacks_key and self.app.secret_key):
            self._lacks_key, tracing = not self.app.secret_key, self._find_tracing()
            self._serializer = Serializer(
                self.registry,
                signer=self.new_signer(ENVELOPE_SALT),
                references=LateReferences(self.registry, lambda: self.sessions.current()),
                max_payload=self.config.max_payload,
                trace=None if tracing is None else tracing.dispatch,
            )
        return self._serializer

    def serializer_for(self, driver: Driver) -> Serializer:
        """Return the serializer, or raise if this driver's jobs must be signed and there is no key."""
        if self.config.sign and not self.app.secret_key:
            if driver.durable:
                raise ConfigurationError(_NO_KEY)
            if replaces_store(driver):
                warn_test(f"Without the fake, this call raises ConfigurationError. {_NO_KEY}")
        return self.serializer

    def stored_connections(self) -> list[str]:
        """Return the names of the connections in use that store jobs, starting with the default connection.

        A connection is in use if the settings, a job class or a schedule refer to it. A built-in one may be unused.
        """
        return self._with_stores({*self.config.named, *self.job_connections()})

    def job_connections(self) -> list[str]:
        """Return the connections that store the registered and scheduled jobs, starting with the default connection."""
        names = {read_or_default(cls, "connection") for cls in self.registry.jobs().values()}
        names |= {schedule.connection for schedule in self.registry.schedules.by_name.values()}
        return self._with_stores({name or self.config.default for name in names})

    def _with_stores(self, names: set[str]) -> list[str]:
        used = names & self.config.connections.keys()
        stored = [name for name in used if self.config.connections[name].driver not in config.WITHOUT_STORE]
        return sorted(stored, key=lambda name: (name != self.config.default, name))

    def schedules(self, connection: str) -> list[Schedule]:
        """Return the declared schedules whose jobs go to this connection."""
        declared = self.registry.schedules.by_name.values()
        return [each for each in declared if (each.connection or self.config.default) == connection]

    def idle_schedules(self) -> Iterator[str]:
        """Yield warnings about schedules that cannot fire because their connection has no workers."""
        for name, settings in self.config.connections.items():
            names = ", ".join(schedule.name for schedule in self.schedules(name))
            if names and settings.driver in config.WITHOUT_STORE:
                yield (
                    f"Schedules that cannot fire: {names}. Only workers fire schedules, and the connection {name!r} "
                    f"(driver {settings.driver!r}) has none."
                )

    def check_local_file(self, settings: ConnectionSettings) -> str | None:
        """Return a warning if this connection falls back to a SQLite file, although the app has a database."""
        if not uses_default_engine(store := self.config.store_of(settings)):
            return None
        with self.ensure_context():
            return explain_local_file(self.app, self.sessions, store)

    def schedule_keeper(
        self,
        connection: str,
        driver: KeepsSchedules,
        schedules: Sequence[Schedule],
        *,
        report: Callable[[Push, Pushed], None],
        missed: str | None = None,
        read_every: float = POLL_INTERVAL,
    ) -> ScheduleKeeper:
        """Return a `ScheduleKeeper` that fires these schedules on the driver's connection."""
        return ScheduleKeeper(
            schedules,
            driver,
            build=partial(self.build_scheduled, connection),
            report=report,
            zone=self.config.timezone,
            missed=missed,
            read_every=read_every,
        )

    def build_scheduled(
        self, connection: str, schedule: Schedule, timing: Timing, tick: int, job_id: str, first: int | None = None
    ) -> Push:
        """Create the scheduled job for a tick in a separate app context, and return a `Push` for it.

        `first` is the earliest tick that this one replaces, or None for a manual run.
        """
        builder = self.dispatcher.builder
        with self.isolated_context():
            named = builder.connection_for(None, Options(connection=connection))
            job = schedule.make() if schedule.rows is None else schedule.make(first, tick)
            job_tick = JobTick(schedule.name, tick, timing.zone)
            return builder.build_scheduled(job, named, job_tick, job_id, queue=schedule.queue, expires=schedule.expires)

    def events(self, connection: str) -> JobEvents:
        """Return the reporter that emits signals and log lines for a connection's jobs."""
        if connection not in self._events:
            self._events[connection] = JobEvents(
                self.app,
                connection,
                label_rows=lambda envelope: label_rows(self.serializer, envelope),
                trace_failure=self._trace_failure,
                remember_removal=partial(self._remember_removal, connection),
                check_duplicate=partial(self._check_duplicate, connection),
            )
        return self._events[connection]

    def executor(self, connection: str) -> Executor:
        """Return the executor for a connection's stored jobs. Raises if they must be signed and there is no key.

        The app is fully configured by the time stored jobs run, so this also stops session discovery.
        """
        self.serializer_for(self.connections.driver(connection))
        self.stop_session_discovery()
        return self.inline_executor(connection)

    def inline_executor(self, connection: str) -> Executor:
        """Return the executor for jobs that never leave this process, and so need neither a store nor a signature."""
        if connection not in self._executors:
            self._executors[connection] = self.new_executor(connection)
        return self._executors[connection]

    def new_executor(
        self,
        connection: str,
        test_backend: Callable[[str], Store] | None = None,
        simulation: Simulation | None = None,
        *,
        decode: Callable[[Envelope], Job] | None = None,
        reload_rows: Callable[[Envelope], None] | None = None,
    ) -> Executor:
        """Create an executor. `test_backend` returns a test's store for locks and limits.

        `decode` rebuilds a job, and `reload_rows` reads its rows again.
        """
        tracing = self._find_tracing()
        loader = JobLoader(
            decode=decode or (lambda envelope: self.serializer.decode(envelope, restores=True)),
            find_redactor=lambda envelope: self.serializer.redactor(envelope),
            retry_options=lambda envelope: self.serializer.retry_options(envelope),
        )
        scope = AttemptScope(
            new_context=partial(self._attempt_context, connection),
            remove_sessions=lambda: self.sessions.remove(),
            holds_sqlite_lock=lambda: self.sessions.holds_sqlite_lock(),
            run_in_span=None if tracing is None else partial(tracing.run, lambda each: self.serializer.metadata(each)),
        )
        app = AppRuntime(
            middleware=self.config.middleware,
            services=AppServices(
                connection,
                connections=self.connections,
                registry=self.registry,
                local=self._local_services,
                find_session=lambda: self.sessions.current() if self.sessions.engines() else None,
                test_backend=test_backend,
            ),
            find_batch=partial(self.find_batch, connection),
            reload_rows=reload_rows or self.reload_rows,
            track_writes=lambda: start_tracking(self.sessions),
            record_options=self.records.options_for,
            new_checkpoints=partial(CheckpointsWithWaits, self.records, connection, simulation),
            resumption=Resumption(self.records),
            read_stored_meta=partial(read_stored_meta, self.records),
            remember_skip=partial(endings.remember_skip, self.records),
        )
        return Executor(
            loader=loader,
            scope=scope,
            app=app,
            events=self.events(connection),
            remember_progress=partial(endings.remember_progress, self.records),
            report_swallowed=partial(endings.report_swallowed, self.records),
        )

    def reload_rows(self, envelope: Envelope, reload: LoadRows | None = None) -> None:
        """Reload the job's rows, and expire the session's other instances. `reload` replaces the default loader."""
        self.sessions.end_snapshot()
        self.sessions.expire_rows()
        self.serializer.reload(envelope, reload)

    def _remember_removal(self, connection: str, job: StoredJob | FailedJob, reason: str) -> None:
        endings.remember_removal(self.records, self.connections.driver(connection, job.envelope.id), job, reason)

    def _check_duplicate(self, connection: str, envelope: Envelope, holder: str) -> None:
        driver = self.connections.driver(connection, holder)
        self.dispatcher.pusher.duplicate_warnings.check(Duplicate(driver, envelope, holder))

    def _trace_failure(self, operation: str, envelope: Envelope, error: BaseException | str) -> None:
        with suppress(Exception):  # an error in the app's span processor must not replace the store's error
            if (tracing := self._find_tracing()) is not None:
                tracing.record_failure(operation, envelope, error)

    def _find_tracing(self) -> Tracing | None:
        """Return the tracer if the app has configured OpenTelemetry by now and job tracing is enabled."""
        # Store clients import the OpenTelemetry API whenever it is installed, even if nothing is traced.
        if self.config.trace is None or "opentelemetry.trace" not in sys.modules:
            return None
        from .. import tracing

        return tracing.Tracing(joins=self.config.trace == "parent") if tracing.is_set_up() else None

    def find_batch(self, connection: str, batch_id: str | None) -> Batch | None:
        """Return the batch with this id, or None if it is not stored or the id is None."""
        return None if batch_id is None else self.workflows.find_batch(batch_id, Options(connection=connection))

    def connections_to_search(self, connection: str | None) -> list[str]:
        """Return where to look for a chain or batch: on `connection`, or else on the running job's and the default."""
        if connection is not None:
            return [connection]
        own, default = job_connection.get(), self.config.default
        # A job may have pushed the context of an app with other connections.
        return [own, default] if own is not None and own != default and own in self.config.connections else [default]

    def job_context(self) -> AbstractContextManager[object]:
        """Create an app context like the one a job runs in. External URLs use JOBS_BASE_URL if it is set."""
        context = self.app.app_context()
        if self.config.base_url is not None:
            bind_urls(context, self.config.base_url)
        return context

    def _attempt_context(self, connection: str) -> AbstractContextManager[object]:
        job_connection.set(connection)  # needs no reset: each attempt has its own `contextvars.Context`
        return self.app.app_context()

    @contextmanager
    def isolated_context(self) -> Iterator[None]:
        """Enter an app context with its own session, as a job would. The caller's session is restored afterwards."""
        with self.sessions.set_aside(), self.job_context():
            try:
                yield
            finally:
                self.sessions.remove()

    def find_rollback_fixture(self) -> RollbackFixture | None:
        """Return the current test's transaction, if the app is being tested and has sessions."""
        if not self.app.testing or isinstance(self.sessions, NoSessions):
            return None
        from ..dispatch.rollback_fixtures import RollbackFixture  # imports SQLAlchemy

        session = self.sessions.existing()
        with self.ensure_context():
            return RollbackFixture(session, self.sessions.bound_connections())

    def set_session_aside(self) -> AbstractContextManager[None]:
        """Hide the caller's session while a job runs inline, and restore it afterwards."""
        if (fixture := self.find_rollback_fixture()) is not None:
            fixture.release_savepoint()
        return self.sessions.set_aside()

    def check_job(self, job: Job, connection: NamedConnection) -> Sequence[Middleware]:
        """Raise if a worker of this connection could not run the job. Return the job's middleware, if known."""
        if self._dispatch_warnings and (warning := self._dispatch_warnings.pop(connection.settings.name, None)):
            warn(logger, "local-file", warning)
        cls = type(job)
        layers = self.check_limiters(job) if cls.middleware is not Job.middleware or self.config.middleware else ()
        if record_options(cls) is not None:
            self.records.check(cls, connection.settings, connection.driver)
        return layers

    def check_limiters(self, job: Job) -> Sequence[Middleware]:
        """Return the job's middleware. Raise if it refers to an unknown limiter or has an invalid argument."""
        try:
            layers = [*self.config.middleware, *job.middleware()]
        except InvalidArgument:
            raise
        except Exception:  # middleware() may work only in a worker, where it is called again
            return ()
        for layer in layers:
            if isinstance(layer, RateLimited):
                self.registry.require_limiter(layer.limiter)
        return layers

    def new_signer(self, salt: bytes) -> Signer | Unsigned:
        """Create a signer with the app's current keys."""
        key = self.app.secret_key
        if not key or not self.config.sign:
            return Unsigned()
        return Signer(key, self.app.config.get("SECRET_KEY_FALLBACKS") or (), salt=salt)

    def _create_driver(self, settings: ConnectionSettings, answer_within: float | None) -> Driver:
        if warning := self.check_local_file(settings):
            self._dispatch_warnings[settings.name] = warning
        surroundings = replace(self._surroundings(self, settings), answer_within=answer_within)
        return drivers.factory(settings.driver, self._factories)(settings, surroundings)

    def _has_limit(self, settings: ConnectionSettings) -> bool:
        is_built_in = isinstance(drivers.factory(settings.driver, self._factories), drivers.BuiltIn)
        return is_built_in and settings.driver not in config.WITHOUT_STORE

    @contextmanager
    def ensure_context(self) -> Iterator[None]:
        """Use the current context if it belongs to the app; otherwise push a new one for the block."""
        if has_app_context() and current_app.extensions is self.app.extensions:
            yield
            return
        # Leaving a context runs the app's teardown functions, and one of them may remove the session of this thread.
        with self.sessions.set_aside(), self.app.app_context():
            yield

    def run_inline(self, connection: str, driver: Driver, reservation: Reservation) -> tuple[Settled, Exception | None]:
        """Run one attempt in this thread, and return the result of its settlement and the job's error."""
        with self.set_session_aside():
            executor, events = self.inline_executor(connection), self.events(connection)
            return run_inline(
                reservation,
                driver=driver,
                executor=executor,
                events=events,
                fallback_timer=self._no_timer,
                defaults=self.config.connection(connection).job_defaults,
            )


def is_in_job() -> bool:
    """Whether the caller runs within an attempt or a `failed()` hook."""
    return job_connection.get() is not None
