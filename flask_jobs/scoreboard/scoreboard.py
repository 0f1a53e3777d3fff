"""The scoreboard of one worker process: shared memory for the worker and its supervisor."""

from __future__ import annotations

import json
import mmap
import os
import zlib

from .._internal.portability import open_shared_memory
from .layout import (
    BACKENDS_SIZE,
    BUSY,
    CHECKSUM,
    COUNT,
    CURRENT,
    DRAIN_REASON,
    FLAGS,
    HEADER_SIZE,
    HELD_BACK,
    HOOK_CALLS,
    MAGIC,
    MAX_JOBS,
    MAX_OPTIONS_LENGTH,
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
    STATUS,
    STOP_REASON,
    STOPPED_TIMER,
    TEXT,
    TIMER_STOPPED,
    TIMESTAMPS,
    TOKEN,
    ControlFlag,
    HeldEntry,
    JobStage,
    Memory,
    ProcessStatus,
    Running,
    ThreadView,
    checksum,
)
from .ring import RING_SIZE, MessageRing
from .writer import ScoreboardWriter

PopRecord = tuple[str, float, list[tuple[str, str, str, str, int]]]
"""A pop's token, the time it was sent, and each job's id, receipt, queue, name and attempt."""


class Scoreboard:
    """Shared memory in which a worker process records its jobs, and in which its supervisor sets control flags.

    The contents outlive the process, so the supervisor can read them after the worker is killed.
    """

    def __init__(self, memory: Memory, threads: int) -> None:
        self._memory = memory
        self._threads = threads
        self.messages = MessageRing(memory, _size(threads)) if len(memory) > _size(threads) else None
        """The worker's messages to its supervisor, or None if either process runs a release without message support."""
        # The last consistent view of each thread, returned while the thread is writing.
        self._views: dict[int, ThreadView] = {}
        # The last pop of each thread by serial number, so that its JSON is parsed once.
        self._pops: dict[int, tuple[int, PopRecord]] = {}

    @classmethod
    def create(cls, threads: int) -> tuple[Scoreboard, int]:
        """Create an empty scoreboard, and return it with its file descriptor. The caller must close the descriptor."""
        size = _size(threads) + RING_SIZE + threads * BACKENDS_SIZE
        descriptor = open_shared_memory(size)
        memory = mmap.mmap(descriptor, size)
        memory[: len(MAGIC)] = MAGIC
        return cls(memory, threads), descriptor

    @classmethod
    def open(cls, descriptor: int, threads: int) -> Scoreboard:
        """Open the scoreboard that the supervisor created. Called in the worker process."""
        # A supervisor from an earlier release allocates no space for messages or backends.
        memory = mmap.mmap(descriptor, os.fstat(descriptor).st_size)
        if memory[: len(MAGIC)] != MAGIC:
            raise ValueError("The shared memory has an incompatible scoreboard version. Restart the supervisor.")
        return cls(memory, threads)

    def close(self) -> None:
        """Unmap the memory."""
        if isinstance(self._memory, mmap.mmap):
            self._memory.close()

    def writer(self, number: int) -> ScoreboardWriter:
        """Return the writer for the worker thread with this zero-based number."""
        return ScoreboardWriter(self._memory, number, self._backends_at(number))

    # Written by the worker process

    def ready(self) -> None:
        """Record that the worker process is ready to fetch jobs."""
        self._memory[STATUS] = ProcessStatus.READY

    def leaving(self, reason: int) -> None:
        """Record that the worker process is exiting. `reason` is the index of its `StopReason`."""
        self._memory[STOP_REASON] = reason
        self._memory[STATUS] = ProcessStatus.LEAVING

    def draining(self, reason: int) -> None:
        """Record that one thread has stopped and the others are finishing their jobs. `reason` is a `StopReason`
        index.
        """
        self._memory[DRAIN_REASON] = reason + 1

    def is_held_back(self, number: int) -> bool:
        """Whether this thread must not fetch jobs yet."""
        return bool(number and number + COUNT.unpack_from(self._memory, HELD_BACK)[0] >= self._threads)

    def count_hook_call(self) -> None:
        """Record that the worker has called a requested `failed()` hook."""
        self._memory[HOOK_CALLS : HOOK_CALLS + COUNT.size] = COUNT.pack(self.hook_calls + 1)

    def has_flag(self, flag: ControlFlag) -> bool:
        """Whether the supervisor has set the flag."""
        return bool(self._memory[FLAGS] & flag)

    def has_any_flag(self) -> bool:
        """Whether the supervisor has set any flag."""
        return self._memory[FLAGS] != 0

    # Written by the supervisor

    def set_flag(self, flag: ControlFlag, *, enabled: bool = True) -> None:
        """Set or clear a control flag."""
        flags = self._memory[FLAGS]
        self._memory[FLAGS] = flags | flag if enabled else flags & ~flag

    def hold_back(self, threads: int) -> None:
        """Stop the last `threads` threads from fetching jobs. The first thread is never held back."""
        self._memory[HELD_BACK : HELD_BACK + COUNT.size] = COUNT.pack(threads)

    def record_renewal(self, view: ThreadView, sent: float) -> None:
        """Tell the worker that this thread's leases were renewed. `sent` is the time when the renewal was sent."""
        at = HEADER_SIZE + view.number * SECTION_SIZE + RENEWED
        for copy in (0, 1):
            start = at + copy * RENEWAL.size
            self._memory[start : start + RENEWAL.size] = RENEWAL.pack(view.serial, sent)

    @property
    def status(self) -> ProcessStatus:
        """The lifecycle stage of the worker process."""
        return ProcessStatus(self._memory[STATUS])

    @property
    def stop_reason(self) -> int:
        """The index of the `StopReason` that the worker process recorded."""
        return self._memory[STOP_REASON]

    @property
    def hook_calls(self) -> int:
        """How many of the requested `failed()` hooks the worker process has called."""
        return int(COUNT.unpack_from(self._memory, HOOK_CALLS)[0])

    @property
    def drain_reason(self) -> int | None:
        """The index of the `StopReason` for which the process is draining, or None."""
        return self._memory[DRAIN_REASON] - 1 if self._memory[DRAIN_REASON] else None

    def backends(self) -> list[str]:
        """Read the database backends that the threads of a dead process were using."""
        backends = []
        for at in filter(None, map(self._backends_at, range(self._threads))):
            text = self._memory[at + CHECKSUM.size : at + BACKENDS_SIZE].partition(b"\0")[0]
            if self._is_intact(at, text):
                backends += text.decode().split()
        return backends

    def views(self) -> list[ThreadView]:
        """Read the sections of all threads."""
        return [self.view(number) for number in range(self._threads)]

    def view(self, number: int) -> ThreadView:
        """Read one thread's section. If concurrent writes keep interfering, return the last consistent view."""
        for _ in range(3):
            view = self._read(number)
            if view is not None:
                self._views[number] = view
                return view
        return self._views.get(number) or ThreadView(number)

    def _read(self, number: int) -> ThreadView | None:
        memory, start = self._memory, HEADER_SIZE + number * SECTION_SIZE
        current = memory[start + CURRENT]
        record = start + RECORDS + current * RECORD_SIZE
        serial, count = RECORD.unpack_from(memory, record)[1:3]
        stages = memory[record + STAGES : record + STAGES + min(count, MAX_JOBS)]
        pending, running, is_busy = self._pending_token(start), self._running(start), bool(memory[start + BUSY])
        not_fetching_at = self._timestamp(start + NOT_FETCHING)
        if serial == 0:
            return ThreadView(number, pending_token=pending, is_busy=is_busy, not_fetching_at=not_fetching_at)
        pop = self._pop(number, record)
        is_same = memory[start + CURRENT] == current and RECORD.unpack_from(memory, record)[1] == serial
        if not is_same or pop is None or len(pop[2]) != len(stages):
            return None
        token, sent, jobs = pop
        held = tuple(
            HeldEntry(job_id, receipt, queue, name, attempt, JobStage(stage))
            for (job_id, receipt, queue, name, attempt, *_), stage in zip(jobs, stages, strict=True)
        )
        pending = None if pending == token else pending
        renewed_at = self._timestamp(start + RENEWED_HERE)
        return ThreadView(
            number, serial, pending, token, sent, held, running, is_busy, renewed_at, not_fetching_at=not_fetching_at
        )

    def _pop(self, number: int, record: int) -> PopRecord | None:
        """Read the jobs that the thread last popped. Return None if a write is in progress."""
        stored_sum, serial, _, length = RECORD.unpack_from(self._memory, record)
        known = self._pops.get(number)
        if known is not None and known[0] == serial:
            return known[1]
        text = self._memory[record + TEXT : record + TEXT + length] if length <= RECORD_SIZE - TEXT else b""
        if stored_sum != zlib.crc32(text, serial):
            return None
        token, sent, jobs, *_ = json.loads(text)
        self._pops[number] = serial, (token, sent, jobs)
        return token, sent, jobs

    def _backends_at(self, number: int) -> int | None:
        at = _size(self._threads) + RING_SIZE + number * BACKENDS_SIZE
        return at if at < len(self._memory) else None

    def _timestamp(self, at: int) -> float:
        first, second = TIMESTAMPS.unpack_from(self._memory, at)
        return float(first) if first == second else 0.0

    def _pending_token(self, start: int) -> str | None:
        at = start + PENDING + CHECKSUM.size
        _, length = TOKEN.unpack_from(self._memory, at)
        body = self._memory[at : at + TOKEN.size + length]
        return body[TOKEN.size :].decode() if length and self._is_intact(start + PENDING, body) else None

    def _running(self, start: int) -> Running | None:
        # Read this first. If the timer stops during this method, the old limit does no harm; if a new run begins, its
        # timer must not be mistaken for a stopped one.
        stopped_run = self._memory[start + STOPPED_TIMER]
        at = start + RUNNING + CHECKSUM.size
        run, position, began, limit, length = RUN.unpack_from(self._memory, at)
        body = self._memory[at : at + RUN.size + length]
        if length > MAX_OPTIONS_LENGTH or not self._is_intact(start + RUNNING, body):
            return None
        return Running(position, began, TIMER_STOPPED if stopped_run == run else limit, body[RUN.size :].decode())

    def _is_intact(self, at: int, body: bytes | bytearray) -> bool:
        return bool(CHECKSUM.unpack_from(self._memory, at)[0] == checksum(body))


def _size(threads: int) -> int:
    return HEADER_SIZE + threads * SECTION_SIZE
