"""Runs several functions concurrently on a simulated clock. Only one runs at a time, so every run is the same."""

import heapq
import itertools
import math
import threading
from concurrent.futures import ThreadPoolExecutor


class Timeline:
    """`travel` moves the library's clock. Time passes only in `sleep`, in whole milliseconds."""

    def __init__(self, travel):
        self._travel = travel
        self._milliseconds = 0
        self._sleepers = []
        self._order = itertools.count()

    @property
    def now(self):
        return self._milliseconds / 1_000

    def run(self, functions):
        """Call each function in a thread of its own, and return when all have ended."""
        with ThreadPoolExecutor(len(functions)) as threads:
            calls = [threads.submit(self._call, function, self._set_alarm(0)) for function in functions]
            self._wake_next()
        for call in calls:
            call.result()

    def sleep(self, seconds):
        alarm = self._set_alarm(seconds)
        self._wake_next()
        alarm.wait()

    def _call(self, function, alarm):
        alarm.wait()
        try:
            function()
        finally:
            self._wake_next()

    def _set_alarm(self, seconds):
        alarm = threading.Event()
        heapq.heappush(self._sleepers, (self._milliseconds + math.ceil(seconds * 1_000), next(self._order), alarm))
        return alarm

    def _wake_next(self):
        if self._sleepers:
            at, _, alarm = heapq.heappop(self._sleepers)
            self._travel((at - self._milliseconds) / 1_000)
            self._milliseconds = at
            alarm.set()
