"""Failed jobs in Redis: listing, retrying and deleting."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

from ...driver import PORTION
from ...driver.causes import cause_of
from ...driver.envelope import Envelope, Hook
from ...driver.operator_capabilities import GroupsFailedJobs, RetriesInPlace, SpreadsRetries
from ...driver.stored import FailedJob, FailureCause
from ...driver.validation import queue_name
from ..transitions import key_held
from .client import Server
from .scripts import KeyNames, Scripts
from .values import decoded, failed_job

# Smaller than the usual chunk size, because each failed job includes a traceback.
_GROUP_CHUNK_SIZE = 200


class RedisFailedJobs(GroupsFailedJobs, RetriesInPlace, SpreadsRetries):
    """Keeps failed jobs until they are retried or deleted."""

    _server: Server
    _scripts: Scripts
    _keys: KeyNames

    def failed(
        self,
        *,
        queue: str | None = None,
        name: str | None = None,
        cause: str | None = None,
        before: int | None = None,
        limit: int = 50,
    ) -> list[FailedJob]:
        """Return a page of failed jobs, newest first."""
        high = "+inf" if before is None else f"({before}"
        found = self._matching(queue, name, cause, high=high, limit=limit, records=True)
        return [failed_job(*each) for each in found]

    def find_failed(self, job_id: str) -> FailedJob | None:
        """Return the failed job with this id, or None."""
        record = self._server.run("HGET", self._keys.key("failed"), job_id)
        return None if record is None else failed_job(job_id.encode(), record)

    def count_failed(self, *, queue: str | None = None, name: str | None = None, cause: str | None = None) -> int:
        """Count failed jobs."""
        filters = {"queue": None if queue is None else queue_name(queue), "name": name, "cause": cause}
        indexes = [f"failed:{kind}:{value}" for kind, value in filters.items() if value is not None]
        if len(indexes) > 1:  # each index covers a single filter
            return sum(1 for _ in self._matching(queue, name, cause, limit=None))
        return int(self._server.run("ZCARD", self._keys.key(indexes[0] if indexes else "failed:all")))

    def group_failed(self, *, limit: int = PORTION) -> int:
        """Assign causes to a chunk of the failed jobs that have none yet. Returns the number of jobs updated."""
        grouped = self._server.run("GET", self._keys.key("failed:grouped")) or b"0"
        chunk_size = min(limit, _GROUP_CHUNK_SIZE)
        low = f"({decoded(grouped)}"
        found = self._matching(None, None, low=low, limit=chunk_size, ascending=True, records=True)
        jobs = [failed_job(*each) for each in found]
        if jobs:
            pairs = [part for job in jobs for part in (job.envelope.id, cause_of(job.name, job.error))]
            self._scripts.run("set_causes", jobs[-1].position, len(jobs), *pairs)
        return len(jobs)

    def causes(self, *, limit: int = 50) -> list[FailureCause]:
        """Return the failure causes, most recent first."""
        return [_failure_cause(*found) for found in self._scripts.run("causes", limit)]

    def newest_failed(self) -> int:
        """Return the `position` of the newest failed job, or 0 if there is none."""
        # Use a script, because a direct command would return scores in a type that depends on the protocol version.
        newest, _ = self._scripts.run("failed", "", "", "", "", "-inf", "+inf", "1", 1, "")
        return int(newest or 0)

    def retry(self, job_id: str, new_id: str, *, body: str | None = None) -> bool:
        """Requeue the failed job under `new_id`, in one script."""
        done, held = self._scripts.run("retry", "", "", body or "", 1, job_id, new_id)
        if held and (failed := self.find_failed(job_id)) is not None:
            raise key_held(failed.envelope, decoded(held[1]))
        return bool(done)

    def retry_many(
        self,
        new_id: Callable[[], str],
        *,
        upto: int,
        queue: str | None = None,
        name: str | None = None,
        cause: str | None = None,
        limit: int = PORTION,
        delay: float = 0.0,
        every: float = 0.0,
    ) -> list[tuple[str, str]]:
        """Retry the oldest failed jobs up to position `upto`. They are found via an index and moved in one script."""
        times = (repr(float(delay)), repr(float(every))) if delay or every else ("", "")
        for old in self._oldest(queue, name, cause, high=str(upto), limit=limit):
            pairs = [(job_id, new_id()) for job_id in old]
            done, _ = self._scripts.run("retry", *times, "", len(pairs), *[part for pair in pairs for part in pair])
            if done:
                return [pairs[number] for number in done]
            # These jobs were retried concurrently, or other jobs hold their unique keys. Try the next chunk.
        return []

    def forget(self, job_id: str) -> bool:
        """Delete the failed job. Returns whether it existed."""
        return bool(self._scripts.run("forget", "", "", 1, job_id))

    def forget_replaced(self, job: FailedJob, replacement: Envelope) -> bool:
        """Like `forget`, but record that the job was retried as `replacement`, which is already stored."""
        return bool(self._scripts.run("forget", "", replacement.id, 1, job.envelope.id))

    def flush_job(self, job_id: str) -> bool:
        """Delete the failed job and the `then` callback of its batch. Return whether the job existed."""
        return bool(self._scripts.run("forget", "1", "", 1, job_id))

    def flush(
        self,
        *,
        older_than: float | None = None,
        queue: str | None = None,
        cause: str | None = None,
        limit: int = PORTION,
    ) -> int:
        """Delete up to `limit` failed jobs. They are found via an index and deleted in one script."""
        until = None if older_than is None else self._scripts.now() - older_than
        for old in self._oldest(queue, None, cause, until=until, limit=limit):
            forgotten = int(self._scripts.run("forget", "1", "", len(old), *old))
            if forgotten:
                return forgotten
        return 0

    def note_hook(self, job_id: str, hook: Hook) -> None:
        """Record the result of the job's `failed()` method."""
        self._scripts.run("note_hook", job_id, hook.value)

    def _oldest(
        self,
        queue: str | None,
        name: str | None,
        cause: str | None,
        *,
        limit: int,
        high: str = "+inf",
        until: float | None = None,
    ) -> Iterator[list[str]]:
        """Yield the ids of matching failed jobs, oldest first, in chunks of at most `limit`."""
        chunk_size = min(limit, PORTION)
        found = self._matching(queue, name, cause, high=high, until=until, limit=None, ascending=True)
        while chunk := [job_id.decode() for job_id, *_ in islice(found, chunk_size)]:
            yield chunk

    def _matching(
        self,
        queue: str | None,
        name: str | None,
        cause: str | None = None,
        *,
        limit: int | None,
        low: str = "-inf",
        high: str = "+inf",
        until: float | None = None,
        ascending: bool = False,
        records: bool = False,
    ) -> Iterator[Any]:
        """Yield up to `limit` failed jobs, sorted by position, reading them in chunks."""
        found = 0
        of_queue = "" if queue is None else queue_name(queue)
        filters = [of_queue, name or "", cause or "", "" if until is None else repr(until)]
        while limit is None or found < limit:
            chunk_size = PORTION if limit is None else min(PORTION, limit - found)
            flags = ["" if ascending else "1", chunk_size, "1" if records else ""]
            last, chunk = self._scripts.run("failed", *filters, low, high, *flags)
            yield from chunk
            found += len(chunk)
            if not last:
                return
            low, high = (f"({int(last)}", high) if ascending else (low, f"({int(last)}")


def _failure_cause(key: bytes, count: int, first_at: bytes, last_id: bytes, record: bytes) -> FailureCause:
    last = failed_job(last_id, record)
    return FailureCause(
        key=decoded(key),
        name=last.name,
        count=count,
        first_at=float(first_at),
        last_at=last.failed_at,
        last_id=last.envelope.id,
        error=last.error,
    )
