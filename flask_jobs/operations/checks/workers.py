"""Checks the options of the workers against the app's jobs and settings."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ...app_state import BoundConnection
from ...config import WITHOUT_STORE
from ...config.job_defaults import find_owners
from ...driver import Renewable
from ...registry import options
from ...sessions.internals import count_allowed_connections
from ...worker.settings import check_timeouts, job_timeouts
from ..findings import Finding
from ..queue_uses import list_queue_uses
from .deployment import Deployment, SkippedCheck

_SILENCE_ADVICE = "If the app always chooses the queue at dispatch, add 'unserved-queue' to JOBS_SILENCED_CHECKS."


def check_time_limits(deployment: Deployment) -> Iterator[Finding]:
    """Check that timeouts fit within the lease, and an explicit `--timeout` within the grace period."""
    given = deployment.timeout
    grace = deployment.grace
    limits = job_timeouts(deployment.state.registry)
    for bound in (each for each in deployment.configured if not each.driver.runs_inline):
        if bound.name in deployment.plans:  # planning has applied the same rule to each pool
            continue
        candidates = given, bound.settings.job_defaults.timeout, options.DEFAULT_TIMEOUT
        timeout = next(each for each in candidates if each is not None)
        renew = bound.settings.renew and isinstance(bound.driver, Renewable)
        for found in check_timeouts(timeout, limits, retry_after=bound.settings.retry_after, renew=renew):
            yield Finding("timeout", found.problem, found.advice, found.job or found.setting, bound.name)
    if given is not None and given > grace:
        problem = f"--timeout lets jobs run for {given:g} s, but a shutdown interrupts them after {grace:g} s."
        yield Finding("timeout", problem, f"Set --grace {given:g}, or lower --timeout.", "--grace")


def check_grace(deployment: Deployment) -> Iterator[Finding]:
    """Warn if a shutdown may interrupt jobs. An explicit `--grace` of `work` says that this is intended."""
    state = deployment.state
    if deployment.connections and not deployment.is_grace_explicit:
        limits: dict[str, float | None] = {**job_timeouts(state.registry)}
        for name, settings in state.config.connections.items():
            if settings.driver not in WITHOUT_STORE:
                limits[f"A job of connection {name}"] = settings.job_defaults.timeout
        if deployment.timeout == 0:  # `check_time_limits` reports any other value
            limits["A job under --timeout 0"] = 0
        yield from _compare_with_grace(deployment, limits)
    if not (deployment.is_starting and deployment.is_grace_explicit):
        for plan in deployment.plans.values():
            limits = {f"A job of pool {pool['name']}": pool.get("timeout") for pool in plan.pools}
            yield from _compare_with_grace(deployment, limits)


def check_default_connection(deployment: Deployment) -> Iterator[Finding]:
    """Warn if `work` refuses the default connection, because it stores no jobs."""
    settings = deployment.state.config.connection(None)
    if settings.driver in WITHOUT_STORE and not deployment.state.app.testing:
        problem = f"The default connection {settings.name!r} stores no jobs, so it needs no worker and cannot have one."
        yield Finding("settings", problem, "In production, set JOBS_DEFAULT to 'database' or 'redis'.")


def check_threads(deployment: Deployment) -> Iterator[Finding]:
    """Warn if a process has more threads than one of the app's engines has connections."""
    threads = max((pool.threads for plan in deployment.plans.values() for pool in plan.settings), default=1)
    limits = (count_allowed_connections(engine.pool) for engine in deployment.state.sessions.engines())
    if (limit := min(filter(None, limits), default=threads)) < threads:
        problem = (
            f"A worker has {threads} threads, but the app's connection pool allows only {limit} connections. Jobs that "
            "wait too long for one fail with TimeoutError."
        )
        yield Finding("settings", problem, _advise_on_pool_size(deployment, threads), "--threads")


def _advise_on_pool_size(deployment: Deployment, threads: int) -> str:
    from .connection_limits import find_exceeded_limits  # imports SQLAlchemy

    exceeded = list(find_exceeded_limits(deployment, pool_size=threads))
    if any(isinstance(each, Finding) for each in exceeded):
        return "Use fewer threads: a pool of that size would exceed the database's connection limit."
    if exceeded:
        return f"Use fewer threads, or run `flask jobs check --threads {threads}` to see if a larger pool_size fits."
    return f"Set the engine's pool_size to {threads}, as in SQLALCHEMY_ENGINE_OPTIONS, or use fewer threads."


def check_connection_limits(deployment: Deployment) -> Iterator[Finding | SkippedCheck]:
    """Warn if the workers can open more connections than a database allows."""
    if deployment.reads_data:
        from .connection_limits import find_exceeded_limits  # imports SQLAlchemy

        yield from find_exceeded_limits(deployment)


def check_served_queues(deployment: Deployment) -> Iterator[Finding]:
    """Warn about the queues that jobs use, but that no pool serves, or that a plain worker does not."""
    for name, plan in deployment.plans.items():
        if plan.is_plain or (plan.pools and plan.has_all_pools):
            yield from _find_unserved_queues(deployment.bind(name), plan.pools)


def check_remote_queues(deployment: Deployment) -> Iterator[Finding]:
    """Warn about the remote tasks that share a queue with this app's own jobs."""
    for name in deployment.connections:
        uses = list_queue_uses(deployment.state, deployment.state.config.connection(name))
        local_queues = {use.queue for use in uses if not use.is_remote}
        shared = {use.queue: use.job for use in uses if use.is_remote and use.queue in local_queues}
        for queue, job in shared.items():
            problem = (
                f"The remote task {job} shares queue {queue} with this app's own jobs. This app's workers delay it, "
                "and the other service's workers fail the jobs that they do not know."
            )
            yield Finding("queue", problem, "Give the remote task a queue of its own.", job, name)


def check_served_connections(deployment: Deployment) -> Iterator[Finding]:
    """Warn about the connections that jobs use, but `serve` does not serve."""
    for name in deployment.state.job_connections() if deployment.is_under_serve else ():
        uses = list_queue_uses(deployment.state, deployment.state.config.connection(name))
        if name not in deployment.connections and not all(use.is_remote for use in uses):
            problem = f"Jobs use the connection {name}, which `flask jobs serve` does not serve."
            yield Finding("connection", problem, "Run `flask jobs work` beside it.", name, name)


def _compare_with_grace(deployment: Deployment, limits: Mapping[str, float | None]) -> Iterator[Finding]:
    for found in check_timeouts(None, limits, retry_after=0, renew=True, grace=deployment.grace):
        subject = found.job if found.job in deployment.state.registry.jobs() else found.setting
        yield Finding("timeout", found.problem, found.advice, subject)
    unlimited = [name for name, limit in limits.items() if limit == 0]
    if unlimited and not deployment.is_grace_explicit:
        name = unlimited[0]
        problem = (
            f"{name} has no time limit, but a shutdown interrupts running jobs after {deployment.grace:g} s, and they "
            "restart from their last checkpoint or from the beginning."
        )
        advice = f"Give workers a --grace that lets them finish, or --grace {deployment.grace:g} if that is intended."
        yield Finding("timeout", problem, advice, name if name in deployment.state.registry.jobs() else "--grace")


def _find_unserved_queues(bound: BoundConnection, pools: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    """Yield warnings that list the connection's jobs whose queue none of these pools serves, scheduled jobs first.

    Without pools, only the connection's own queue is served.
    """
    registry = bound.state.registry
    queues = {pool["name"]: pool["queues"] for pool in pools}
    queues = queues or {bound.name: [bound.settings.queue]}
    schedules = registry.schedules.by_name.values()
    # The job behind a `for_each` shares the queue of the rows' job, unless that one is remote.
    scheduled = {registry.name_of(each.job_class) for each in schedules}
    scheduled |= {registry.name_of(each.kind) for each in schedules if each.job_class in registry.local_jobs().values()}
    unserved: dict[tuple[str, str], list[str]] = {}
    for use in dict.fromkeys(list_queue_uses(bound.state, bound.settings)):
        if use.is_remote or find_owners(use.queue, queues):
            continue
        if use.is_scheduled:
            unserved.setdefault(("scheduled job", use.queue), []).append(use.job)
        elif use.job not in scheduled:  # it may get a queue at dispatch, so the warning can be a false alarm
            unserved.setdefault(("job", use.queue), []).append(use.job)
    if pools:
        reason = f"no pool of connection {bound.name} serves"
        advice = "Add the queue to a pool in JOBS_POOLS."
    else:
        used = ",".join(dict.fromkeys([bound.settings.queue, *(queue for _, queue in unserved)]))
        reason = "this worker does not serve"
        advice = f"Pass --queue {used}, or --queue {bound.settings.queue} if other workers serve the rest."
    for (noun, queue), (first, *others) in unserved.items():
        problem = f"The {noun} {first} uses queue {queue}, which {reason}."
        if others:
            problem += f" Other {noun}s on this queue: {', '.join(others)}."
        may_be_unused = noun == "job" and queue == bound.settings.queue
        yield Finding("queue", problem, f"{advice} {_SILENCE_ADVICE}" if may_be_unused else advice, first, bound.name)
