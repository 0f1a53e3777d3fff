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
"""The chunk size: the most jobs that `push` or a bulk operation processes atomically, regardless of `limit`."""

UNFINISHED_RECORD = 7 * 86_400.0
"""How long a job's record is retained after its first claim or latest checkpoint, in seconds."""

POSTPONE_RECORD = 3_600.0
"""How long to postpone deleting a job's record that is still needed, in seconds."""

ContextFactory = Callable[[], AbstractContextManager[object]]


class Driver(ABC):
    """Stores envelopes, reserves them for workers, and settles them. Safe to call from several threads."""

    runs_inline: ClassVar[bool] = False
    """Whether jobs run immediately in the process that pushes them, without a worker (see `RunsInline`)."""

    durable: ClassVar[bool] = True
    """Whether stored jobs outlive the process. If so, they must be signed."""

    @abstractmethod
    def push(self, pushes: Sequence[Push]) -> list[Pushed]:
        """Store the jobs, deduplicated by id, and block until they are stored.

        Jobs are stored in atomic chunks of `PORTION` (SQL stores use one transaction for all chunks). Ids are
        deduplicated for the connection's `remember_ids` period, even after the job has finished. A duplicate may still
        be reported as stored, unless the push sets `is_named`.
        """

    @abstractmethod
    def pop(self, queues: Sequence[str], token: str, room: Room) -> Popped:
        """Reserve due jobs in one atomic step, in queue priority order. Never blocks.

        The caller passes a new `token` to each pop, and can use it to `recover` the jobs if the reply is lost. A pop
        first reclaims jobs with expired leases, in bounded chunks. If a reclaimed job was popped alone, its attempt
        still counts. If it was popped with other jobs, the attempt counts as an interruption instead, and the job is
        popped alone from then on.
        """

    @abstractmethod
    def settle(self, settlements: Sequence[Settlement]) -> Settled:
        """Apply each settlement (ack, release or fail) atomically, and report the stale ones.

        Follow-up jobs (the next job of a chain, a batch callback) are stored in the same step. Settling is idempotent:
        a repeated settlement is reported as applied, and stores no further follow-up jobs.
        """

    def exchange(self, settlements: Sequence[Settlement], queues: Sequence[str], token: str, room: Room) -> Exchange:
        """Settle, then pop. Uses one round trip or transaction if the store supports it."""
        settled = self.settle(settlements)
        return Exchange(settled, self.pop(queues, token, room))

    @abstractmethod
    def recover(self, token: str, keep: Collection[str] = ()) -> int:
        """Move the jobs still reserved under this token to the front of their queues, without counting the attempt.

        Jobs whose ids are in `keep` stay reserved. Returns how many jobs were requeued.
        """

    @abstractmethod
    def held(self, token: str) -> list[Reservation]:
        """Return the reservations still held under this token, in the order of the pop or last renewal.

        These are the reservations that the pop returned, with `now` set to the store's current time. A reservation with
        an expired lease is included until another pop reclaims the job. This call is read-only.
        """

    @abstractmethod
    def wait(self, queues: Sequence[str], *, timeout: float, stopping: Callable[[], bool]) -> None:
        """Block until these queues may have due jobs or `timeout` expires. Returns soon after `stopping()` is true."""

    @abstractmethod
    def size(self, queue: str) -> Sizes:
        """Count the queue's jobs by their state. A job whose lease has expired is ready (see `State`)."""

    def prepare(self) -> None:
        """Prepare the store for a worker or an operator: create tables, set modes and run checks. Idempotent."""

    def problems(self) -> list[str]:
        """Return a message for each problem with the store, including how to fix it.

        Read-only. `flask jobs check` and `flask jobs status` show the messages.
        """
        return []

    def close(self) -> None:
        """Close the connections that the driver opened itself. They reopen on next use."""

    def close_idle(self) -> None:
        """Like `close`, but safe while other threads use the driver. Called when the app's engine is disposed."""
