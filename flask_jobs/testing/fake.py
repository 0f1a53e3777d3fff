"""The fake queue: inspect, assert on and run the jobs that fake drivers have recorded."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from datetime import datetime, timedelta
from functools import partial, wraps
from typing import Any, ClassVar, Concatenate, ParamSpec, Protocol, TypeVar, cast

from flask import current_app, has_app_context

from .._internal.ids import new_id
from ..app_state import EXTENSION, AppState
from ..config import ConnectionSettings
from ..dispatch.pusher import PendingPush, leading_pushes
from ..driver import Driver
from ..driver.envelope import Room, instant
from ..driver.history import WITHOUT_TIMEOUT
from ..driver.pushes import BatchPush, ChainPush, Push
from ..driver.stored import FailedJob
from ..driver.validation import did_you_mean, when
from ..driver.validation import seconds as as_seconds
from ..drivers.connections import Replacement, Subject
from ..drivers.fake import FakeDriver, Recorded, Recording
from ..errors import ConfigurationError, InvalidArgument, UnknownJob
from ..execution.outcome import Yielded
from ..execution.runner import HeldJob
from ..job import Job, Task
from ..registry.registry import Registry
from ..scheduling.scheduler import KIND, ScheduleKeeper, report_tick
from ..sessions.transactions import queued_for
from .pushed import Condition, PushedBatch, PushedChain, PushedJob, batches_text, chains_text, nearest_text, pushed_text
from .run import Result, run_attempt

__tracebackhide__ = True  # make pytest show the failing line of the test instead of this module

JobKind = type[Job] | Task[Any, Any] | str

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


class _HybridMethod(Protocol[P, R_co]):
    def __get__(self, instance: object, owner: type | None = None) -> Callable[P, R_co]: ...


def _hybrid(method: Callable[Concatenate[FakeQueue, P], R_co]) -> _HybridMethod[P, R_co]:
    """Allow calling the method on the class, where it applies to the active fake."""

    @wraps(method)
    def call(*args: Any, **kwargs: Any) -> object:
        if args and isinstance(args[0], FakeQueue):
            return method(*args, **kwargs)
        return method(FakeQueue._find_active(), *args, **kwargs)

    return cast("_HybridMethod[P, R_co]", call)


class FakeQueue:
    """The jobs that a fake has recorded. They are serialized, kept in memory, and run on demand.

    In the methods, `job` is a job class, a task function or a registered name. `where` is called with the rebuilt job,
    whose models are loaded. If a model instance was deleted, only its primary key is available.

    Called on the class, as in ``FakeQueue.assert_pushed(SendInvoice)``, an assertion applies to the active fake.
    """

    _active: ClassVar[list[FakeQueue]] = []

    def __init__(self, state: AppState, recording: Recording | None = None) -> None:
        self._state = state
        self._recording = Recording() if recording is None else recording
        self._replacement: Replacement | None = None

    @classmethod
    @contextmanager
    def installed(
        cls, state: AppState, *, only: Iterable[JobKind] | None = None, connection: str | Iterable[str] | None = None
    ) -> Iterator[FakeQueue]:
        """Replace connections with fakes inside the block; see `Jobs.fake`. Blocks can be nested."""
        queue = cls(state)
        queue._replacement = queue._build_replacement(only, connection)
        cls._active.append(queue)
        try:
            with state.connections.diverted(queue._replacement):
                yield queue
        finally:
            cls._active.remove(queue)

    @classmethod
    def _find_active(cls) -> FakeQueue:
        """Return the innermost active fake, of the current app if any. Fall back to the default connection's fake."""
        state = current_app.extensions.get(EXTENSION) if has_app_context() else None
        for queue in reversed(cls._active):
            if state is None or queue._state is state:
                return queue
        if state is not None and state.connections.settings(None).driver == "fake":
            return queue_of(state, None)
        raise ConfigurationError(
            "No fake queue is active. Add the `jobs_fake` fixture to the test, or assert inside `with jobs.fake():`."
        )

    @_hybrid
    def pushed(self, job: JobKind | None = None, where: Condition | None = None) -> list[PushedJob]:
        """Return the pushed jobs in order, optionally filtered by `job` and `where`."""
        return self._matching(self._recorded(self._recording.pushed), job, where)

    @_hybrid
    def duplicates(self, job: JobKind | None = None, where: Condition | None = None) -> list[PushedJob]:
        """Return the jobs dropped as duplicates, in order. `holder` identifies the job that held the unique key."""
        return self._matching(self._recorded(self._recording.duplicates), job, where)

    @_hybrid
    def cancelled(self, job: JobKind | None = None, where: Condition | None = None) -> list[PushedJob]:
        """Return the jobs that were pushed and then cancelled, in order. They also appear in `pushed`."""
        return [push for push in self.pushed(job, where) if push.id in self._recording.cancelled_ids]

    @_hybrid
    def has_pushed(self, job: JobKind, where: Condition | None = None) -> bool:
        """Whether a matching job was pushed."""
        return bool(self.pushed(job, where))

    @_hybrid
    def assert_pushed(self, job: JobKind, where: Condition | None = None) -> None:
        """Assert that at least one matching job was pushed."""
        if not self.pushed(job, where):
            self._fail(f"{_title(job)} was not pushed{_condition_text(where)}", job, where)

    @_hybrid
    def assert_not_pushed(self, job: JobKind, where: Condition | None = None) -> None:
        """Assert that no matching job was pushed."""
        found = self.pushed(job, where)
        if found:
            raise AssertionError(f"{_title(job)} was pushed{_condition_text(where)}:\n{pushed_text(found)}")

    @_hybrid
    def assert_pushed_once(self, job: JobKind, where: Condition | None = None) -> None:
        """Assert that exactly one matching job was pushed."""
        self.assert_pushed_times(job, 1, where)

    @_hybrid
    def assert_pushed_times(self, job: JobKind, times: int, where: Condition | None = None) -> None:
        """Assert that exactly `times` matching jobs were pushed."""
        found = len(self.pushed(job, where))
        if found != times:
            self._fail(f"{_title(job)} was pushed {found} times{_condition_text(where)}, not {times}", job, where)

    @_hybrid
    def assert_pushed_on(self, queue: str, job: JobKind, where: Condition | None = None) -> None:
        """Assert that at least one matching job was pushed on this queue."""
        if not any(p.queue == queue for p in self.pushed(job, where)):
            self._fail(
                f"{_title(job)} was not pushed on the queue {queue!r}{_condition_text(where)}",
                job,
                where,
                differs=lambda push: f"it is on the queue {push.queue!r}, not {queue!r}",
            )

    @_hybrid
    def assert_pushed_in(
        self, job: JobKind, seconds: float | timedelta, delta: float | timedelta = 1.0, where: Condition | None = None
    ) -> None:
        """Assert that at least one matching job was pushed with this delay, with a tolerance of `delta` seconds."""
        delay, tolerance = as_seconds(seconds, what="seconds"), as_seconds(delta, what="delta")
        if not any(abs(p.delay - delay) <= tolerance for p in self.pushed(job, where)):
            self._fail(
                f"{_title(job)} was not pushed with a delay of {delay:g} s{_condition_text(where)}",
                job,
                where,
                differs=lambda push: f"its delay is {push.delay:g} s, not {delay:g} s",
                distance=lambda push: abs(push.delay - delay),
            )

    @_hybrid
    def assert_pushed_after_commit(self, job: JobKind, where: Condition | None = None) -> None:
        """Assert that at least one matching job was pushed after waiting for a commit."""
        if not any(p.after_commit for p in self.pushed(job, where)):
            self._fail(
                f"{_title(job)} was not pushed after a commit{_condition_text(where)}",
                job,
                where,
                differs=lambda push: "it was pushed at once, because no transaction with changes was open",
            )

    @_hybrid
    def assert_duplicate(self, job: JobKind, where: Condition | None = None) -> None:
        """Assert that at least one matching job was dropped because its unique key was already held."""
        if not self.duplicates(job, where):
            dropped = pushed_text(self.duplicates(), nothing="No job was dropped as a duplicate.")
            raise AssertionError(f"{_title(job)} was not dispatched as a duplicate{_condition_text(where)}.\n{dropped}")

    @_hybrid
    def assert_cancelled(self, job: JobKind, where: Condition | None = None) -> None:
        """Assert that at least one matching job was pushed and then cancelled."""
        if not self.cancelled(job, where):
            cancelled = pushed_text(self.cancelled(), nothing="No job was cancelled.")
            raise AssertionError(f"{_title(job)} was not cancelled{_condition_text(where)}.\n{cancelled}")

    @_hybrid
    def assert_chained(self, jobs: Sequence[JobKind], where: Condition | None = None) -> None:
        """Assert that a chain of exactly these jobs, in this order, was dispatched. `where` receives the first job."""
        names = list(map(self._name, jobs))
        if not any(chain.is_of(names) and (where is None or chain.links[0].satisfies(where)) for chain in self.chains):
            expected = " → ".join(map(_title, jobs))
            raise AssertionError(
                f"The chain {expected} was not dispatched{_condition_text(where)}.\n{chains_text(self.chains)}"
            )

    @_hybrid
    def assert_batched(self, jobs: Sequence[JobKind], where: Callable[[PushedBatch], bool] | None = None) -> None:
        """Assert that a batch of exactly these jobs, in any order, was dispatched. `where` receives the batch."""
        names = list(map(self._name, jobs))
        if not any(batch.is_of(names) and (where is None or where(batch)) for batch in self.batches):
            expected = ", ".join(map(_title, jobs))
            raise AssertionError(
                f"A batch of {expected} was not dispatched{_condition_text(where)}.\n{batches_text(self.batches)}"
            )

    @property
    def batches(self) -> list[PushedBatch]:
        """The dispatched batches, in order."""
        return [
            PushedBatch(one.package, tuple(self._push(member, one) for member in one.package.members))
            for one in self._recording.pushed
            if isinstance(one.package, BatchPush)
        ]

    @property
    def chains(self) -> list[PushedChain]:
        """The dispatched chains, in order."""
        return [
            PushedChain(tuple(self._push(link, one) for link in one.package.links))
            for one in self._recording.pushed
            if isinstance(one.package, ChainPush)
        ]

    @_hybrid
    def assert_nothing_pushed(self) -> None:
        """Assert that no job was pushed."""
        self.assert_count(0)

    @_hybrid
    def assert_count(self, count: int) -> None:
        """Assert that exactly `count` jobs of any kind were pushed."""
        pushed = self.pushed()
        if len(pushed) != count:
            raise AssertionError(
                f"{len(pushed)} jobs were pushed, not {count}:\n{pushed_text(pushed)}{self._deferred_text()}"
            )

    @property
    def failed(self) -> list[FailedJob]:
        """The jobs that failed permanently in `drain()`, oldest first."""
        failed = [job for driver in self._drivers.values() for job in driver.failed(limit=driver.count_failed())]
        return sorted(failed, key=lambda job: job.failed_at)

    def drain(self, *, travel: bool = False, limit: int = 1_000, resume: bool = False) -> list[Result]:
        """Run all due jobs and their retries as a worker would, and return the results.

        The test's clock decides which jobs are due. With `travel`, the fake's own clock jumps to the next due time when
        no job is due. To catch jobs that are released endlessly, the test fails if jobs are still due after `limit`
        attempts. Attempts that end in `sleep` or `wait_until` do not count, unless `travel` would never end.

        With `resume`, a job that begins a wait is replayed once, without running a step or check. The test fails if it
        takes another path, or repeats a commit or dispatch.
        """
        results: list[Result] = []
        waits = 0
        connections, replacement = self._state.connections, self._replacement
        # Follow-up dispatches must not reach a real store, even after the `jobs.fake()` block has exited.
        with nullcontext() if replacement is None else connections.diverted(replacement):
            while (reserved := self._reserve_next(token := new_id(), travel)) is not None:
                connection, job = reserved
                driver = self._drivers[connection]
                if len(results) - waits >= limit:
                    driver.recover(token)
                    raise AssertionError(
                        f"drain() has run {limit} attempts, and there are still jobs due:\n{self._waiting()}"
                    )
                results.append(run_attempt(self._state, driver, job, connection, replay=resume))
                if isinstance(outcome := results[-1].outcome, Yielded) and outcome.wait:
                    waits += not (travel and outcome.wait.endswith(WITHOUT_TIMEOUT))
        return results

    def travel(self, to: float | timedelta | datetime) -> None:
        """Move the fake's clock, and dispatch the jobs of all schedules that fall due in between.

        `to` is a number of seconds or a timedelta from now, or an aware datetime. Every tick fires, up to the last 100
        per schedule. Moving backwards fires nothing.
        """
        target, now = when(to, what="to"), self._recording.now()
        replacement = self._replacement
        with nullcontext() if replacement is None else self._state.connections.diverted(replacement):
            # Fire once before moving the clock, so that the schedules start from the current time.
            _fire(self._schedule_keepers())
            self._recording.seconds_ahead += instant(target, now) - now
            if instant(target, now) < now:
                for driver in self._drivers.values():
                    driver.delete_notes(KIND, list(self._state.registry.schedules.by_name))
            _fire(self._schedule_keepers())
            self._dispatch_rows(int(now), int(self._recording.now()))

    def reset(self) -> None:
        """Delete all recorded and waiting jobs."""
        self._recording.reset()

    @property
    def _drivers(self) -> Mapping[str, FakeDriver]:
        return self._recording.drivers

    def _reserve_next(self, token: str, travel: bool) -> tuple[str, HeldJob] | None:
        """Reserve the next due job, and return it with the name of its connection."""
        due_times = []
        for connection, driver in list(self._drivers.items()):
            popped = driver.pop(driver.queues(), token, Room())
            if popped.reservations:
                return connection, HeldJob(popped.reservations[0])
            if popped.next_due is not None:
                due_times.append(popped.next_due)
        if not travel or not due_times:
            return None
        self._recording.seconds_ahead += max(0.0, min(due_times) - self._recording.now())
        return self._reserve_next(token, travel)

    def _schedule_keepers(self) -> Iterator[ScheduleKeeper]:
        """Yield a `ScheduleKeeper` for each connection whose scheduled jobs this fake records."""
        state = self._state
        for settings in state.config.connections.values():
            driver = self._drivers.get(settings.name) if self._replacement is None else self._recording.driver(settings)
            schedules = [
                each
                for each in state.schedules(settings.name)
                if each.rows is None and self._replaces(settings, each.kind)
            ]
            if driver is not None and schedules:
                report = partial(report_tick, state.events(settings.name))
                yield state.schedule_keeper(settings.name, driver, schedules, report=report, missed="all", read_every=0)

    def _dispatch_rows(self, since: int, until: int) -> None:
        """Dispatch the jobs of the schedules with `for_each`, without the jobs that would look for their rows."""
        for name, settings in self._state.config.connections.items():
            is_fake = self._replacement is not None or name in self._drivers
            for schedule in self._state.schedules(name) if is_fake and since < until else ():
                if schedule.rows is not None and self._replaces(settings, schedule.job_class):
                    with self._state.isolated_context():
                        schedule.rows.dispatch_between(since, until)

    def _replaces(self, settings: ConnectionSettings, kind: type[Job]) -> bool:
        return self._replacement is None or self._replacement(settings, [kind]) is not None

    def _build_replacement(self, only: Iterable[JobKind] | None, connection: str | Iterable[str] | None) -> Replacement:
        """Return a function that substitutes fakes for the given connections and jobs. A filter of None matches all."""
        if isinstance(only, str | type | Task):
            raise InvalidArgument(f"only= takes a list of jobs: only=[{_title(only)}].")
        names = None if only is None else set(map(self._name, only))
        selected = [connection] if isinstance(connection, str) else connection
        connections = None if selected is None else {self._state.connections.settings(each).name for each in selected}

        def replacement(settings: ConnectionSettings, subject: Subject) -> Driver | None:
            if connections is not None and settings.name not in connections:
                return None
            if names is not None and not self._matches_subject(names, subject):
                return None
            return self._recording.driver(settings)

        return replacement

    def _matches_subject(self, names: Collection[str], subject: Subject) -> bool:
        if isinstance(subject, str):
            return self._recording.has(subject)
        return any(self._state.registry.name_of(cls) in names for cls in subject)

    def _recorded(self, entries: Iterable[Recorded]) -> list[PushedJob]:
        return [self._push(entry.package, entry) for entry in entries if isinstance(entry.package, Push)]

    def _push(self, push: Push, entry: Recorded) -> PushedJob:
        return PushedJob(push, entry.connection, entry.at, self._state, entry.holder)

    def _matching(self, found: Sequence[PushedJob], job: JobKind | None, where: Condition | None) -> list[PushedJob]:
        if job is not None:
            names = self._names(job)  # checked even if no job was pushed, so that a wrong name always raises
            found = [p for p in found if p.name in names]
        return [p for p in found if where is None or p.satisfies(where)]

    def _names(self, job: JobKind) -> set[str]:
        return {self._name(job), job} if isinstance(job, str) else {self._name(job)}

    def _name(self, job: JobKind) -> str:
        registry = self._state.registry
        if isinstance(job, str):
            return registry.name_of(_class_named(registry, job))
        if isinstance(job, Job):
            raise InvalidArgument(
                f"{type(job).__name__}(…) is an instance, whose fields would be ignored: give the class, and where= "
                "with a condition for the fields."
            )
        return registry.name_of(job.job if isinstance(job, Task) else job)

    def _fail(
        self,
        message: str,
        job: JobKind,
        where: Condition | None,
        *,
        differs: Callable[[PushedJob], str] = lambda push: "",
        distance: Callable[[PushedJob], float] = lambda push: 0.0,
    ) -> None:
        nearest = nearest_text(self.pushed(), self._names(job), where, differs=differs, distance=distance)
        raise AssertionError(f"{message}.\n{nearest}{self._deferred_text()}")

    def _deferred_text(self) -> str:
        """List the jobs that are waiting for the session to commit, in case the test forgot to commit."""
        queued = queued_for(self._state.sessions.existing(), self._state.dispatcher)
        deferred = [
            PushedJob(push, item.connection.settings.name, self._recording.now(), self._state)
            for item in queued
            if isinstance(item, PendingPush) and item.connection.driver in self._drivers.values()
            for push in leading_pushes(item.package)
        ]
        return f"\nWaiting for a commit:\n{pushed_text(deferred)}" if deferred else ""

    def _waiting(self) -> str:
        ids = {job.envelope.id for driver in self._drivers.values() for q in driver.queues() for job in driver.jobs(q)}
        return pushed_text([push for push in self.pushed() if push.id in ids])


def _fire(keepers: Iterable[ScheduleKeeper]) -> None:
    for keeper in keepers:
        while not keeper.fire():  # retry, because dropping a job changes the schedule's state
            pass


def queue_of(state: AppState, connection: str | None) -> FakeQueue:
    """Return the `FakeQueue` of a connection that is a fake or is currently replaced by one."""
    driver = state.connections.driver(connection)
    if isinstance(driver, FakeDriver):
        return FakeQueue(state, driver.recording)
    settings = state.connections.settings(connection)
    raise ConfigurationError(
        f"The connection {settings.name!r} is not a fake (driver {settings.driver!r}), so it records nothing. Use "
        'jobs.fake(), or a connection with "driver": "fake".'
    )


def _class_named(registry: Registry, name: str) -> type[Job]:
    try:
        return registry.job_class(name)
    except UnknownJob:
        hint = did_you_mean(name, registry.jobs()) or " Is its module imported when the app is created?"
        raise UnknownJob(f"No job is registered under {name!r}.{hint}") from None


def _title(job: JobKind) -> str:
    return job if isinstance(job, str) else job.__name__


def _condition_text(where: Condition | None) -> str:
    return "" if where is None else " matching the condition"
