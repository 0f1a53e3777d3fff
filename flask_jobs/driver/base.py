"""`Driver`, which every job store implements, and the constants of the interface."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from typing import ClassVar

from .envelope import Exchange, Popped, Reservation, Room, Settled, Settlement
from .pushes import Push, Pushed
from .stored import Sizes

PORTION = 1_000
"""The maximum number of jobs in one atomic step of `push` or a bulk operation, even with a higher `limit`."""

UNFINISHED_RECORD = 7 * 86_400.0
"""Seconds from the first claim or the latest checkpoint until a record is due for deletion."""

POSTPONE_RECORD = 3_600.0
"""Seconds by which the deletion of a record is postponed while it is still needed."""

ContextFactory = Callable[[], AbstractContextManager[object]]


class Driver(ABC):
    """Stores envelopes, reserves them for workers, and settles them. Safe to call from several threads."""

    runs_inline: ClassVar[bool] = False
    """Whether pushed jobs run at once in the pushing process, so that no worker is needed (see `RunsInline`)."""

    durable: ClassVar[bool] = True
    """Whether stored jobs outlive the process. Such jobs must be signed."""

    @abstractmethod
    def push(self, pushes: Sequence[Push]) -> list[Pushed]:
        """Store the jobs, deduplicated by id, and return when they are stored.

        Jobs are stored in chunks of `PORTION`, each chunk atomically (on SQL one transaction holds all of them). An id
        that was used within the connection's `remember_ids` is not stored again, even if that job has ended. Such a job
        may still be reported as stored, unless the push `is_named`.
        """

    @abstractmethod
    def pop(self, queues: Sequence[str], token: str, room: Room) -> Popped:
        """Reserve due jobs in one atomic step, by the priority of their queues. Never blocks.

        The caller chooses a new `token` for each pop, and can `recover` the jobs of a lost reply with that token. A pop
        first reclaims jobs whose leases have expired, in bounded chunks. A job that was popped alone keeps the attempt
        counted. Jobs that were popped together get the attempt back, count one interruption, and are only popped alone
        from then on.
        """

    @abstractmethod
    def settle(self, settlements: Sequence[Settlement]) -> Settled:
        """Settle reservations, each atomically, and report the stale settlements.

        What follows from a settlement (the next job of a chain, a callback of a batch) is stored in the same step. A
        settlement that was applied before is reported as applied again, and nothing follows from it a second time.
        """

    def exchange(self, settlements: Sequence[Settlement], queues: Sequence[str], token: str, room: Room) -> Exchange:
        """Settle, then pop; in one round trip or one transaction where the store can."""
        settled = self.settle(settlements)
        return Exchange(settled, self.pop(queues, token, room))

    @abstractmethod
    def recover(self, token: str, keep: Collection[str] = ()) -> int:
        """Requeue the jobs still reserved under this token at the front, and refund their attempts.

        Jobs whose ids are in `keep` stay reserved. Returns how many jobs were requeued.
        """

    @abstractmethod
    def held(self, token: str) -> list[Reservation]:
        """Return the reservations that the pop with this token still holds, in the order of the pop or last renewal.

        Each reservation is the one that the pop gave, with the store's current time as `now`. A reservation with an
        expired lease is included until another pop reclaims the job. Changes nothing.
        """

    @abstractmethod
    def wait(self, queues: Sequence[str], *, timeout: float, stopping: Callable[[], bool]) -> None:
        """Return when these queues may have due jobs, after `timeout` seconds, or soon after `stopping()` is true."""

    @abstractmethod
    def size(self, queue: str) -> Sizes:
        """Count the queue's jobs by their state. A job whose lease has expired is ready (see `State`)."""

    def prepare(self) -> None:
        """Get the store ready for a worker or an operator: tables, modes, checks. Safe to repeat."""

    def problems(self) -> list[str]:
        """Return a message for each problem with the store, including how to fix it.

        Changes nothing. `flask jobs check` and `flask jobs status` show the messages.
        """
        return []

    def close(self) -> None:
        """Close the connections that the driver opened itself. They reopen on next use."""

    def close_idle(self) -> None:
        """Like `close`, but safe while other threads use the driver. Called when the app's engine is disposed."""
