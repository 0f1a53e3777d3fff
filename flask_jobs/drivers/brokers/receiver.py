"""Takes messages from a broker into the store, in a thread of its own."""

from __future__ import annotations

import logging
import math
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import Enum, auto

from ... import clock
from ..._internal import log
from ..._internal.threads import start_with_signals_blocked
from ...errors import JobsError, StoreRefused
from .outage import RECEIVE_BACKOFF, BrokerOutage
from .transport import BrokerAway, Parcel, Transport

logger = logging.getLogger(__name__)

SMALLEST = 10
"""How many messages are taken in at least, if so many are there."""

# The pause after any reason not to listen, other than an outage of the broker, in seconds.
_REST = 1.0

# How long to hold messages that cannot be stored, in seconds. A full store is full for all workers, so hold them for
# almost RabbitMQ's acknowledgement timeout. Otherwise another worker may succeed.
_HOLD_WHILE_FULL, _HOLD = 1_500.0, 30.0

# How long `close` waits for the thread, in seconds.
_PATIENCE = 5.0


class _Mode(Enum):
    """The method of the transport that serves a request."""

    RECEIVE = auto()
    RECHECK = auto()
    LISTEN = auto()
    COLLECT = auto()


@dataclass(slots=True, eq=False)
class _Request:
    """Take in up to `most` messages of these queues. `taken` is None after an error.

    `also_paused`: an operator has asked, and not a worker.
    """

    queues: Sequence[str]
    most: int
    also_paused: bool = False
    mode: _Mode = _Mode.RECEIVE
    taken: int | None = None
    began: float = field(default_factory=clock.monotonic)
    ended: threading.Event = field(default_factory=threading.Event)


class Receiver:
    """Receives messages, has them stored, and only then confirms them.

    `paused` asks the store for the paused queues. It is called before each reception, so that nothing is received while
    the store is away: brokers count how often a message was received, and drop it in the end. `store` stores the jobs
    of the messages, and returns those messages that are stored; it is told whether as many came as were asked for.
    If it raises, the messages are held and offered to it again, because each redelivery would count.

    Only this thread waits for the broker. So a worker that has found jobs in the store never does.
    """

    def __init__(
        self,
        transport: Transport,
        *,
        paused: Callable[[], Collection[str]],
        store: Callable[[Sequence[Parcel], bool], Sequence[Parcel]],
    ) -> None:
        self._transport = transport
        self._paused = paused
        self._store = store
        self._outage = BrokerOutage(f"Cannot fetch jobs from {transport.name}", longest=RECEIVE_BACKOFF)
        self._storing = BrokerOutage(
            f"Cannot store messages from {transport.name}", longest=RECEIVE_BACKOFF, subject="The store"
        )
        self._give_back_at = math.inf
        self._changed = threading.Condition()
        self._requests: deque[_Request] = deque()
        self._late: _Request | None = None
        self._waits: list[Sequence[str]] = []
        self._listen_at = 0.0
        self._thread: threading.Thread | None = None
        self._is_closing = False

    def take(self, queues: Sequence[str], most: int, *, patience: float, also_paused: bool = False) -> int | None:
        """Take in up to `most` messages that are there now, and return how many were.

        Returns None if that is unknown: the broker is away, or has not answered after `patience` seconds.
        """
        return self._await(_Request(queues, most, also_paused), patience)

    def recheck(self, queues: Sequence[str], *, patience: float, also_paused: bool = False) -> int | None:
        """Take in messages that an empty `take` may have missed. Returns the same as `take`."""
        if not self._transport.may_miss_messages:
            return 0
        return self._await(_Request(queues, SMALLEST, also_paused, _Mode.RECHECK), patience)

    def _await(self, request: _Request, patience: float) -> int | None:
        if self._outage.must_pause or self._storing.is_on:
            return None
        # Several calls together wait no longer for a broker that does not answer than one of them would.
        late = self._late
        if late is not None and not late.ended.wait(max(0.0, late.began + patience - clock.monotonic())):
            return None
        request = self._add(request)
        # While the broker is away, the tries go on in the thread alone.
        if not request.ended.wait(0.0 if self._outage.is_on else patience):
            self._late = request
        return request.taken

    def take_soon(self, queues: Sequence[str], most: int) -> None:
        """Take in up to `most` messages, without waiting for them."""
        if not self._outage.is_on:
            self._add(_Request(queues, most))

    @contextmanager
    def listening(self, queues: Sequence[str]) -> Iterator[None]:
        """Within the block, take in messages as they come."""
        with self._changed:
            self._waits.append(queues)
            self._wake()
        try:
            yield
        finally:
            with self._changed:
                self._waits.remove(queues)
            self._transport.interrupt()

    def close(self) -> None:
        """End the thread. The next call starts it again."""
        with self._changed:
            thread, self._thread = self._thread, None
            self._is_closing = True
            self._transport.on_late_arrival = None
            self._changed.notify_all()
        self._transport.interrupt()
        if thread is not None:
            thread.join(_PATIENCE)
        self._late = None

    def close_idle(self) -> None:
        """Let the thread close its connection, unless a worker is waiting for messages."""
        with self._changed:
            if self._thread is not None and not self._waits:
                self._give_back_at = 0.0
                self._collect_soon()

    def _add(self, request: _Request) -> _Request:
        """Add the request, or join it to the same one of another thread that has not begun."""
        with self._changed:
            for other in self._requests:
                if (other.queues, other.also_paused, other.mode) == (request.queues, request.also_paused, request.mode):
                    other.most = max(other.most, request.most)
                    return other
            self._requests.append(request)
            self._wake()
            return request

    def _collect_soon(self) -> None:
        with self._changed:
            if not self._is_closing:
                self._add(_Request((), SMALLEST, mode=_Mode.COLLECT))

    def _wake(self) -> None:
        if self._thread is None:
            self._is_closing = False
            self._transport.on_late_arrival = self._collect_soon
            self._thread = threading.Thread(target=self._run, name="flask-jobs-receiver", daemon=True)
            start_with_signals_blocked(self._thread)
        self._changed.notify_all()
        self._transport.interrupt()

    def _run(self) -> None:
        while (request := self._next()) is not None:
            try:
                request.taken = self._carry_out(request)
            finally:
                request.ended.set()
            if clock.monotonic() >= self._give_back_at:
                self._give_back()
            if request.taken is None:
                self._listen_at = clock.monotonic() + (self._outage.seconds_left or _REST)

    def _next(self) -> _Request | None:
        with self._changed:
            while not self._is_closing:
                if self._requests:
                    return self._requests.popleft()
                left = self._listen_at - clock.monotonic()
                if self._waits and left <= 0:
                    queues = dict.fromkeys(queue for wait in self._waits for queue in wait)
                    return _Request(list(queues), SMALLEST, mode=_Mode.LISTEN)
                self._changed.wait(left if self._waits else None)
            return None

    def _carry_out(self, request: _Request) -> int | None:
        try:
            return self._take_in(request)
        except BrokerAway as error:
            self._outage.note_failure(error)
        except JobsError as error:  # the worker's own calls meet the same error, and it waits for the store
            log.write(logger, logging.DEBUG, "Messages stay in %s: %s", self._transport.name, error)
        except Exception:  # a bug must not end the thread: no more jobs would come
            log.exception(logger, "Could not ingest messages from %s; retrying.", self._transport.name)
        self._give_back()
        return None

    def _take_in(self, request: _Request) -> int | None:
        if request.mode is _Mode.COLLECT:
            return self._settle(request, self._transport.collect())
        paused = self._paused()
        queues = [queue for queue in request.queues if request.also_paused or queue not in paused]
        if not queues:
            return None if request.mode is _Mode.LISTEN else 0
        parcels = self._receive(request, queues)
        failing = [self._transport.outages.of(queue).is_on for queue in queues]
        if not all(failing):
            self._outage.note_answer()
        # An operator must not take an unavailable queue for an empty one.
        if request.also_paused and any(failing) and not parcels:
            return None
        return self._settle(request, parcels)

    def _receive(self, request: _Request, queues: Sequence[str]) -> list[Parcel]:
        if request.mode is _Mode.LISTEN:
            return self._transport.listen(queues, request.most, self._must_stop_listening)
        if request.mode is _Mode.RECHECK:
            return self._transport.recheck(queues)
        return self._transport.receive(queues, request.most)

    def _settle(self, request: _Request, parcels: Sequence[Parcel]) -> int:
        """Store and confirm the messages. Those that the store rejects are held, so that later ones can pass."""
        if parcels:
            stored = self._store_with_retries(request, parcels)
            self._transport.done(stored)
            if len(stored) < len(parcels):
                self._give_back_at = min(self._give_back_at, clock.monotonic() + _HOLD)
        return len(parcels)

    def _store_with_retries(self, request: _Request, parcels: Sequence[Parcel]) -> Sequence[Parcel]:
        began = clock.monotonic()
        try:
            while True:
                try:
                    stored = self._store(parcels, len(parcels) >= request.most)
                except JobsError as error:
                    self._storing.note_failure(error)
                    request.ended.set()
                    limit = _HOLD_WHILE_FULL if isinstance(error, StoreRefused) else _HOLD
                    if clock.monotonic() - began > limit or not self._pause(self._storing.seconds_left):
                        raise
                    self._transport.keep_alive()
                else:
                    self._storing.note_answer()
                    return stored
        finally:
            self._storing.reset()

    def _pause(self, seconds: float) -> bool:
        """Sleep. Returns False as soon as the receiver is closed."""
        with self._changed:
            return not self._changed.wait_for(lambda: self._is_closing, seconds)

    def _give_back(self) -> None:
        self._give_back_at = math.inf
        self._transport.give_back()

    def _must_stop_listening(self) -> bool:
        return bool(self._is_closing or self._requests or not self._waits)
