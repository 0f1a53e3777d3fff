"""A worker process under a supervisor: what it gets from the supervisor, what it is told, and what it reports."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import signal
import threading
from collections import deque
from collections.abc import Callable, MutableMapping, Sequence
from dataclasses import dataclass, replace

from .._internal import log
from .._internal.threads import start_with_signals_blocked
from ..execution.attempt_log import AttemptLog
from ..scoreboard.layout import ControlFlag
from ..scoreboard.scoreboard import Scoreboard
from .context import WorkerContext
from .outage import sleep
from .stopping import StopReason
from .threads import WorkerThreads

logger = logging.getLogger(__name__)

VARIABLE = "_SUPERVISED_BY_FLASK_JOBS"
"""The environment variable that tells a worker process its slot and the files that it shares with its supervisor.

The name has no `JOBS_` or `FLASK_` prefix, because applications read such variables into their configuration.
"""

# How long an orphaned worker may take to stop at once, in seconds. Then it kills its process group.
_LAST_PATIENCE = 5.0


@dataclass(frozen=True, slots=True)
class SupervisorHandle:
    """What a worker process gets from its supervisor: the number of its slot (from 1), two open files, and its threads.

    `scoreboard` and `pipe` are file descriptors.
    """

    slot: int
    scoreboard: int
    pipe: int
    threads: int

    @classmethod
    def take(cls, environment: MutableMapping[str, str] = os.environ) -> SupervisorHandle | None:
        """Return the handle of this process; None without a supervisor.

        The variable is removed from the environment, so that processes started by jobs do not inherit it.
        """
        text = environment.pop(VARIABLE, None)
        if text is None:
            return None
        handle = cls.parse(text)
        for descriptor in handle.descriptors:
            os.set_inheritable(descriptor, False)
        return handle

    @classmethod
    def parse(cls, text: str) -> SupervisorHandle:
        """Return the handle whose text this is."""
        return cls(*map(int, text.split(":")))

    @property
    def descriptors(self) -> tuple[int, ...]:
        """The open files, in the order of `with_descriptors`."""
        return self.scoreboard, self.pipe

    def with_descriptors(self, descriptors: Sequence[int]) -> SupervisorHandle:
        """Return the handle with the numbers that the files have in another process."""
        scoreboard, pipe = descriptors
        return replace(self, scoreboard=scoreboard, pipe=pipe)

    def close(self) -> None:
        """Close the files."""
        for descriptor in self.descriptors:
            os.close(descriptor)

    def __str__(self) -> str:
        return f"{self.slot}:{self.scoreboard}:{self.pipe}:{self.threads}"


_STOP_REQUEST = b"["


def stop_request(receipt: str, by: str) -> bytes:
    """Return the line that asks a worker to stop the job with this receipt. Other lines are ids of failed jobs."""
    return json.dumps([receipt, by]).encode() + b"\n"


class SupervisorPipe:
    """Reads what the supervisor requests, and notices when the supervisor is gone.

    `hook_requests` are ids of jobs whose `failed()` is to be called. `stop_requests` has by receipt the jobs to
    stop, and who has asked for that. It also has the ids of jobs that must not start, each with an empty name.
    """

    def __init__(self, descriptor: int) -> None:
        self.hook_requests: deque[str] = deque()
        self.stop_requests: dict[str, str] = {}
        self.on_stop_request: Callable[[], None] = lambda: None
        self._descriptor = descriptor
        self._buffer = b""
        self._is_closed = False
        self._read_available()

    @property
    def is_closed(self) -> bool:
        """Whether the supervisor is gone."""
        return self._is_closed

    def watch(self, when_closed: Callable[[], None]) -> None:
        """Keep reading in a background thread. Call `when_closed` there when the supervisor is gone."""

        def read() -> None:
            while self._read():
                pass
            self._is_closed = True
            when_closed()

        start_with_signals_blocked(threading.Thread(target=read, name="supervisor-pipe", daemon=True))

    def _read_available(self) -> None:
        """Read what was sent before this process started: a worker without other work must not stop before that."""
        os.set_blocking(self._descriptor, False)
        with contextlib.suppress(BlockingIOError):
            while self._read():
                pass
        os.set_blocking(self._descriptor, True)

    def _read(self) -> bool:
        try:
            data = os.read(self._descriptor, 4_096)
        except BlockingIOError:
            raise
        except OSError:  # a job has closed the pipe, so this process can no longer tell whether the supervisor lives
            return False
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        self.hook_requests.extend(line.decode() for line in lines if not line.startswith(_STOP_REQUEST))
        if stops := [json.loads(line) for line in lines if line.startswith(_STOP_REQUEST)]:
            self.stop_requests.update(stops)
            if any(by for _, by in stops):  # an announcement must not send a signal to an unrelated job
                self.on_stop_request()
        return bool(data)


class SupervisedContext(WorkerContext):
    """The context of one worker thread under a supervisor, which sends control flags and `failed()` requests.

    `stop_reason` and `is_paused` are the questions of the command, as in `WorkerContext`.
    """

    def __init__(
        self,
        board: Scoreboard,
        pipe: SupervisorPipe,
        number: int,
        *,
        stop_reason: Callable[[], StopReason | None] | None = None,
        is_paused: Callable[[], bool] | None = None,
        attempt_log: AttemptLog | None = None,
    ) -> None:
        super().__init__(board.writer(number), stop_reason=stop_reason, is_paused=is_paused, attempt_log=attempt_log)
        self._board = board
        self._number = number
        self._pipe = pipe
        if number == 0:  # one thread calls the hooks, so that none is called twice
            self.hook_requests = pipe.hook_requests
        self.stop_requests = pipe.stop_requests

    def is_paused(self) -> bool:
        """Whether the worker must not fetch jobs for now."""
        board = self._board
        return board.has_flag(ControlFlag.PAUSE) or board.is_held_back(self._number) or super().is_paused()

    def stop_reason(self) -> StopReason | None:
        """Why the worker must stop after its current job; None if it may go on."""
        if self._pipe.is_closed:
            return StopReason.ORPHANED
        return self.signal_reason() if self._board.has_flag(ControlFlag.STOP) else super().stop_reason()

    def signal_reason(self) -> StopReason:
        """Return the reason to report when a signal stops the worker."""
        if self._board.has_flag(ControlFlag.TIME_IS_UP):
            return StopReason.MAX_TIME
        return StopReason.RESTART if self._board.has_flag(ControlFlag.RESTART) else StopReason.SIGNAL

    def must_not_start(self) -> bool:
        """Whether a pause or a stop is so urgent that no prefetched job may start."""
        return self._board.has_any_flag()

    def must_interrupt(self, is_first_signal: bool) -> bool:
        """Whether a stop signal interrupts the running job.

        Some process managers signal every process of a service, so a worker may receive the first signal twice.
        """
        return self._board.has_flag(ControlFlag.STOP_NOW)

    def hook_called(self) -> None:
        """Called after each requested `failed()`."""
        self._board.count_hook_call()


class SupervisedProcess:
    """A worker process under a supervisor: tells it when it is ready and why it ends, and survives it briefly.

    `grace` is how many seconds a running job may take after the supervisor is gone.
    """

    def __init__(self, handle: SupervisorHandle, *, grace: float) -> None:
        self._scoreboard = Scoreboard.open(handle.scoreboard, handle.threads)
        self._pipe = SupervisorPipe(handle.pipe)
        self._threads = handle.threads
        self._grace = grace

    def contexts(
        self,
        *,
        stop_reason: Callable[[], StopReason | None],
        is_paused: Callable[[], bool],
        keep_fields: bool = False,
    ) -> Sequence[WorkerContext]:
        """Return one context for each worker thread. `keep_fields`: tell the supervisor the bodies of ended jobs."""
        ring = self._scoreboard.messages
        attempt_log = None if ring is None else AttemptLog(ring.write, keep_fields=keep_fields)
        return [
            SupervisedContext(
                self._scoreboard,
                self._pipe,
                number,
                stop_reason=stop_reason,
                is_paused=is_paused,
                attempt_log=attempt_log,
            )
            for number in range(self._threads)
        ]

    def run(self, workers: WorkerThreads, name: str) -> StopReason:
        """Run the workers, and note on the scoreboard when they are ready and why they stopped."""
        self._pipe.on_stop_request = workers.look_for_stop_requests
        workers.on_draining = lambda reason: self._scoreboard.draining(list(StopReason).index(reason))
        self._pipe.watch(lambda: self._outlive_supervisor(workers))
        self._scoreboard.ready()
        reason = workers.run(name)
        self._scoreboard.leaving(list(StopReason).index(reason))
        return reason

    def end(self) -> None:
        """If the supervisor is gone, kill the processes that jobs have left behind, and this process with them."""
        if self._pipe.is_closed:
            _kill_process_group()

    def _outlive_supervisor(self, workers: WorkerThreads) -> None:
        """Let running jobs end within the grace, with leases renewed by this process. Then stop at once."""
        log.write(logger, logging.WARNING, "The supervisor has exited; this worker will stop after its current job.")
        for worker in workers.workers:
            worker.take_over_leases()
        sleep(self._grace)
        self._scoreboard.set_flag(ControlFlag.STOP_NOW)
        os.kill(os.getpid(), signal.SIGTERM)
        sleep(_LAST_PATIENCE)
        _kill_process_group()


def _kill_process_group() -> None:
    if os.getpgrp() == os.getpid():
        os.killpg(os.getpgrp(), signal.SIGKILL)
