"""Writes a worker thread's section of the scoreboard, with one method for each job lifecycle event."""

from __future__ import annotations

import json
import zlib
from collections.abc import Sequence
from functools import lru_cache

from .. import clock
from ..driver.envelope import Reservation
from . import layout
from .layout import JobStage, Memory, with_checksum

_NO_CHECKSUM = bytes(layout.CHECKSUM.size)


class NullWriter:
    """A no-op writer for workers without a supervisor."""

    is_supervised = False

    def fetching(self, token: str) -> None:
        """Record that the worker is about to send a pop with this token."""

    def fetched(self, token: str, reservations: Sequence[Reservation]) -> None:
        """Record the jobs that the pop reserved. All jobs from the previous pop must already be settled."""

    def clear(self) -> None:
        """Record that the worker holds no jobs and has no pop in flight."""

    def busy(self) -> None:
        """Record that the worker has started running application code."""

    def job_entered(self, position: int) -> None:
        """Record that the worker has started the job at this index among the popped jobs."""

    def timer_started(self, limit: float, options: str) -> None:
        """Record that the current job's timer has started."""

    def body_started(self) -> None:
        """Record that the worker is calling the current job's `handle()`."""

    def limit_changed(self, seconds: float) -> None:
        """Record the time limit of a follow-up call for the current job, such as `failed()`. 0 means no limit."""

    def timer_stopped(self) -> None:
        """Record that the current job's time limit no longer applies."""

    def job_done(self, *, skipped: bool = False) -> None:
        """Record that the current job succeeded or was skipped, so that it does not run again."""

    def job_settled(self, position: int) -> None:
        """Record that the outcome of the job at this position has been stored."""

    def idle(self) -> None:
        """Record that the worker is no longer running application code."""

    def leases_renewed(self, sent: float) -> None:
        """Record a confirmed lease renewal. `sent` is the time when the worker sent the renewal."""

    def not_fetching(self) -> None:
        """Record that the worker skipped a fetch because it is paused or has reached its job limit."""

    def backends_changed(self, backends: str) -> None:
        """Record the database backends that the worker is using, as a space-separated string."""

    @property
    def supervisor_renewed_at(self) -> float:
        """The time when the supervisor last renewed all of this thread's leases, or `-inf` if it never has."""
        return float("-inf")


class ScoreboardWriter(NullWriter):
    """Writes one worker thread's section. The write order keeps the section readable if the process is killed."""

    is_supervised = True

    def __init__(self, memory: Memory, number: int, backends_at: int | None = None) -> None:
        self._memory = memory
        self._backends_at = backends_at
        self._start = layout.HEADER_SIZE + number * layout.SECTION_SIZE
        self._stages = 0
        self._position = 0
        self._serial = 0
        self._run = 0
        self._options = b""

    def fetching(self, token: str) -> None:
        text = token.encode()
        if len(text) > layout.MAX_TOKEN_LENGTH:
            raise ValueError(f"The token of a pop has {len(text)} bytes; the maximum is {layout.MAX_TOKEN_LENGTH}.")
        at = self._start + layout.PENDING
        now = clock.monotonic()
        body = with_checksum(layout.TOKEN.pack(now, len(text)) + text)
        self._memory[at : at + len(body)] = body

    def fetched(self, token: str, reservations: Sequence[Reservation]) -> None:
        sent = layout.TOKEN.unpack_from(self._memory, self._start + layout.PENDING + layout.CHECKSUM.size)[0]
        jobs = [
            [job.id[: layout.MAX_ID_LENGTH], held.receipt, job.queue, job.name[: layout.MAX_NAME_LENGTH], held.attempt]
            for held in reservations
            for job in (held.envelope,)
        ]
        text = json.dumps([token, sent, jobs]).encode()
        if len(jobs) > layout.MAX_JOBS or len(text) > layout.RECORD_SIZE - layout.TEXT:
            raise ValueError(f"The scoreboard has no room for {len(jobs)} jobs; a pop has at most {layout.MAX_JOBS}.")
        self._serial = (self._serial + 1) & 0xFFFFFFFF
        unused = 1 - self._memory[self._start + layout.CURRENT]
        at = self._start + layout.RECORDS + unused * layout.RECORD_SIZE
        memory = self._memory
        memory[at + layout.STAGES : at + layout.TEXT] = bytes(layout.MAX_JOBS)
        memory[at + layout.TEXT : at + layout.TEXT + len(text)] = text
        head = layout.RECORD.pack(zlib.crc32(text, self._serial), self._serial, len(jobs), len(text))
        memory[at : at + len(head)] = head
        self._stages = at + layout.STAGES
        memory[self._start + layout.CURRENT] = unused

    def clear(self) -> None:
        length = layout.CHECKSUM.size + layout.TOKEN.size
        self._memory[self._start + layout.PENDING : self._start + layout.PENDING + length] = bytes(length)
        self.fetched("", ())

    def busy(self) -> None:
        self._memory[self._start + layout.BUSY] = 1

    def job_entered(self, position: int) -> None:
        memory = self._memory
        start = self._start
        memory[start + layout.BUSY] = 1
        # Invalidate the previous job's time limit and options. A valid checksum is never 0.
        memory[start + layout.RUNNING : start + layout.RUNNING + layout.CHECKSUM.size] = _NO_CHECKSUM
        memory[self._stages + position] = JobStage.ENTERED
        self._position = position

    def timer_started(self, limit: float, options: str) -> None:
        text = options.encode()
        self._options = text if len(text) <= layout.MAX_OPTIONS_LENGTH else b""
        self.limit_changed(limit)

    def body_started(self) -> None:
        self._memory[self._stages + self._position] = JobStage.STARTED

    def limit_changed(self, seconds: float) -> None:
        self._run = (self._run + 1) & 0xFF
        text = self._options
        body = with_checksum(layout.RUN.pack(self._run, self._position, clock.monotonic(), seconds, len(text)) + text)
        at = self._start + layout.RUNNING
        self._memory[at : at + len(body)] = body

    def timer_stopped(self) -> None:
        # Write the run number, so that this cannot apply to the next run.
        self._memory[self._start + layout.STOPPED_TIMER] = self._run

    def job_done(self, *, skipped: bool = False) -> None:
        self._memory[self._stages + self._position] = JobStage.SKIPPED if skipped else JobStage.DONE

    def job_settled(self, position: int) -> None:
        self._memory[self._stages + position] = JobStage.SETTLED

    def idle(self) -> None:
        self._memory[self._start + layout.BUSY] = 0

    def leases_renewed(self, sent: float) -> None:
        self._write_timestamp(layout.RENEWED_HERE, sent)

    def not_fetching(self) -> None:
        self._write_timestamp(layout.NOT_FETCHING, clock.monotonic())

    def backends_changed(self, backends: str) -> None:
        at = self._backends_at
        body = _encode_backends(backends)
        if at is not None and len(body) <= layout.BACKENDS_SIZE:
            self._memory[at : at + len(body)] = body

    @property
    def supervisor_renewed_at(self) -> float:
        at = self._start + layout.RENEWED
        first = layout.RENEWAL.unpack_from(self._memory, at)
        if first != layout.RENEWAL.unpack_from(self._memory, at + layout.RENEWAL.size) or first[0] != self._serial:
            return float("-inf")
        return float(first[1])

    def _write_timestamp(self, offset: int, timestamp: float) -> None:
        at = self._start + offset
        # Written twice, so that the reader can detect a torn write.
        self._memory[at : at + layout.TIMESTAMPS.size] = layout.TIMESTAMPS.pack(timestamp, timestamp)


@lru_cache(maxsize=512)
def _encode_backends(backends: str) -> bytes:
    return with_checksum(backends.encode()) + b"\0"
