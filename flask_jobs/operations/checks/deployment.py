"""What is checked: an app, and the workers that will run its jobs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from ...app_state import AppState, BoundConnection
from ...errors import (
    ConfigurationError,
    ConnectionLost,
    JobsError,
)
from ...worker.settings import WorkSettings
from ..findings import Finding
from ..health.availability import find_problems


class WorkerPlan(NamedTuple):
    """The workers of one connection. `pools` are its parsed `JOBS_POOLS`, and `settings` has one entry per pool.

    `is_plain` means that they were started with neither pools nor `--queue`.
    """

    settings: Sequence[WorkSettings]
    pools: Sequence[Mapping[str, Any]]
    has_all_pools: bool = True
    is_plain: bool = False


class SkippedCheck(NamedTuple):
    """What a check yields for a connection or database that it could not examine."""

    target: str


@dataclass
class Deployment:
    """An app and its workers.

    - `plans`: the workers of each connection. `refusals` says why those of other connections would not start.
    - `timeout`: the workers' `--timeout`, if it was passed to `check`.
    - `uses_stores`: whether checks may connect to the stores.
    - `is_starting`: workers are starting, and must not wait for checks that read jobs or the app's tables.
    - `is_under_serve`: the workers belong to `flask jobs serve`, which is usually an app's only command.
    """

    state: AppState
    connections: Sequence[str]
    plans: Mapping[str, WorkerPlan]
    grace: float
    is_grace_explicit: bool
    refusals: Sequence[str] = ()
    timeout: float | None = None
    uses_stores: bool = True
    is_starting: bool = False
    is_under_serve: bool = False
    _unreachable: set[str] = field(default_factory=set, init=False)

    @property
    def reads_data(self) -> bool:
        """Whether checks may read queued jobs and the app's tables."""
        return self.uses_stores and not self.is_starting

    def bind(self, connection: str) -> BoundConnection:
        """Return the connection with its driver. Raises `ConfigurationError` if it cannot be used."""
        driver = self.state.connections.driver(connection)
        self.state.resources.serializer_for(driver)
        return BoundConnection(self.state, self.state.connections.settings(connection), driver)

    @cached_property
    def configured(self) -> list[BoundConnection]:
        """The connections whose settings are valid."""
        found = []
        for name in self.connections:
            with suppress(ConfigurationError):
                found.append(self.bind(name))
        return found

    @cached_property
    def store_problems(self) -> dict[str, list[Finding]]:
        """The problems of each store that may be used."""
        stores = [bound for bound in self.configured if self.uses_stores and not bound.driver.runs_inline]
        return {bound.name: self._check_store(bound) for bound in stores}

    def check_each_store(
        self,
        check: Callable[[BoundConnection], Iterable[Finding]],
        where: Callable[[BoundConnection], bool] | None = None,
    ) -> Iterator[Finding | SkippedCheck]:
        """Run a check on each store that responds, even if it has other problems."""
        if self.uses_stores and where is None:
            valid = {bound.name for bound in self.configured}
            yield from (SkippedCheck(f"connection {name}") for name in self.connections if name not in valid)
        for bound in filter(where, (each for each in self.configured if each.name in self.store_problems)):
            if bound.name in self._unreachable:
                yield SkippedCheck(f"connection {bound.name}")
                continue
            try:
                yield from check(bound)
            except JobsError as error:
                yield SkippedCheck(f"connection {bound.name}")
                if not self.store_problems[bound.name]:  # which would be the likely cause
                    yield Finding("store", str(error), connection=bound.name)

    def _check_store(self, bound: BoundConnection) -> list[Finding]:
        try:
            return find_problems(bound.name, bound.driver)
        except ConnectionLost as error:
            self._unreachable.add(bound.name)
            return [Finding("store", str(error), connection=bound.name)]
