"""Runs the workers of one process, each in a thread."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from .._internal.portability import can_supervise
from ..execution.timeouts import SignalTimer, ThreadTimer, can_use_signals
from .context import WorkerContext
from .isolation import SuspectGate
from .signals import StopSignals
from .stopping import StopReason
from .worker import Worker

# How often the main thread enforces time limits and checks for signals on behalf of worker threads, in seconds.
_CHECK_EVERY = 0.05


class WorkerThreads:
    """Runs one worker for each context, until all workers have stopped.

    A single worker runs in the main thread, if SIGALRM can enforce its time limits. Several workers run in threads.
    `make(context=…, timer=…)` creates a worker. Workers in threads also receive the `gate` that they share.

    If one worker stops for a process-wide reason, such as memory, a job timeout or a restart, the remaining workers
    stop after their current jobs. Meanwhile, `on_draining` is called repeatedly with the reason.
    """

    def __init__(self, make: Callable[..., Worker], contexts: Sequence[WorkerContext]) -> None:
        self.on_draining: Callable[[StopReason], None] = lambda reason: None
        self._context = contexts[0]
        self._threads: list[_WorkerThread] = []
        self._single: Worker | None = None
        if len(contexts) == 1 and can_use_signals():
            self._single = make(context=contexts[0], timer=SignalTimer())
            return
        gate = SuspectGate()
        for context in contexts:
            timer = ThreadTimer()
            self._threads.append(_WorkerThread(make(context=context, timer=timer, gate=gate), timer))

    @property
    def workers(self) -> Sequence[Worker]:
        """The workers, one for each thread."""
        return [thread.worker for thread in self._threads] if self._single is None else [self._single]

    def run(self, name: str) -> StopReason:
        """Run all workers until they stop, and return the reason. `name` is the prefix of the thread names."""
        if self._single is not None:
            return self._single.run()
        signals = StopSignals(self._on_stop_signal, self._stop_now, self._context.must_interrupt)
        with signals:
            for number, thread in enumerate(self._threads, 1):
                thread.start(f"{name}-{number}", logs_start=number == 1)
            while any(thread.thread.is_alive() for thread in self._threads):
                signals.reinstall()
                time.sleep(_CHECK_EVERY)
                for thread in self._threads:
                    thread.timer.tick()
                self._check_threads()
        return self._result()

    def check_stop_requests(self) -> None:
        """Interrupt the running job if an operator has asked to stop it. Safe to call from any thread."""
        if self._single is not None:  # multiple threads are checked on every tick anyway
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGALRM)

    def _on_stop_signal(self, number: int) -> None:
        self._stop()
        self._context.on_stop_signal(number)

    def _stop(self) -> None:
        for thread in self._threads:
            thread.worker.stop()

    def _stop_now(self) -> None:
        if not can_supervise() and all(thread.timer.is_interrupted for thread in self._threads):
            # The third Ctrl-C: a job is blocked in native code, and there is no supervisor to kill this process.
            raise KeyboardInterrupt
        for thread in self._threads:
            thread.worker.stop_now()

    def _check_threads(self) -> None:
        """Stop all workers if one has crashed, or has stopped for a reason that affects the whole process."""
        if any(thread.error is not None for thread in self._threads):
            self._stop()
        reasons = [thread.reason for thread in self._threads if thread.reason is not None]
        if (reason := next((reason for reason in reasons if reason.ends_whole_process), None)) is not None:
            for thread in self._threads:
                thread.worker.leave(reason)
            self.on_draining(reason)
        elif StopReason.SIGNAL in reasons:
            self.on_draining(StopReason.SIGNAL)

    def _result(self) -> StopReason:
        for thread in self._threads:
            if thread.error is not None:
                raise thread.error
        reasons = {thread.reason for thread in self._threads if thread.reason is not None}
        if StopReason.DAMAGED in reasons:  # the failed job may be due again, although another thread has found none
            reasons.discard(StopReason.EMPTY)
        return next(reason for reason in _BY_IMPORTANCE if reason in reasons)


# The reasons that determine the exit code come first.
_FIRST = (StopReason.INTERRUPTED, StopReason.STORE_UNAVAILABLE, StopReason.SIGNAL)

_BY_IMPORTANCE: tuple[StopReason, ...] = (*_FIRST, *(reason for reason in StopReason if reason not in _FIRST))


@dataclass(slots=True)
class _WorkerThread:
    """A worker with its thread and stop reason."""

    worker: Worker
    timer: ThreadTimer
    thread: threading.Thread = field(init=False)
    reason: StopReason | None = None
    error: BaseException | None = None

    def start(self, name: str, *, logs_start: bool) -> None:
        self.thread = threading.Thread(target=self._run, args=(logs_start,), name=name, daemon=True)
        # Signals are not blocked here: programs that jobs start would inherit the blocked signals.
        self.thread.start()

    def _run(self, logs_start: bool) -> None:
        try:
            self.reason = self.worker.run(logs_start=logs_start)
        except BaseException as error:  # `WorkerThreads` raises the error again in the main thread
            self.error = error
