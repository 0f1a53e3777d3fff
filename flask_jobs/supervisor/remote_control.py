"""Carries out what operators command: pause, resume or leave, and stop a running job."""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Sequence
from contextlib import suppress

from .. import clock, log
from ..driver import Driver, KeepsNotes
from ..errors import ConnectionLost, StoreRefused
from ..operations.formatting import plain
from ..operations.records.heartbeats import supervisor_key
from ..operations.records.remote_control import (
    EVERY_SUPERVISOR,
    Commands,
    ControlCommand,
    ReceivedCommand,
    read_commands,
)
from ..scoreboard.layout import TIMER_STOPPED, ControlFlag, HeldEntry, ThreadView
from ..worker.stopping import StopReason
from .worker_process import WorkerProcess, names_of

logger = logging.getLogger(__name__)


_STOP_REASONS = {ControlCommand.LEAVE: StopReason.LEAVE, ControlCommand.RESTART: StopReason.RESTART}


class RemoteControl:
    """What operators have ordered one supervisor to do.

    `read` asks the store, in a thread that may wait for it. The other methods work with the last answer.

    `is_paused` says whether all workers pause, and `stop_reason` why the supervisor ends after their present jobs.
    """

    def __init__(self, driver: Driver) -> None:
        self.is_paused = False
        self.stop_reason: StopReason | None = None
        self._driver = driver
        self._started_at = clock.monotonic()
        self._addresses = (EVERY_SUPERVISOR, supervisor_key(socket.gethostname(), os.getpid()))
        # The last answer, and how long this supervisor had lived then. Another thread replaces both at once.
        self._answer = Commands(), 0.0
        self._followed: set[tuple[str, float]] = set()
        # By pid, for workers that were told something else than all of them.
        self._paused_workers: dict[int, bool] = {}
        # By receipt, when each job was told to stop, on the monotonic clock.
        self._stopped_at: dict[str, float] = {}

    def read(self) -> bool:
        """Ask the store for commands, and say whether it has answered. A driver without notes is not asked."""
        if not isinstance(self._driver, KeepsNotes):
            return False
        with suppress(ConnectionLost, StoreRefused):  # fetching jobs meets the same error, and logs it
            # Measured first: a command that is older than this supervisor must not seem younger after a slow answer.
            lived = clock.monotonic() - self._started_at
            self._answer = read_commands(self._driver), lived
            return True
        return False

    def pause(self, is_paused: bool) -> None:
        """Let all workers pause, or go on."""
        self._paused_workers.clear()
        self.is_paused = is_paused

    def follow(self, processes: Sequence[WorkerProcess]) -> list[str]:
        """Follow new commands to workers. Return who has ordered all of them to pause or to go on."""
        commands, lived = self._answer
        # In a container the supervisor before this one may have had the same host and pid.
        own = [command for command in commands.workers if command.supervisor in self._addresses and command.age < lived]
        new = [command for command in own if command.id not in self._followed]
        for command in new:
            log.write(logger, logging.INFO, "%s", _line(command))
            self._follow(command, processes)
        self._followed = {command.id for command in own}
        return [command.by for command in new if command.pid is None and command.command not in _STOP_REASONS]

    def must_pause(self, process: WorkerProcess) -> bool:
        """Whether this worker must not fetch jobs."""
        return self._paused_workers.get(process.pid, self.is_paused)

    def stop_jobs(self, process: WorkerProcess, *, grace: float) -> bool:
        """Have the worker interrupt the jobs that operators have stopped. Return whether one has outlived the grace."""
        stops, is_late = self._answer[0].stops, False
        for view in process.views() if stops else ():
            job = view.current_job
            stop = None if job is None else stops.get(job.id)
            if job is None or stop is None or stop.attempt != job.attempt or _has_returned(view, job):
                continue
            if job.receipt not in process.stopped:
                log.write(logger, logging.WARNING, "%s: stopped by %s.", names_of([job]), plain(stop.by))
                self._stopped_at[job.receipt] = clock.monotonic()
                process.stop_job(job, stop.by)
            is_late |= clock.monotonic() >= self._stopped_at[job.receipt] + grace
        return is_late

    def _follow(self, command: ReceivedCommand, processes: Sequence[WorkerProcess]) -> None:
        match command.command, command.pid:
            case ControlCommand.LEAVE | ControlCommand.RESTART as kind, None:
                self.stop_reason = _STOP_REASONS[kind]
            case ControlCommand.LEAVE | ControlCommand.RESTART, pid:
                for process in processes:
                    if process.pid == pid:
                        process.set_flag(ControlFlag.STOP)
                        process.terminate()
            case kind, None:
                self.pause(kind is ControlCommand.PAUSE)
            case kind, pid:
                self._paused_workers[pid] = kind is ControlCommand.PAUSE


def _line(command: ReceivedCommand) -> str:
    who = "all workers" if command.pid is None else f"worker with pid {command.pid}"
    return f"{plain(command.by)} has ordered: {command.command.value}, {who}."


def _has_returned(view: ThreadView, job: HeldEntry) -> bool:
    """Whether `handle()` and the middleware of the job have returned, so that only its outcome is missing."""
    return view.running_job is job and view.running is not None and view.running.limit == TIMER_STOPPED
