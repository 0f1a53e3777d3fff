"""Signal handling for workers. The first stop signal lets the current job finish, and the second interrupts it."""

from __future__ import annotations

import logging
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from types import FrameType
from typing import Any

from .. import clock
from .._internal import log
from .._internal.portability import block_signals, find_signals, restore_signal_mask
from .._internal.threads import CallThread, install_handler, is_installed, restore_handler
from ..events import ConnectionEvents
from ..scoreboard.writer import NullWriter

logger = logging.getLogger(__name__)


STOP_SIGNALS = find_signals("SIGTERM", "SIGINT", "SIGQUIT", "SIGHUP")
"""The stop signals that this platform supports."""

SAME_REQUEST_SECONDS = 1.0
"""How far apart the signals of one stop request may be. Hosts signal every process, and wrappers forward the signal."""


def handled_stop_signals() -> list[int]:
    """Return the stop signals to handle. SIGHUP is left out if it is ignored, as under `nohup`."""
    return [number for number in STOP_SIGNALS if not (is_hangup(number) and signal.getsignal(number) == signal.SIG_IGN)]


def is_hangup(number: int) -> bool:
    """Whether the signal is SIGHUP, which often arrives twice (shell and kernel) and so must not interrupt jobs."""
    return number == getattr(signal, "SIGHUP", None)


class ShutdownRequests:
    """Groups the stop signals that a process receives into requests. `signals` has the signal that began each one."""

    def __init__(self) -> None:
        self.signals: list[int] = []
        self._latest_at = 0.0

    def record(self, number: int) -> bool:
        """Record a stop signal, and return whether it is a new request rather than a repeat of the previous one."""
        now = clock.monotonic()
        if self.signals and (is_hangup(number) or now - self._latest_at < SAME_REQUEST_SECONDS):
            return False
        self._latest_at = now
        self.signals.append(number)
        return True


class ExitOnSignal:
    """Handles stop signals before and after a supervisor or worker does, by exiting.

    It also records them, because application code or a finalizer may swallow the exception.
    """

    def __init__(self) -> None:
        self.requests = ShutdownRequests()

    def __call__(self, number: int, frame: FrameType | None) -> None:
        """Exit, unless the signal is a repeat, which must not abort the cleanup."""
        if self.requests.record(number):
            self.exit_if_requested()

    @contextmanager
    def handling(self) -> Iterator[None]:
        """Handle the signals during the `with` block. SIGINT is left alone if it is ignored or has a custom handler."""
        with ExitStack() as handlers:
            for number in handled_stop_signals():
                if number != signal.SIGINT or signal.getsignal(number) is signal.default_int_handler:
                    handlers.callback(restore_handler, number, install_handler(number, self))
            yield

    def exit_if_requested(self) -> None:
        """Raise `KeyboardInterrupt` after Ctrl-C, and exit with code 0 after any other stop signal."""
        if signals := self.requests.signals:
            raise KeyboardInterrupt if signals[-1] == signal.SIGINT else SystemExit(0)


def inherit_requests() -> ShutdownRequests:
    """Return the requests of the installed `ExitOnSignal`, if any, for the handler that is about to replace it."""
    for handler in map(signal.getsignal, STOP_SIGNALS):
        if isinstance(handler, ExitOnSignal):
            return handler.requests
    return ShutdownRequests()


class StopSignals:
    """Calls `stop` with the signal number of each stop request, and `stop_now` if a signal interrupts running jobs.

    `must_interrupt` is told whether the signal is the first or a repeat, and decides whether to interrupt. All three
    callbacks run in a signal handler, so they must not take a lock. No handlers are installed outside the main thread,
    because Python does not allow it.
    """

    def __init__(
        self, stop: Callable[[int], None], stop_now: Callable[[], None], must_interrupt: Callable[[bool], bool]
    ) -> None:
        self._stop = stop
        self._stop_now = stop_now
        self._must_interrupt = must_interrupt
        self._requests = ShutdownRequests()
        # Bound once for identity comparisons: each attribute access creates a new method object.
        self._handler = self._receive
        self._previous: dict[int, Any] = {}
        self._blocked: set[int] = set()

    def __enter__(self) -> StopSignals:
        if threading.current_thread() is threading.main_thread():
            self._requests = inherit_requests()
            self._previous = {number: install_handler(number, self._handler) for number in handled_stop_signals()}
            self._blocked = block_signals(())
            if self._requests.signals:
                self._stop(self._requests.signals[0])
        return self

    def __exit__(self, *exception: object) -> None:
        for number, handler in self._previous.items():
            restore_handler(number, handler)
        self._previous.clear()

    def reinstall(self) -> None:
        """Install the handlers again if a job has replaced them or blocked the signals."""
        if not self._previous:
            return
        for number in self._previous:
            if not is_installed(number, self._handler):
                signal.signal(number, self._handler)
        restore_signal_mask(self._blocked)

    def _receive(self, number: int, frame: FrameType | None) -> None:
        if is_new := self._requests.record(number):
            self._stop(number)
        is_further_request = is_new and len(self._requests.signals) > 1
        if self._must_interrupt(not is_further_request) and not is_hangup(number):
            self._stop_now()


@contextmanager
def handle_pause_signals(on_change: Callable[[bool], None] = lambda is_paused: None) -> Iterator[Callable[[], bool]]:
    """Yield a function that returns True from SIGUSR2 until SIGCONT. The handler calls `on_change` on each change.

    A supervisor handles these signals itself. In a supervised worker, this only prevents them from killing the process.
    """
    is_paused = False

    def receive(number: int, frame: FrameType | None) -> None:
        nonlocal is_paused
        before = is_paused
        is_paused = number == signal.SIGUSR2
        if is_paused is not before:
            on_change(is_paused)

    with ExitStack() as handlers:
        if threading.current_thread() is threading.main_thread():
            for number in find_signals("SIGUSR2", "SIGCONT"):
                handlers.callback(restore_handler, number, install_handler(number, receive))
        yield lambda: is_paused


def stop_message(jobs: int, *, grace: float | None = None, why: str = "", again: bool = True) -> str:
    """Return the log line for a shutdown that is waiting for jobs. Set `again` if a second signal would abort them."""
    limit = "" if grace is None else f"up to {grace:g} s "
    what, them = ("1 running job", "it") if jobs == 1 else (f"{jobs} running jobs", "them")
    hint = f"; a second signal interrupts {them}" if again else ""
    return f"Stopping{why and f' because {why}'}: waiting {limit}for {what}{hint}."


def interrupt_message(number: int, jobs: str) -> str:
    """Return the log line for the signal that interrupts these running jobs."""
    return f"Received a second stop signal ({signal.Signals(number).name}); interrupting {jobs}."


PAUSE_SIGNAL = "SIGUSR2"
"""The reason passed to `worker_paused` receivers when a signal caused the pause."""


def pause_message(is_paused: bool) -> str:
    """Return the log line for pausing or resuming by signal."""
    return "Workers paused until SIGCONT." if is_paused else "Workers resumed."


class BusyFlag(NullWriter):
    """A minimal scoreboard writer for unsupervised workers. Records only whether a job is running."""

    is_busy = False

    def job_entered(self, position: int) -> None:
        """Record that a job has started."""
        self.is_busy = True

    def idle(self) -> None:
        """Record that the worker is no longer running application code."""
        self.is_busy = False


REPORT_SECONDS = 2.0
"""How long shutdown waits for signal receivers, in seconds."""


class SignalReporter:
    """Logs the process's stop and pause signals, and sends `worker_interrupted` and related signals.

    `running` returns the number of running jobs. Reporting happens in a background thread, because the interrupted job
    may hold a logging lock, and because a receiver may be slow.
    """

    def __init__(self, events: ConnectionEvents, queues: Sequence[str], running: Callable[[], int]) -> None:
        self._events = events
        self._queues = queues
        self._running = running
        self._has_stopped = False
        self._thread = CallThread("signals", blocks_signals=True)
        self._thread.start()

    def report_stop(self, number: int) -> None:
        """Report a stop request. Any but the first interrupts the jobs. Safe to call from a signal handler."""
        if not self._has_stopped:
            self._has_stopped = True
            self._thread.call(partial(self._report_stop, number, self._running()))
        elif jobs := self._running():
            message = interrupt_message(number, "1 running job" if jobs == 1 else f"{jobs} running jobs")
            self._thread.call(partial(log.write, logger, logging.INFO, message))

    def report_pause(self, is_paused: bool) -> None:
        """Report that the workers have paused or resumed. Safe to call from a signal handler."""
        self._thread.call(partial(self._report_pause, is_paused))

    def close(self) -> None:
        """Wait briefly for pending reports, then stop the thread."""
        self._thread.stop(REPORT_SECONDS)

    def _report_stop(self, number: int, jobs: int) -> None:
        if jobs:
            log.write(logger, logging.INFO, stop_message(jobs))
        self._events.interrupted(self._queues, signal=signal.Signals(number).name, running=jobs)

    def _report_pause(self, is_paused: bool) -> None:
        log.write(logger, logging.INFO, pause_message(is_paused))
        self._events.pause_changed(self._queues, is_paused=is_paused, reason=PAUSE_SIGNAL)
