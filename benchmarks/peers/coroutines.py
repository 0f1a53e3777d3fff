"""The common base of libraries whose calls are coroutines."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Sequence

import uvloop

from . import NoBulkDispatch, Peer


class AsyncPeer(Peer):
    """A library whose calls are awaited one after the other, on one event loop that keeps running between them."""

    def prepare(self) -> None:
        self._runner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
        self._runner.run(self.open())

    def dispatch(self, number: int, seconds: float) -> None:
        self._runner.run(self.dispatch_async(number, seconds))

    def dispatch_each(self, numbers: Sequence[int], seconds: float) -> None:
        self._runner.run(self._dispatch_each(numbers, seconds))

    def dispatch_many(self, numbers: Sequence[int], seconds: float) -> None:
        self._runner.run(self.dispatch_many_async(numbers, seconds))

    @abstractmethod
    async def open(self) -> None:
        """Prepare the store, and connect."""

    @abstractmethod
    async def dispatch_async(self, number: int, seconds: float) -> None:
        """Dispatch one job."""

    async def dispatch_many_async(self, numbers: Sequence[int], seconds: float) -> None:
        """Dispatch many jobs with the library's bulk call."""
        raise NoBulkDispatch

    async def _dispatch_each(self, numbers: Sequence[int], seconds: float) -> None:
        for number in numbers:
            await self.dispatch_async(number, seconds)
