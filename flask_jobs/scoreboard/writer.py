"""What a worker thread writes to its section of the scoreboard: one method for each event of a job."""

from __future__ import annotations

import json
import zlib
from collections.abc import Sequence

from .. import clock
from ..driver.envelope import Reservation
from .layout import (
    BACKENDS_SIZE,
    BUSY,
    CHECKSUM,
    CURRENT,
    HEADER_SIZE,
    MAX_ID_LENGTH,
    MAX_JOBS,
    MAX_NAME_LENGTH,
    MAX_OPTIONS_LENGTH,
    MAX_TOKEN_LENGTH,
    NOT_FETCHING,
    PENDING,
    RECORD,
    RECORD_SIZE,
    RECORDS,
    RENEWAL,
    RENEWED,
    RENEWED_HERE,
    RUN,
    RUNNING,
    SECTION_SIZE,
    STAGES,
    STOPPED_TIMER,
    TEXT,
    TIMESTAMPS,
    TOKEN,
    JobStage,
    Memory,
    with_checksum,
)

_NO_CHECKSUM = bytes(CHECKSUM.size)


class NullWriter:
    """The writer of a worker without a supervisor: each method does nothing."""

    is_supervised = False

    def fetching(self, token: str) -> None:
        """The worker is about to send a pop with this token."""

    def fetched(self, token: str, reservations: Sequence[Reservation]) -> None:
        """The pop has reserved these jobs. All jobs from the previous pop are settled."""

    def clear(self) -> None:
        """The worker holds no jobs and has no pop in flight."""

    def busy(self) -> None:
        """The worker starts running application code."""

    def job_entered(self, position: int) -> None:
        """The worker starts the job at this position in the pop."""

    def timer_started(self, limit: float, options: str) -> None:
        """The current job's timer starts."""

    def body_started(self) -> None:
        """The worker calls `handle()` of the current job."""

    def limit_changed(self, seconds: float) -> None:
        """Another call for the current job, such as `failed()`, begins with its own time limit (0: none)."""

    def timer_stopped(self) -> None:
        """The time limit of the current job no longer applies."""

    def job_done(self, *, skipped: bool = False) -> None:
        """The current job has succeeded or was skipped, so it must not run again."""

    def job_settled(self, position: int) -> None:
        """The outcome of the job at this position has been stored."""

    def idle(self) -> None:
        """The worker is no longer running application code."""

    def leases_renewed(self, sent: float) -> None:
        """The store has confirmed a renewal that the worker itself sent at this time."""

    def not_fetching(self) -> None:
        """The worker is not fetching, because it is paused or has reached its job limit."""

    def backends_changed(self, backends: str) -> None:
        """The worker now uses these database backends, separated by spaces."""

    @property
    def supervisor_renewed_at(self) -> float:
        """When the supervisor sent its last confirmed renewal of all jobs held here; minus infinity if it sent none."""
        return float("-inf")


class ScoreboardWriter(NullWriter):
    """Writes the section of one worker thread, in an order that keeps the section readable if the process is killed."""

    is_supervised = True

    def __init__(self, memory: Memory, number: int, backends_at: int | None = None) -> None:
        self._memory = memory
        self._backends_at = backends_at
        self._start = HEADER_SIZE + number * SECTION_SIZE
        self._stages = 0
        self._position = 0
        self._serial = 0
        self._run = 0
        self._options = b""

    def fetching(self, token: str) -> None:
        """The worker is about to send a pop with this token."""
        text = token.encode()
        if len(text) > MAX_TOKEN_LENGTH:
            raise ValueError(f"The token of a pop has {len(text)} bytes; the maximum is {MAX_TOKEN_LENGTH}.")
        at, now = self._start + PENDING, clock.monotonic()
        body = with_checksum(TOKEN.pack(now, len(text)) + text)
        self._memory[at : at + len(body)] = body

    def fetched(self, token: str, reservations: Sequence[Reservation]) -> None:
        """The pop has reserved these jobs. All jobs from the previous pop are settled."""
        sent = TOKEN.unpack_from(self._memory, self._start + PENDING + CHECKSUM.size)[0]
        jobs = [
            [job.id[:MAX_ID_LENGTH], held.receipt, job.queue, job.name[:MAX_NAME_LENGTH], held.attempt]
            for held in reservations
            for job in (held.envelope,)
        ]
        text = json.dumps([token, sent, jobs]).encode()
        if len(jobs) > MAX_JOBS or len(text) > RECORD_SIZE - TEXT:
            raise ValueError(f"The scoreboard has no room for {len(jobs)} jobs; a pop has at most {MAX_JOBS}.")
        self._serial = (self._serial + 1) & 0xFFFFFFFF
        unused = 1 - self._memory[self._start + CURRENT]
        at = self._start + RECORDS + unused * RECORD_SIZE
        memory = self._memory
        memory[at + STAGES : at + TEXT] = bytes(MAX_JOBS)
        memory[at + TEXT : at + TEXT + len(text)] = text
        head = RECORD.pack(zlib.crc32(text, self._serial), self._serial, len(jobs), len(text))
        memory[at : at + len(head)] = head
        self._stages = at + STAGES
        memory[self._start + CURRENT] = unused

    def clear(self) -> None:
        """The worker holds no jobs and has no pop in flight."""
        length = CHECKSUM.size + TOKEN.size
        self._memory[self._start + PENDING : self._start + PENDING + length] = bytes(length)
        self.fetched("", ())

    def busy(self) -> None:
        """The worker starts running application code."""
        self._memory[self._start + BUSY] = 1

    def job_entered(self, position: int) -> None:
        """The worker starts the job at this position in the pop."""
        memory, start = self._memory, self._start
        memory[start + BUSY] = 1
        # Invalidate the previous job's time limit and options. A valid checksum is never 0.
        memory[start + RUNNING : start + RUNNING + CHECKSUM.size] = _NO_CHECKSUM
        memory[self._stages + position] = JobStage.ENTERED
        self._position = position

    def timer_started(self, limit: float, options: str) -> None:
        """The current job's timer starts."""
        text = options.encode()
        self._options = text if len(text) <= MAX_OPTIONS_LENGTH else b""
        self.limit_changed(limit)

    def body_started(self) -> None:
        """The worker calls `handle()` of the current job."""
        self._memory[self._stages + self._position] = JobStage.STARTED

    def limit_changed(self, seconds: float) -> None:
        """Another call for the current job, such as `failed()`, begins with its own time limit (0: none)."""
        self._run = (self._run + 1) & 0xFF
        text = self._options
        body = with_checksum(RUN.pack(self._run, self._position, clock.monotonic(), seconds, len(text)) + text)
        at = self._start + RUNNING
        self._memory[at : at + len(body)] = body

    def timer_stopped(self) -> None:
        """The time limit of the current job no longer applies."""
        # Write the run number, so that this cannot apply to the next run.
        self._memory[self._start + STOPPED_TIMER] = self._run

    def job_done(self, *, skipped: bool = False) -> None:
        """The current job has succeeded or was skipped, so it must not run again."""
        self._memory[self._stages + self._position] = JobStage.SKIPPED if skipped else JobStage.DONE

    def job_settled(self, position: int) -> None:
        """The outcome of the job at this position has been stored."""
        self._memory[self._stages + position] = JobStage.SETTLED

    def idle(self) -> None:
        """The worker is no longer running application code."""
        self._memory[self._start + BUSY] = 0

    def leases_renewed(self, sent: float) -> None:
        """The store has confirmed a renewal that the worker itself sent at this time."""
        self._write_timestamp(RENEWED_HERE, sent)

    def not_fetching(self) -> None:
        """The worker is not fetching, because it is paused or has reached its job limit."""
        self._write_timestamp(NOT_FETCHING, clock.monotonic())

    def backends_changed(self, backends: str) -> None:
        """The worker now uses these database backends, separated by spaces."""
        at, body = self._backends_at, with_checksum(backends.encode()) + b"\0"
        if at is not None and len(body) <= BACKENDS_SIZE:
            self._memory[at : at + len(body)] = body

    @property
    def supervisor_renewed_at(self) -> float:
        """When the supervisor sent its last confirmed renewal of all jobs held here; minus infinity if it sent none."""
        at = self._start + RENEWED
        first = RENEWAL.unpack_from(self._memory, at)
        if first != RENEWAL.unpack_from(self._memory, at + RENEWAL.size) or first[0] != self._serial:
            return float("-inf")
        return float(first[1])

    def _write_timestamp(self, offset: int, timestamp: float) -> None:
        at = self._start + offset
        # Written twice, so that the reader can detect a torn write.
        self._memory[at : at + TIMESTAMPS.size] = TIMESTAMPS.pack(timestamp, timestamp)
