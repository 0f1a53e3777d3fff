"""Finds the queues that ``*`` stands for in `--queue` and `JOBS_POOLS`, and lets them take turns."""

from __future__ import annotations

import logging
import math
import random
import threading
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Sequence

from .. import clock
from .._internal import log
from ..driver import Driver, Inspectable
from ..driver.envelope import Reservation
from ..errors import ConnectionLost, StoreRefused
from .outage import sleep

logger = logging.getLogger(__name__)

WILDCARD = "*"

# Seconds between searches for new queues, and until a queue that has stayed empty is no longer polled.
_SEARCH_EVERY = 5.0
_FORGET_AFTER = 600.0


class QueueWildcard:
    """Matches the `declared` queues and those that recently had jobs, except the `named` ones. Thread-safe."""

    def __init__(self, driver: Inspectable, *, declared: Collection[str], named: Collection[str]) -> None:
        self._driver = driver
        self._declared = frozenset(declared)
        self._named = frozenset(named)
        self._seen_at: dict[str, float] = {}
        self._lock = threading.Lock()
        self._was_refused = False
        self.next_search = -math.inf
        """The monotonic time at which `last_matches` expires."""
        self.last_matches: Sequence[str] = sorted(self._declared - self._named)
        """The result of the latest successful search. Reading it never blocks."""

    def find_matches(self, *, refresh: bool = False) -> Sequence[str]:
        """Return the sorted queues. Queries the store every five seconds, or immediately with `refresh`."""
        with self._lock:
            if refresh or clock.monotonic() >= self.next_search:
                self._search()
                self.next_search = clock.monotonic() + _SEARCH_EVERY
            return self.last_matches

    def record_use(self, queues: Iterable[str]) -> None:
        """Record that these queues had jobs. A search misses a queue that workers keep empty. Never blocks."""
        self._seen_at.update(dict.fromkeys(queues, clock.monotonic()))

    def _search(self) -> None:
        try:
            self.record_use(self._driver.queues())
        except ConnectionLost:  # the next fetch reports the outage
            return
        except StoreRefused as error:
            if not self._was_refused:
                log.write(logger, logging.WARNING, "Could not list the queues, so * finds no new ones: %s", error)
            self._was_refused = True
            return
        self._was_refused = False
        cutoff = clock.monotonic() - _FORGET_AFTER
        for queue, seen_at in self._seen_at.copy().items():
            if seen_at < cutoff:
                del self._seen_at[queue]
        self.last_matches = sorted(self._declared.union(self._seen_at.copy()) - self._named)


class WildcardRotation:
    """Orders the matched queues for each fetch, starting after the one served last, so that none can starve."""

    def __init__(self, wildcard: QueueWildcard) -> None:
        self._wildcard = wildcard
        self._polled: Sequence[str] = ()
        self._served_last: str | None = None

    def expand(self, queues: Sequence[str]) -> Sequence[str]:
        """Return the queues for the next fetch, with ``*`` replaced."""
        self._polled = matches = self._wildcard.find_matches()
        if self._served_last is None:
            # Otherwise short-lived processes, as with --once or --recycle, would all serve the same queue.
            first = random.SystemRandom().randrange(len(matches) or 1)
        else:
            first = bisect_right(matches, self._served_last)
        return replace_wildcard(queues, [*matches[first:], *matches[:first]])

    def advance(self, reservations: Sequence[Reservation]) -> None:
        """Move past the last matched queue that a fetch took jobs from."""
        for reservation in reversed(reservations):
            if (queue := reservation.envelope.queue) in self._polled:
                self._served_last = queue
                self._wildcard.record_use([queue])
                return

    def has_new_queues(self) -> bool:
        """Whether the store now has a matching queue that the latest fetch did not poll."""
        return not set(self._polled).issuperset(self._wildcard.find_matches(refresh=True))


def replace_wildcard(queues: Sequence[str], matches: Sequence[str]) -> tuple[str, ...]:
    """Return the queues with `matches` in place of ``*``, which must be among them."""
    position = queues.index(WILDCARD)
    return (*queues[:position], *matches, *queues[position + 1 :])


def wait_for_jobs(
    driver: Driver,
    queues: Sequence[str],
    wildcard: QueueWildcard | None,
    *,
    timeout: float,
    stopping: Callable[[], bool],
) -> None:
    """Like `Driver.wait`, but expands ``*``, and returns when it is time to search for new queues."""
    if wildcard is not None:
        queues = replace_wildcard(queues, wildcard.find_matches())
        timeout = min(timeout, max(0.0, wildcard.next_search - clock.monotonic()))
    if queues:
        driver.wait(queues, timeout=timeout, stopping=stopping)
    else:
        sleep(timeout, until=stopping)
