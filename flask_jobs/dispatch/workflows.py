"""Dispatches chains and batches, looks up batches, and adds members to them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from .._internal.ids import new_id
from ..control import running
from ..driver import RunsBatches, RunsChains
from ..driver.pushes import BatchPush, Push, Pushed, Role
from ..errors import CapabilityMissing, InvalidArgument
from ..job import Job
from ..job.validation import require_job
from . import results
from .builder import DispatchingApp, NamedConnection
from .dispatcher import Dispatcher
from .pusher import PendingPush, new_result, run_if_inline
from .resending import send
from .results import Dispatched, Options, Status


class WorkflowDispatcher:
    """Dispatches an app's chains and batches through its `Dispatcher`."""

    def __init__(self, dispatcher: Dispatcher, app: DispatchingApp) -> None:
        self._dispatcher = dispatcher
        self._app = app
        self._builder = dispatcher.builder

    def chain(self, jobs: Sequence[Job], catch: Job | None, options: Options) -> Dispatched:
        """Push a chain, immediately or when the current transaction commits."""
        jobs = _as_list(jobs, "A chain")
        connection = self._connection_for([*jobs, catch], options)
        if not isinstance(connection.driver, RunsChains):
            raise CapabilityMissing(
                f"The driver of the connection {connection.settings.name!r} does not support chains."
            )
        if not jobs:
            return Dispatched(id_ := new_id(), Status.RAN, chain=id_)
        chain = self._builder.build_chain(jobs, catch, connection, options)
        result = new_result(connection, chain)
        pending = PendingPush(connection, chain, result, _has_sensitive([*jobs, catch]), jobs[0].after_commit)
        self._dispatcher.push_or_defer([pending], options)
        return result

    def batch(
        self,
        jobs: Iterable[Job],
        callbacks: Mapping[Role, Job | None],
        options: Options,
        *,
        name: str,
        allow_failures: bool,
    ) -> results.Batch:
        """Push a batch, immediately or when the current transaction commits."""
        if not isinstance(name, str) or not name.isprintable():
            raise InvalidArgument(f"The name of a batch must be a single line of text, not {name!r}.")
        if not isinstance(allow_failures, bool):
            raise InvalidArgument(f"allow_failures must be True or False, not {allow_failures!r}.")
        jobs = _as_list(jobs, "A batch")
        connection = self._connection_for([*jobs, *callbacks.values()], options)
        driver = _require_batches(connection)
        batch = self._builder.build_batch(
            jobs, callbacks, connection, options, name=name, allow_failures=allow_failures
        )
        result = new_result(connection, batch)
        is_sensitive = _has_sensitive([*jobs, *callbacks.values()])
        pending = PendingPush(connection, batch, result, is_sensitive, jobs[0].after_commit if jobs else None)
        self._dispatcher.push_or_defer([pending], options)
        return self._batch(connection, driver, result)

    def find_batch(self, batch_id: str, options: Options) -> results.Batch | None:
        """Return the batch with this id, if it is stored."""
        connection = self._builder.connection_for(None, options, batch_id)
        driver = connection.driver
        if not isinstance(driver, RunsBatches) or driver.batch(batch_id) is None:
            return None
        batch = self._batch(
            connection, driver, Dispatched(batch_id, Status.PUSHED, connection=connection.settings.name)
        )
        results.restore_ids(batch, None)
        return batch

    def restore_batch(self, batch_id: str, connection: str | None) -> results.Batch:
        """Rebuild a `Batch` from the stored result of a step or job. The batch may since have been pruned."""
        named = self._builder.connection_for(None, Options(connection=connection), batch_id)
        return self._batch(named, _require_batches(named), Dispatched(batch_id, Status.PUSHED, connection=connection))

    def add_to_batch(self, batch_id: str, jobs: Iterable[Job], options: Options) -> int:
        """Add jobs to a batch immediately, and return how many were stored."""
        connection = self._builder.connection_for(None, options, batch_id)
        options = replace(options, overrides=self._app.inherited_options(connection.driver, batch_id))
        members = self._builder.build_members(jobs, batch_id, connection, options)
        package = BatchPush(batch_id, members)
        pending = PendingPush(connection, package, new_result(connection, package))
        current = running.get(None)
        by = None if current is None else current.reservation.envelope.id

        def add(pushes: Sequence[Push]) -> list[Pushed]:
            if (pushed := _require_batches(connection).add_to_batch(batch_id, pushes, by=by)) is not None:
                return pushed
            raise InvalidArgument(f"Nothing can be added to the batch {batch_id}: it has finished, or does not exist.")

        pusher = self._dispatcher.pusher
        pusher.record_results(pending, members, send(connection, add, members))
        pusher.report_stored([pending], Status.PUSHED)
        run_if_inline([pending])
        return len(pending.stored)

    def _connection_for(self, jobs: Iterable[Job | None], options: Options) -> NamedConnection:
        """Return the connection passed by the caller, defaulting to the first job's.

        The builder rejects jobs on a different connection.
        """
        actual = [job for job in jobs if job is not None]
        for job in actual:
            require_job(job)
        return self._builder.connection_for(actual[0] if actual else None, options, [type(job) for job in actual])

    def _batch(self, connection: NamedConnection, driver: RunsBatches, result: Dispatched) -> results.Batch:
        def add(batch_id: str, jobs: Iterable[Job]) -> int:
            return self.add_to_batch(batch_id, jobs, Options(connection=connection.settings.name))

        def require_free_lock() -> None:
            self._dispatcher.require_free_lock(connection, self._dispatcher.session_for(Options()))

        report = self._app.events(connection.settings.name).of_connection.batch_cancelled
        return results.Batch(result, driver, add, require_free_lock, report)


def _require_batches(connection: NamedConnection) -> RunsBatches:
    if not isinstance(connection.driver, RunsBatches):
        raise CapabilityMissing(f"The driver of the connection {connection.settings.name!r} does not support batches.")
    return connection.driver


def _has_sensitive(jobs: Iterable[Job | None]) -> bool:
    return any(job.sensitive for job in jobs if job is not None)


def _as_list(jobs: Iterable[Job], what: str) -> list[Job]:
    if not isinstance(jobs, Iterable):
        raise InvalidArgument(f"{what} takes a list of jobs, not an object of type {type(jobs).__name__}.")
    return list(jobs)
