"""The bare loop on each store, without jobs, app or guarantees. Each step deletes 50 bodies and fetches 50 more."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Sequence

from ..bare import Bare, open_bare
from ..record import perform
from . import STORE, URL, Peer

BATCH_SIZE = 50
PADDING = "x" * 120  # pads the body to the size of the same job in flask_jobs


class BareLoop(Peer):
    single_process = True

    def __init__(self) -> None:
        self._bare: Bare = open_bare(STORE, URL)

    def prepare(self) -> None:
        self._bare.prepare()

    def dispatch(self, number: int, seconds: float) -> None:
        self.dispatch_many((number,), seconds)

    def dispatch_many(self, numbers: Sequence[int], seconds: float) -> None:
        self._bare.insert([json.dumps((number, seconds, PADDING)) for number in numbers])

    def command(self, processes: int, threads: int) -> list[str]:
        return [sys.executable, "-m", __name__]

    def loop(self) -> None:
        """Run jobs forever."""
        done: Sequence[object] = ()
        while True:
            done, bodies = self._bare.exchange(done, BATCH_SIZE)
            for body in bodies:
                number, seconds, _padding = json.loads(body)
                perform(number, seconds)
            if not bodies:
                time.sleep(0.02)


peer = BareLoop()

if __name__ == "__main__":
    peer.loop()
