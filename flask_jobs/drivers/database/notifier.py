"""Wakes workers that are waiting for jobs on PostgreSQL. On other servers, workers poll."""

from __future__ import annotations

import json
from collections.abc import Collection
from math import inf

from ... import clock
from .compiler import Compiler
from .servers.dialect import Parameters, Statement
from .servers.postgresql.dialect import CHANNEL, Postgresql, text_statement
from .statements import OwnTransaction, Transaction

NOTIFY_INTERVAL = 0.003
"""Minimum seconds between notifications for a queue. A woken worker polls again after this interval."""


class QueueNotifier:
    """Wakes workers with NOTIFY, unless their queue is paused. A no-op on other servers or with `notify=False`.

    NOTIFY holds a server-wide lock until its transaction ends. In the transaction that writes jobs and flushes to disk,
    the lock would serialize all commits, including the app's. NOTIFY is therefore sent after that commit, in a separate
    transaction that does not flush.
    """

    def __init__(self, compile_: Compiler, *, notify: bool) -> None:
        self.is_active = notify and isinstance(compile_.dialect, Postgresql)
        self._woken_at: dict[str, float] = {}
        self._notify = text_statement(_NOTIFY, local_clock=compile_.local_clock)

    def wake_after_commit(self, transaction: Transaction, queues: Collection[str]) -> None:
        """Wake the workers of these queues after the commit. Does nothing for an app transaction."""
        if self.is_active and isinstance(transaction, OwnTransaction):
            transaction.queues_to_wake.update(queues)

    def queues_to_notify(self, queues: Collection[str]) -> list[str]:
        """Return the queues that have not been notified in the last `NOTIFY_INTERVAL` seconds.

        Workers on recently notified queues will poll again anyway.
        """
        if not (self.is_active and queues):
            return []
        now = clock.monotonic()
        queues_due = [queue for queue in queues if now - self._woken_at.get(queue, -inf) > NOTIFY_INTERVAL]
        self._woken_at.update(dict.fromkeys(queues_due, now))
        return queues_due

    def notification(self, queues: Collection[str]) -> tuple[Statement, Parameters]:
        """Return the statement that wakes the workers of these queues. It commits without a disk flush."""
        return self._notify, {"queues": json.dumps(sorted(queues))}


_NOTIFY = f"""
SELECT pg_notify('{CHANNEL}', q.queue), set_config('synchronous_commit', 'off', true)
FROM json_array_elements_text(%(queues)s::json) AS q(queue)
WHERE NOT EXISTS (
    SELECT FROM flask_jobs_paused p WHERE p.queue = q.queue AND (p.until IS NULL OR p.until > {{now}})
)
"""
