"""A pytest plugin that terminates a stuck test process, after printing the stacks of all its threads.

pytest-timeout fails a single test, but it needs SIGALRM and an interpreter that still runs Python code, and its error
can be caught. This watchdog is the native thread of `faulthandler`, which needs neither signals nor the GIL.
"""

from __future__ import annotations

import faulthandler
import os
from collections.abc import Iterator
from typing import Any

import pytest
from pytest_timeout import Settings, is_debugging


class Watchdog:
    """Allows a test its timeout plus `grace` seconds, and any other step, such as collection, `idle` plus `grace`.

    xdist reports the test of a terminated worker as failed, and replaces the worker.
    """

    def __init__(self, *, grace: float = 30, idle: float = 600) -> None:
        self._grace = grace
        self._idle = idle
        self._timeout = 0.0
        self._stderr = os.dup(2)  # pytest redirects the original during tests

    def pytest_sessionstart(self) -> None:
        self._restart(self._idle)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self) -> Iterator[None]:
        self._timeout = 0.0
        self._restart(self._timeout)
        try:
            return (yield)
        finally:
            self._restart(self._idle)

    def pytest_timeout_set_timer(self, settings: Settings) -> None:
        self._timeout = settings.timeout
        self._restart(self._timeout)

    @pytest.hookimpl(trylast=True)
    def pytest_exception_interact(self, node: object) -> None:
        """Keep watching after a failure, at which pytest and pytest-timeout cancel their timers."""
        self._restart(self._timeout if isinstance(node, pytest.Item) else self._idle)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Iterator[None]:
        report: Any = yield
        report.timeout = self._timeout
        return report

    def pytest_runtest_logreport(self, report: Any) -> None:
        """Watch the xdist controller, too: it misses the end of a worker whose forked child keeps the pipe open."""
        if hasattr(report, "node") and hasattr(report, "timeout"):
            self._idle = max(self._idle, report.timeout + self._grace) if self._idle and report.timeout else 0
            self._restart(self._idle)

    def pytest_unconfigure(self, config: pytest.Config) -> None:
        # A worker now waits for the controller. Any other process may still hang at exit, joining a thread.
        self._restart(0 if hasattr(config, "workerinput") else self._idle)

    def _restart(self, seconds: float) -> None:
        """Start the countdown again; 0 turns it off."""
        if seconds and not is_debugging():
            faulthandler.dump_traceback_later(seconds + self._grace, exit=True, file=self._stderr)
        else:
            faulthandler.cancel_dump_traceback_later()
