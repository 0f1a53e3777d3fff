"""Checks that this code can take over the jobs that are already queued."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import copy_context

from ...app_state import AppState, BoundConnection
from ...driver import Driver, Inspectable
from ...driver.envelope import Envelope
from ...errors import (
    MalformedEnvelope,
    NewerVersion,
    UnknownJob,
    UnrebuildableJob,
)
from ...job import Job, TaskJob
from ...job.fields import advice_on_missing_field
from ...middleware import ConcurrencyLimit
from ...serializer.codec import Reference
from ..findings import Finding
from ..jobs.stored_middleware import describe_circuits, read_middleware
from .deployment import Deployment, SkippedCheck

_PAGE = 20

_SEARCHED_JOBS = 1_000
"""How many of each queue's oldest jobs are checked."""

_SAMPLED_JOBS = 20
"""How many jobs of each alias are rebuilt with their rows, to see their middleware."""

_RENAME_ADVICE = (
    "The two names do not share such a key, so jobs may run twice or at the same time. Follow 'Renaming a job' in the "
    "deployment guide."
)


def check_names(deployment: Deployment) -> Iterator[Finding | SkippedCheck]:
    """Check that a class is registered for each stored job."""
    return _report(deployment, "name", _find_unknown_name)


def check_arguments(deployment: Deployment) -> Iterator[Finding | SkippedCheck]:
    """Check that the stored arguments fit each job's class."""
    return _report(deployment, "arguments", _find_misfit)


def check_doubtful_jobs(deployment: Deployment) -> Iterator[Finding | SkippedCheck]:
    """Warn about jobs that lack an attribute of their class, or that only another deployment can read."""
    return _report(deployment, "arguments", _find_doubt)


def check_renamed_jobs(deployment: Deployment) -> Iterator[Finding | SkippedCheck]:
    """Warn about jobs that are stored under an alias, if a key of theirs contains the job's name."""
    state = deployment.state

    def check(bound: BoundConnection) -> Iterator[Finding]:
        for alias, envelopes in _group_by_alias(state, bound.driver).items():
            name = state.registry.name_of(state.registry.job_class(alias))
            if keys := _find_named_keys(state, name, envelopes):
                problem = (
                    f"{_count(len(envelopes))} stored as {alias!r} in connection {bound.name}. That is an alias of "
                    f"{name}, and the name is part of its {' and its '.join(keys)}."
                )
                yield Finding("name", problem, _RENAME_ADVICE, alias, bound.name)

    if deployment.reads_data:
        yield from deployment.check_each_store(check)


def _report(
    deployment: Deployment, kind: str, find_fault: Callable[[AppState, Envelope], tuple[str, str] | None]
) -> Iterator[Finding | SkippedCheck]:
    """Yield a finding for each queue, job name and fault. A fault is a problem and its advice."""

    def check(bound: BoundConnection) -> Iterator[Finding]:
        faults = Counter((job.queue, job.name, find_fault(deployment.state, job)) for job in _read_jobs(bound.driver))
        for (queue, name, fault), count in faults.items():
            if fault is not None:
                problem = f"{_count(count)} stored as {name!r} in queue {queue} of connection {bound.name}: {fault[0]}"
                yield Finding(kind, problem, fault[1], name, bound.name)

    if deployment.reads_data:
        yield from deployment.check_each_store(check)


def _count(jobs: int) -> str:
    return "1 job is" if jobs == 1 else f"{jobs:,} jobs are"


def _read_jobs(driver: Driver) -> Iterator[Envelope]:
    if not isinstance(driver, Inspectable):
        return
    for queue in driver.queues():
        after = None
        left = _SEARCHED_JOBS
        while left > 0 and (page := driver.jobs(queue, after=after, limit=_PAGE)):
            yield from (job.envelope for job in page)
            after = page[-1].envelope.id
            left = left - len(page)


def _group_by_alias(state: AppState, driver: Driver) -> dict[str, list[Envelope]]:
    names = state.registry.jobs()
    groups: dict[str, list[Envelope]] = defaultdict(list)
    for envelope in _read_jobs(driver):
        if envelope.name not in names and _find_unknown_name(state, envelope) is None:
            groups[envelope.name].append(envelope)
    return groups


def _find_named_keys(state: AppState, name: str, envelopes: Sequence[Envelope]) -> list[str]:
    """Return the kinds of keys that these jobs of one alias do not share with jobs of the registered name."""
    alias = envelopes[0].name
    layers = [layer for envelope in envelopes[:_SAMPLED_JOBS] for layer in read_middleware(state, envelope)]
    locks = [layer for layer in layers if isinstance(layer, ConcurrencyLimit)]
    keys = []
    if any(envelope.ties is not None and envelope.ties.key is not None for envelope in envelopes):
        keys.append("unique key")
    if any(_has_named_key(lock, name, alias) for lock in locks):
        keys.append("lock key")
    if describe_circuits(layers, name) != describe_circuits(layers, alias):
        keys.append("circuit key")
    return keys


def _has_named_key(lock: ConcurrencyLimit, name: str, alias: str) -> bool:
    try:
        return lock.lock_key(name) != lock.lock_key(alias)
    except Exception:  # the method of a subclass may work only in a worker
        return True


def _find_unknown_name(state: AppState, envelope: Envelope) -> tuple[str, str] | None:
    try:
        state.registry.job_class(envelope.name)
    except UnknownJob:
        advice = f"Register the class with aliases=[{envelope.name!r}], or delete the jobs with `flask jobs cancel`."
        return "no class has this name.", advice
    return None


def _find_misfit(state: AppState, envelope: Envelope) -> tuple[str, str] | None:
    error = _rebuild(state, envelope)
    if not isinstance(error, UnrebuildableJob) or isinstance(error, NewerVersion | UnknownJob):
        return None
    return str(error), "They will fail unless you undo that change, or migrate them with an upcaster."


def _find_doubt(state: AppState, envelope: Envelope) -> tuple[str, str] | None:
    job = _rebuild(state, envelope)
    if isinstance(job, MalformedEnvelope | NewerVersion):
        return str(job), ""
    if not isinstance(job, Job) or isinstance(job, TaskJob):
        return None
    # A parameter whose name the constructor also uses as an attribute is probably stored, as in `self.order = order`.
    cls = type(job)
    for name in getattr(getattr(cls.__init__, "__code__", None), "co_names", ()):
        is_missing = name not in dir(job)
        if is_missing and (advice := advice_on_missing_field(cls, envelope.name, name)):
            return f"the attribute {name!r} is missing.", advice
    return None


def _rebuild(state: AppState, envelope: Envelope) -> Job | Exception:
    """Return the job, or the error of rebuilding it. Rows are loaded only if an upcaster or codec needs them."""

    def skip_rows(references: Collection[Reference]) -> Mapping[Reference, object]:
        return {reference: state.registry.model_named(reference.model) for reference in references}

    with suppress(Exception):
        return state.serializer.decode(envelope, skip_rows)
    try:
        with state.isolated_context():
            return copy_context().run(state.serializer.decode, envelope, restores=True)
    except Exception as error:  # the app's code and its database may raise anything
        return error
