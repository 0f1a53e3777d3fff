"""Inspecting, canceling, clearing and pausing in Redis."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, cast

from ...driver import PORTION, Clearable, Pausable
from ...driver.envelope import Envelope
from ...driver.operator_capabilities import (
    FindsStoppedPartitions,
    JobState,
    ListsInOrder,
    MeasuresQueues,
    Promotable,
    RemembersEnds,
    ReportsJobStates,
)
from ...driver.stored import Levels, Sizes, State, StoppedPartition, StoredJob
from ...driver.validation import queue_name
from ...driver.validation import seconds as length
from ...errors import InvalidArgument
from .client import Server
from .scripts import SEPARATOR, WAITING_LISTS, WAITING_PREFIX, KeyNames, Scripts
from .values import decoded, stored_job

_RANGES = {
    None: "1234567",
    State.RESERVED: "1",
    State.READY: "2345",
    State.DELAYED: "6",
    State.WAITING: "7",
}
"""The ranges of `list_jobs.lua` that have the jobs of a state."""

# Redis looks for each job in the list of its queue, which takes long in a long queue.
_CANCELLED_AT_ONCE = 100


class RedisOperators(
    FindsStoppedPartitions,
    ReportsJobStates,
    MeasuresQueues,
    ListsInOrder,
    RemembersEnds,
    Promotable,
    Clearable,
    Pausable,
):
    """Lists queues and jobs, deletes waiting jobs, and pauses queues."""

    counts_all = True

    _server: Server
    _scripts: Scripts
    _keys: KeyNames

    def queues(self) -> list[str]:
        """Return the sorted names of all queues that hold a job or are paused."""
        names = self._known_queues()
        used: set[str] = set()
        for start in range(0, max(len(names), 1), PORTION):
            portion = names[start : start + PORTION]
            used.update(decoded(name) for name in self._scripts.run("queues", len(portion), *portion))
        return sorted(used)

    def levels(self, queue: str, *, upto: int) -> Levels:
        """Count the jobs of a queue, which takes Redis no longer for many, and find the oldest due one."""
        return self.levels_of([queue], upto=upto)[queue]

    def levels_of(self, queues: Collection[str], *, upto: int) -> Mapping[str, Levels]:
        """Do the same for several queues, many in one step."""
        names, levels = [*map(queue_name, queues)], dict[str, Levels]()
        for start in range(0, len(names), PORTION):
            portion = names[start : start + PORTION]
            found = self._scripts.run("levels", len(portion), *portion)
            levels |= {
                name: Levels(Sizes(*sizes), float(oldest)) for name, (sizes, oldest) in zip(portion, found, strict=True)
            }
        return levels

    def ended_at(self, job_id: str) -> float | None:
        """Return when the job with this id ended, or None."""
        found = self._scripts.run("ended_at", job_id)
        return float(found) if found else None

    def was_cancelled(self, job_id: str) -> bool:
        """Whether the id is remembered as that of a cancelled or cleared job."""
        return bool(self._scripts.run("was_cancelled", job_id))

    def jobs(
        self, queue: str, *, state: State | None = None, after: str | None = None, limit: int = 50
    ) -> list[StoredJob]:
        """Return a page of a queue's jobs by id. Reads all ids of the queue, because Redis has no index by id."""
        queue_name(queue)
        page: list[str] = []
        for ids in self._ids(queue, state):
            page = sorted({*page, *(job_id for job_id in ids if after is None or job_id > after)})[:limit]
        found = self._find_jobs(page)
        return [job for job in found if state is None or job.state is state]

    def jobs_in_order(
        self,
        *,
        queue: str | None = None,
        state: State | None = None,
        after: str = "",
        limit: int = 50,
        backwards: bool = False,
    ) -> list[tuple[str, StoredJob]]:
        """Return a page of the jobs of one queue or all queues, each job after its place."""
        self.check_order(queue, backwards=backwards)
        ranges = _RANGES[state][:: -1 if backwards else 1]
        flag = "1" if backwards else ""
        found = self._scripts.run("list_jobs", ranges, queue or "", limit, flag, *_place(after))
        return [
            (":".join([str(number), *map(decoded, place)]), stored_job(*job))
            for number, *place, job in ((parts[0], *parts[1:4], parts[4:]) for parts in found)
        ]

    def find(self, job_id: str) -> StoredJob | None:
        """Return the stored job with this id, or None."""
        return next(iter(self._find_jobs([job_id])), None)

    def job_states(self, job_ids: Collection[str]) -> Mapping[str, JobState]:
        """Return the state of each stored or failed job."""
        ids, states = list(job_ids), dict[str, JobState]()
        for start in range(0, len(ids), PORTION):
            portion = ids[start : start + PORTION]
            rows = self._scripts.run("job_states", len(portion), *portion)
            states |= {decoded(job_id): cast("JobState", decoded(state)) for job_id, state in rows}
        return states

    def stopped_partitions(self) -> list[StoppedPartition]:
        """Return the stopped partitions that have waiting jobs. Scans in chunks, so that workers are not blocked."""
        stopped, cursor = list[StoppedPartition](), ["", "0"]
        while cursor:
            rows, *cursor = self._scripts.run("stopped_partitions", *cursor, PORTION)
            stopped += [
                StoppedPartition(decoded(job_id), decoded(name), decoded(queue), float(failed_at), waiting)
                for job_id, name, queue, failed_at, waiting in rows
            ]
        return stopped

    def waiting_behind(self, envelope: Envelope) -> int:
        """Count the jobs behind the first job of a partition."""
        if (partition := envelope.partition) is None:
            return 0
        return int(self._scripts.run("waiting_behind", envelope.id, partition.queue, partition.number))

    def cancel(self, job_id: str) -> bool:
        """Delete a waiting job. Returns whether the job was waiting."""
        return self.cancel_many([job_id])[0]

    def cancel_many(self, job_ids: Sequence[str]) -> list[bool]:
        """Delete waiting jobs, many in one step. Returns for each whether it was waiting."""
        cancelled: list[bool] = []
        for start in range(0, len(job_ids), _CANCELLED_AT_ONCE):
            portion = job_ids[start : start + _CANCELLED_AT_ONCE]
            cancelled += map(bool, self._scripts.run("cancel", len(portion), *portion))
        return cancelled

    def promote(self, job_id: str) -> bool:
        """Make a delayed job due now. Returns whether it was delayed."""
        return bool(self._scripts.run("promote", job_id))

    def clear(self, queue: str, *, limit: int = PORTION) -> int:
        """Delete up to `limit` waiting jobs. Returns how many."""
        return int(self._scripts.run("clear", queue_name(queue), min(limit, PORTION)))

    def pause(self, queue: str, *, seconds: float | None = None) -> None:
        """Pause the queue: workers get no jobs from it."""
        until = "" if seconds is None else f"+{length(seconds, what='seconds')!r}"
        self._scripts.run("pause", queue_name(queue), until)

    def resume(self, queue: str) -> bool:
        """End the pause and wake waiting workers. Returns whether the queue was paused."""
        return bool(self._scripts.run("resume", queue_name(queue)))

    def paused(self) -> Mapping[str, float | None]:
        """Return the paused queues, each with the time when its pause ends, or None."""
        pauses = self._scripts.run("paused")
        pairs = zip(pauses[::2], pauses[1::2], strict=True)
        return {decoded(queue): float(till) if till else None for queue, till in pairs}

    def _known_queues(self) -> list[str]:
        return [decoded(name) for name in self._scan("SSCAN", self._keys.key("queues"))]

    def _ids(self, queue: str, state: State | None) -> Iterator[Iterable[str]]:
        """Yield the ids of the queue's jobs in portions. A job that changes its state meanwhile may come twice."""
        now = self._scripts.now()
        # In one of these states a job has an end, of its lease or of its delay, after which it is ready.
        yield self._ids_with_end("reserved", queue, state, State.RESERVED, now)
        yield self._ids_with_end("delayed", queue, state, State.DELAYED, now)
        if state in (State.WAITING, None):
            found = self._scan("ZSCAN", self._keys.queue_key("waiting", queue))
            yield [decoded(name)[WAITING_PREFIX:] for name in found[::2]]
        if state in (State.READY, None):
            for kind in WAITING_LISTS:
                yield from self._listed_ids(self._keys.queue_key(kind, queue))
        if state is None:
            # Again, because a job may have been popped after the first reading, and before its list was read.
            yield self._ids_with_end("reserved", queue, state, State.RESERVED, now)

    def _ids_with_end(self, kind: str, queue: str, wanted: State | None, before: State, now: float) -> list[str]:
        """Return the ids of a sorted set whose jobs are in the wanted state: `before` their end, and then ready."""
        if wanted not in (before, State.READY, None):
            return []
        found = self._scan("ZSCAN", self._keys.queue_key(kind, queue))
        return [
            decoded(name).rpartition(SEPARATOR)[2]
            for name, end in zip(found[::2], found[1::2], strict=True)
            if wanted is None or wanted is (before if float(end) > now else State.READY)
        ]

    def _listed_ids(self, key: str) -> Iterator[list[str]]:
        """Yield the ids of a list from its end, so that pops at its beginning do not shift the portions."""
        end = -1
        while ids := self._server.run("LRANGE", key, end - PORTION + 1, end):
            yield [decoded(job_id) for job_id in ids]
            end -= PORTION

    def _find_jobs(self, ids: list[str]) -> list[StoredJob]:
        seen = self._scripts.run("find_jobs", len(ids), *ids)
        return [stored_job(*parts) for parts in seen if parts]

    def _scan(self, command: str, key: str, *options: str) -> list[Any]:
        """Return all elements of a set, read with a cursor."""
        found: list[Any] = []
        cursor: bytes | str = "0"
        while True:
            cursor, portion = self._server.run(command, key, cursor, *options, "COUNT", PORTION)
            found += portion
            if cursor == b"0":
                return found


def _place(text: str) -> list[str]:
    """Return range, queue, score and member of the place of a job."""
    if not text:
        return ["", "", "", ""]
    try:
        number, queue, score, member = text.split(":", 3)
        score = score and repr(float(score))
        if len(number) == 1 and number in _RANGES[None] and "n" not in score:  # neither nan nor inf
            return [number, queue, score, member]
    except ValueError:
        pass
    raise InvalidArgument("Invalid pagination cursor. Start from the first page.")
