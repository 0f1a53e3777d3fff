from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from flask_jobs import Job, current_job
from tests.support.apps import InProcessShop, note
from tests.support.stores import QUEUED, STORES
from tests.support.tiers import first_then


class Step(Job):
    """Records its word, fails the first `failures` attempts, and then fails, deletes or releases as `does`
    specifies.
    """

    backoff = 0
    max_attempts = 1

    def __init__(self, word: str, does: str = "", failures: int = 0) -> None:
        self.word = word
        self.does = does
        self.failures = failures

    def handle(self) -> None:
        note(self.word)
        if current_job.attempt <= self.failures:
            raise ValueError(self.word)
        if self.does == "fail":
            raise ValueError(self.word)
        if self.does == "delete":
            current_job.delete()
        if self.does == "release" and current_job.attempt < 3:
            current_job.release()


class Once(Job):
    """Unique per word."""

    unique = True
    max_attempts = 1

    def __init__(self, word: str, does: str = "") -> None:
        self.word = word
        self.does = does

    def unique_id(self) -> str:
        return self.word

    def handle(self) -> None:
        note(self.word)
        if self.does == "fail":
            raise ValueError(self.word)


class UntilRunning(Once):
    """Unique only until it starts running."""

    unique = "until_processing"


JOBS = {"step": Step, "once": Once, "until-running": UntilRunning}


class Stage:
    """A test app bound to one kind of connection, with helpers to dispatch and run jobs on it."""

    def __init__(self, shop: InProcessShop, kind: str, enter: Callable[[Any], Any]) -> None:
        self.shop = shop
        self.kind = kind
        self.connection = kind if kind in ("sync", "redis") else "database"
        self.queue = enter(shop.jobs.fake()) if kind == "fake" else None
        for name, cls in JOBS.items():
            shop.jobs.register(name)(cls)

    @property
    def driver(self) -> Any:
        return self.shop.jobs.driver(self.connection)

    @property
    def noted(self) -> list[str]:
        return self.shop.noted

    def dispatch(self, job: Job, **options: Any) -> Any:
        return self._call(self.shop.jobs.dispatch, job, **options)

    def chain(self, jobs: Iterable[Job], **options: Any) -> Any:
        return self._call(self.shop.jobs.chain, jobs, **options)

    def batch(self, jobs: Iterable[Job], **options: Any) -> Any:
        return self._call(self.shop.jobs.batch, jobs, **options)

    def work(self) -> None:
        """Run all due jobs on the `default` and `mail` queues."""
        if self.queue is not None:
            self.queue.drain()
        elif self.kind != "sync":
            self.shop.work(self.connection, queues=("default", "mail"))

    def _call(self, call: Callable[..., Any], jobs: Any, **options: Any) -> Any:
        try:
            return call(jobs, connection=self.connection, **options)
        except ValueError:  # a sync connection raises the job's error from the dispatch call
            assert self.kind == "sync"
            return None


def open_stage(request: pytest.FixtureRequest, stack: ExitStack) -> Stage:
    """Return a `Stage` for the fixture's parameter, inside an app context."""
    kind = request.param
    shop = request.getfixturevalue("open_store")(store=kind if kind in STORES else "sqlite", TESTING=False)
    return Stage(shop, kind, stack.enter_context)


@pytest.fixture(params=first_then(pytest.mark.ci, [*QUEUED, "sync"]))
def stage(request: pytest.FixtureRequest) -> Iterator[Stage]:
    with ExitStack() as stack:
        yield open_stage(request, stack)


@pytest.fixture(params=first_then(pytest.mark.ci, QUEUED))
def queued(request: pytest.FixtureRequest) -> Iterator[Stage]:
    """Like `stage`, but only for connections that queue jobs."""
    with ExitStack() as stack:
        yield open_stage(request, stack)
