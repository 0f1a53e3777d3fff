"""A supervised worker process, and its communication with the supervisor."""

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
from functools import partial

from .._internal import log, sentry_hooks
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

# Seconds that an orphaned worker gets for an immediate stop before it kills its process group.
_KILL_TIMEOUT = 5.0


@dataclass(frozen=True, slots=True)
class SupervisorHandle:
    """What a worker inherits from its supervisor: its 1-based slot number, two open files, and its thread count.

    `scoreboard` and `pipe` are file descriptors. `options` has the settings of the worker's pool, as JSON. It is empty
    if the command line has them all.
    """

    slot: int
    scoreboard: int
    pipe: int
    threads: int
    options: str = ""

    @classmethod
    def take(cls, environment: MutableMapping[str, str] = os.environ) -> SupervisorHandle | None:
        """Return the handle that this process inherited, or None if it has no supervisor.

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
        """Parse the output of `str(handle)`."""
        slot, scoreboard, pipe, threads, *options = text.split(":", 4)
        return cls(int(slot), int(scoreboard), int(pipe), int(threads), *options)

    @property
    def descriptors(self) -> tuple[int, ...]:
        """The file descriptors, in the order that `with_descriptors` expects."""
        return self.scoreboard, self.pipe

    def with_descriptors(self, descriptors: Sequence[int]) -> SupervisorHandle:
        """Return a copy that uses a different process's descriptor numbers for the same files."""
        scoreboard, pipe = descriptors
        return replace(self, scoreboard=scoreboard, pipe=pipe)

    def close(self) -> None:
        """Close the files."""
        for descriptor in self.descriptors:
            os.close(descriptor)

    def __str__(self) -> str:
        return f"{self.slot}:{self.scoreboard}:{self.pipe}:{self.threads}{self.options and f':{self.options}'}"


_STOP_REQUEST = b"["


def stop_request(receipt: str, by: str) -> bytes:
    """Return the pipe message that stops the job with this receipt. All other messages are ids of failed jobs."""
    return json.dumps([receipt, by]).encode() + b"\n"


class SupervisorPipe:
    """Reads the supervisor's requests, and detects when the supervisor has exited.

    `hook_requests` holds the ids of jobs whose `failed()` must be called. `stop_requests` maps a job's receipt to the
    operator who asked to stop it. Jobs that must not start are keyed by id instead, with an empty operator name.
    """

    def __init__(self, descriptor: int) -> None:
        self.hook_requests: deque[str] = deque()
        self.stop_requests: dict[str, str] = {}
        self.is_closed = False
        """Whether the supervisor has exited."""
        self.on_stop_request: Callable[[], None] = lambda: None
        self._descriptor = descriptor
        self._buffer = b""
        self._read_available()

    def watch(self, when_closed: Callable[[], None]) -> None:
        """Keep reading in a background thread, which calls `when_closed` when the supervisor exits."""

        def read() -> None:
            while self._read():
                pass
            self.is_closed = True
            when_closed()

        start_with_signals_blocked(threading.Thread(target=read, name="supervisor-pipe", daemon=True))

    def _read_available(self) -> None:
        """Read requests sent before this process started, so that an idle worker does not exit without seeing them."""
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
        except OSError:  # a job has closed the pipe, so this process can no longer tell if the supervisor is alive
            return False
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        self.hook_requests.extend(line.decode() for line in lines if not line.startswith(_STOP_REQUEST))
        if stops := [json.loads(line) for line in lines if line.startswith(_STOP_REQUEST)]:
            self.stop_requests.update(stops)
            if any(by for _, by in stops):  # a stop announced by id must not signal an unrelated job
                self.on_stop_request()
        return bool(data)


class SupervisedContext(WorkerContext):
    """The context of a supervised worker thread, which receives control flags and `failed()` requests.

    See `WorkerContext` for `stop_reason` and `is_paused`.
    """

    def __init__(
        self,
        board: Scoreboard,
        pipe: SupervisorPipe,
        number: int,
        *,
        stop_reason: Callable[[], StopReason | None],
        is_paused: Callable[[], bool],
        attempt_log: AttemptLog | None,
    ) -> None:
        super().__init__(board.writer(number), stop_reason=stop_reason, is_paused=is_paused, attempt_log=attempt_log)
        self._board = board
        self._number = number
        self._pipe = pipe
        if number == 0:  # one thread calls the hooks, so that none is called twice
            self.hook_requests = pipe.hook_requests
        self.stop_requests = pipe.stop_requests

    def is_paused(self) -> bool:
        board = self._board
        return board.has_flag(ControlFlag.PAUSE) or board.is_held_back(self._number) or super().is_paused()

    def stop_reason(self) -> StopReason | None:
        if self._pipe.is_closed:
            return StopReason.ORPHANED
        return self.signal_reason() if self._board.has_flag(ControlFlag.STOP) else super().stop_reason()

    def signal_reason(self) -> StopReason:
        if self._board.has_flag(ControlFlag.TIME_IS_UP):
            return StopReason.MAX_TIME
        return StopReason.RESTART if self._board.has_flag(ControlFlag.RESTART) else StopReason.SIGNAL

    def must_not_start(self) -> bool:
        return self._board.has_any_flag()

    def must_interrupt(self, is_first_signal: bool) -> bool:
        """Whether a stop signal interrupts the running job.

        Some process managers signal every process of a service, so a worker may receive the first signal twice.
        """
        return self._board.has_flag(ControlFlag.STOP_NOW)

    def hook_called(self) -> None:
        self._board.count_hook_call()


class SupervisedProcess:
    """A supervised worker process. Reports its readiness and stop reason, and shuts down if its supervisor dies.

    `grace` is how many seconds a running job may continue after the supervisor exits.
    """

    def __init__(self, handle: SupervisorHandle, *, grace: float) -> None:
        self._scoreboard = Scoreboard.open(handle.scoreboard, handle.threads)
        self._pipe = SupervisorPipe(handle.pipe)
        self._threads = handle.threads
        self._grace = grace

    def contexts(
        self, *, stop_reason: Callable[[], StopReason | None], is_paused: Callable[[], bool], keep_fields: bool
    ) -> Sequence[WorkerContext]:
        """Return one context per thread. If `keep_fields` is set, finished jobs' payloads are sent to the
        supervisor.
        """
        ring = self._scoreboard.messages
        attempt_log = None if ring is None else AttemptLog(ring.write, keep_fields=keep_fields)
        create = partial(SupervisedContext, stop_reason=stop_reason, is_paused=is_paused, attempt_log=attempt_log)
        return [create(self._scoreboard, self._pipe, number) for number in range(self._threads)]

    def run(self, workers: WorkerThreads, name: str) -> StopReason:
        """Run the workers, and record on the scoreboard when they are ready and why they stopped."""
        self._pipe.on_stop_request = workers.check_stop_requests
        workers.on_draining = lambda reason: self._scoreboard.draining(reason.index)
        self._pipe.watch(lambda: self._outlive_supervisor(workers))
        self._scoreboard.ready()
        reason = workers.run(name)
        self._scoreboard.leaving(reason.index)
        return reason

    def end(self) -> None:
        """If the supervisor has exited, kill this process and any subprocesses that jobs left behind."""
        if self._pipe.is_closed:
            sentry_hooks.flush()
            _kill_process_group()

    def _outlive_supervisor(self, workers: WorkerThreads) -> None:
        """Renew the running jobs' leases for the grace period, then interrupt any remaining jobs and exit."""
        log.write(logger, logging.WARNING, "The supervisor has exited; this worker will stop after its current job.")
        for worker in workers.workers:
            worker.leases.take_over_leases()
        sleep(self._grace)
        self._scoreboard.set_flag(ControlFlag.STOP_NOW)
        os.kill(os.getpid(), signal.SIGTERM)
        sleep(_KILL_TIMEOUT)
        _kill_process_group()


def _kill_process_group() -> None:
    if os.getpgrp() == os.getpid():
        os.killpg(os.getpgrp(), signal.SIGKILL)
