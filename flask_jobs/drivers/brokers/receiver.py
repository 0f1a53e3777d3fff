"""Moves messages from a broker into the store in a background thread, and decides how many to prefetch and when."""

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
from ...driver.envelope import Reservation
from ...errors import JobsError, StoreRefused
from .outage import RECEIVE_BACKOFF, track_outages
from .transport import BrokerMessage, BrokerUnavailable, Transport

logger = logging.getLogger(__name__)

MIN_CHUNK_SIZE = 10
"""The minimum number of messages to request."""

MAX_CHUNK_SIZE = 500
"""The maximum number of messages in one chunk."""

# Thresholds in seconds. The chunk size grows if workers consume a chunk in less than `_GROW_BELOW`, and shrinks if they
# take longer than `_SHRINK_ABOVE`.
_GROW_BELOW = 0.5
_SHRINK_ABOVE = 2.0

# From this chunk size up, workers are fast enough that the next chunk is prefetched before the store runs empty.
_REFILL_THRESHOLD = 4 * MIN_CHUNK_SIZE

# How often to poll queues with a higher priority than the one being worked on, in seconds.
_PRIORITY_POLL_INTERVAL = 1.0

# How often to poll while the broker is empty and the store is not, in seconds.
_EMPTY_POLL_INTERVAL = 0.05

# The delay before listening again, in seconds, unless the broker's backoff applies.
_LISTEN_DELAY = 1.0

# How long to hold messages that cannot be stored, in seconds. A full store affects every worker, so messages are held
# until just before RabbitMQ's acknowledgement timeout. For other errors the hold is short, because a different worker
# may succeed.
_HOLD_WHILE_FULL = 1_500.0
_HOLD = 30.0

# How long `close` waits for the thread, in seconds.
_CLOSE_TIMEOUT = 5.0


class _Mode(Enum):
    """Selects the transport method that handles a request."""

    RECEIVE = auto()
    RECHECK = auto()
    LISTEN = auto()
    COLLECT = auto()


@dataclass(slots=True, eq=False)
class _Request:
    """A request to ingest up to `limit` messages from these queues. `taken` is None after an error.

    `include_paused` is set for requests from operators rather than workers.
    """

    queues: Sequence[str]
    limit: int
    include_paused: bool = False
    mode: _Mode = _Mode.RECEIVE
    taken: int | None = None
    began: float = field(default_factory=clock.monotonic)
    ended: threading.Event = field(default_factory=threading.Event)


class Receiver:
    """Receives messages, stores them, and only then acknowledges them.

    `paused` queries the store for the paused queues. It is called before each receive, so that nothing is received
    while the store is unavailable. This matters because brokers count deliveries and eventually drop a message.

    `store` stores the jobs and returns the stored messages. Its second argument indicates whether the request reached
    its limit. If it raises, the messages are held and retried, because requeuing them would add to their delivery
    count.

    Only the receiver's thread blocks on the broker, so a worker that has found jobs in the store is never held up.
    """

    def __init__(
        self,
        transport: Transport,
        *,
        paused: Callable[[], Collection[str]],
        store: Callable[[Sequence[BrokerMessage], bool], Sequence[BrokerMessage]],
    ) -> None:
        self._transport = transport
        self._paused = paused
        self._store = store
        self._outage = track_outages(f"Cannot fetch jobs from {transport.name}", max_delay=RECEIVE_BACKOFF)
        self._storing = track_outages(
            f"Cannot store messages from {transport.name}", max_delay=RECEIVE_BACKOFF, subject="The store"
        )
        self._requeue_at = math.inf
        self._changed = threading.Condition()
        self._requests: deque[_Request] = deque()
        self._overdue: _Request | None = None
        self._listeners: list[Sequence[str]] = []
        self._listen_at = 0.0
        self._thread: threading.Thread | None = None
        self._is_closing = False

    def take(self, queues: Sequence[str], limit: int, *, timeout: float, include_paused: bool = False) -> int | None:
        """Ingest up to `limit` messages that are available now, and return the number ingested.

        Returns None if the broker is unavailable, or does not respond within `timeout` seconds.
        """
        return self._await(_Request(queues, limit, include_paused), timeout)

    def recheck(self, queues: Sequence[str], *, timeout: float, include_paused: bool = False) -> int | None:
        """Ingest any messages that `take` may have missed. The return value has the same meaning as for `take`."""
        if not self._transport.may_miss_messages:
            return 0
        return self._await(_Request(queues, MIN_CHUNK_SIZE, include_paused, _Mode.RECHECK), timeout)

    def _await(self, request: _Request, timeout: float) -> int | None:
        if self._outage.is_backing_off or self._storing.is_ongoing:
            return None
        # Successive calls share one timeout while the broker is unresponsive.
        overdue = self._overdue
        if overdue is not None and not overdue.ended.wait(max(0.0, overdue.began + timeout - clock.monotonic())):
            return None
        request = self._add(request)
        # During an outage, the thread retries in the background and callers do not wait.
        if not request.ended.wait(0.0 if self._outage.is_ongoing else timeout):
            self._overdue = request
        return request.taken

    def take_in_background(self, queues: Sequence[str], limit: int) -> None:
        """Ingest up to `limit` messages in the background."""
        if not self._outage.is_ongoing:
            self._add(_Request(queues, limit))

    @contextmanager
    def listening(self, queues: Sequence[str]) -> Iterator[None]:
        """Ingest messages as they arrive, for the duration of the `with` block."""
        with self._changed:
            self._listeners.append(queues)
            self._wake()
        try:
            yield
        finally:
            with self._changed:
                self._listeners.remove(queues)
            self._transport.interrupt()

    def close(self) -> None:
        """Stop the thread. The next request restarts it."""
        with self._changed:
            thread = self._thread
            self._thread = None
            self._is_closing = True
            self._transport.on_late_arrival = None
            self._changed.notify_all()
        self._transport.interrupt()
        if thread is not None:
            thread.join(_CLOSE_TIMEOUT)
        self._overdue = None

    def close_idle(self) -> None:
        """Ask the thread to close its connection, unless a worker is waiting for messages."""
        with self._changed:
            if self._thread is not None and not self._listeners:
                self._requeue_at = 0.0
                self._collect_soon()

    def _add(self, request: _Request) -> _Request:
        """Queue the request, or merge it into an equivalent one that is still pending."""
        with self._changed:
            wanted = request.queues, request.include_paused, request.mode
            for other in self._requests:
                if (other.queues, other.include_paused, other.mode) == wanted:
                    other.limit = max(other.limit, request.limit)
                    return other
            self._requests.append(request)
            self._wake()
            return request

    def _collect_soon(self) -> None:
        with self._changed:
            if not self._is_closing:
                self._add(_Request((), MIN_CHUNK_SIZE, mode=_Mode.COLLECT))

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
                request.taken = self._execute(request)
            finally:
                request.ended.set()
            if clock.monotonic() >= self._requeue_at:
                self._requeue_held()
            if request.taken is None:
                self._listen_at = clock.monotonic() + (self._outage.seconds_left or _LISTEN_DELAY)

    def _next(self) -> _Request | None:
        with self._changed:
            while not self._is_closing:
                if self._requests:
                    return self._requests.popleft()
                left = self._listen_at - clock.monotonic()
                if self._listeners and left <= 0:
                    queues = dict.fromkeys(queue for wait in self._listeners for queue in wait)
                    return _Request(list(queues), MIN_CHUNK_SIZE, mode=_Mode.LISTEN)
                self._changed.wait(left if self._listeners else None)
            return None

    def _execute(self, request: _Request) -> int | None:
        try:
            return self._ingest(request)
        except BrokerUnavailable as error:
            self._outage.back_off(error)
        except JobsError as error:  # the worker gets the same error itself, and waits for the store
            log.write(logger, logging.DEBUG, "Messages stay in %s: %s", self._transport.name, error)
        except Exception:  # a bug must not kill the thread, or no more jobs would arrive
            log.exception(logger, "Could not ingest messages from %s; retrying.", self._transport.name)
        self._requeue_held()
        return None

    def _ingest(self, request: _Request) -> int | None:
        if request.mode is _Mode.COLLECT:
            return self._settle(request, self._transport.collect())
        paused = self._paused()
        queues = [queue for queue in request.queues if request.include_paused or queue not in paused]
        if not queues:
            return None if request.mode is _Mode.LISTEN else 0
        messages = self._receive(request, queues)
        failing = [self._transport.outages.of(queue).is_ongoing for queue in queues]
        if not all(failing):
            self._outage.record_success()
        # An operator must not mistake an unavailable queue for an empty one.
        if request.include_paused and any(failing) and not messages:
            return None
        return self._settle(request, messages)

    def _receive(self, request: _Request, queues: Sequence[str]) -> list[BrokerMessage]:
        if request.mode is _Mode.LISTEN:
            return self._transport.listen(queues, request.limit, self._must_stop_listening)
        if request.mode is _Mode.RECHECK:
            return self._transport.recheck(queues)
        return self._transport.receive(queues, request.limit)

    def _settle(self, request: _Request, messages: Sequence[BrokerMessage]) -> int:
        """Store and acknowledge the messages. Rejected messages are held, so that they do not block the rest."""
        if messages:
            stored = self._store_with_retries(request, messages)
            self._transport.done(stored)
            if len(stored) < len(messages):
                self._requeue_at = min(self._requeue_at, clock.monotonic() + _HOLD)
        return len(messages)

    def _store_with_retries(self, request: _Request, messages: Sequence[BrokerMessage]) -> Sequence[BrokerMessage]:
        began = clock.monotonic()
        try:
            while True:
                try:
                    stored = self._store(messages, len(messages) >= request.limit)
                except JobsError as error:
                    self._storing.back_off(error)
                    request.ended.set()
                    limit = _HOLD_WHILE_FULL if isinstance(error, StoreRefused) else _HOLD
                    if clock.monotonic() - began > limit or not self._pause(self._storing.seconds_left):
                        raise
                    self._transport.keep_alive()
                else:
                    self._storing.record_success()
                    return stored
        finally:
            self._storing.reset()

    def _pause(self, seconds: float) -> bool:
        """Sleep for `seconds`. Returns False early if the receiver is closed."""
        with self._changed:
            return not self._changed.wait_for(lambda: self._is_closing, seconds)

    def _requeue_held(self) -> None:
        self._requeue_at = math.inf
        self._transport.requeue_held()

    def _must_stop_listening(self) -> bool:
        return bool(self._is_closing or self._requests or not self._listeners)


class Prefetcher:
    """Keeps slightly more jobs in the store than this process's workers consume.

    The remaining jobs stay in the broker, where metrics and autoscalers can see them. `total` counts all prefetched
    jobs. Threads may share an instance, because its counts need not be exact.
    """

    def __init__(self) -> None:
        self.chunk_size = MIN_CHUNK_SIZE
        self.total = 0
        self._left = 0
        self._taken_at = self._poll_at = self._refill_at = self._priority_polled_at = float("-inf")
        self._higher_priority: Sequence[str] = ()

    def next_poll(self, queues: Sequence[str], limit: int) -> tuple[Sequence[str], int]:
        """Return the broker queues to poll before a pop of up to `limit` jobs, and how many jobs to request.

        Returns no queues if the store already has enough jobs.
        """
        now = clock.monotonic()
        if self._left < limit and now >= self._poll_at:
            return queues, max(self.chunk_size, limit)
        if self._higher_priority and now >= self._priority_polled_at + _PRIORITY_POLL_INTERVAL:
            self._priority_polled_at = now
            return self._higher_priority, MIN_CHUNK_SIZE
        return (), 0

    def must_refill(self) -> bool:
        """Whether to prefetch the next chunk while the workers consume the current one."""
        now = clock.monotonic()
        if (
            self.chunk_size < _REFILL_THRESHOLD
            or self._left > self.chunk_size // 2
            or now < max(self._poll_at, self._refill_at)
        ):
            return False
        self._refill_at = now + _EMPTY_POLL_INTERVAL
        return True

    def record_fetched(self, count: int, *, is_full: bool) -> None:
        """Record prefetched jobs. `is_full` means the request reached its limit, so the broker may have more."""
        now = clock.monotonic()
        seconds = now - self._taken_at
        if not is_full or seconds > _SHRINK_ABOVE:
            self.chunk_size = max(MIN_CHUNK_SIZE, self.chunk_size // 2)
        elif seconds < _GROW_BELOW:
            self.chunk_size = min(MAX_CHUNK_SIZE, 4 * self.chunk_size)
        self.total += count
        self._left = max(0, self._left) + count
        self._taken_at = now
        self._poll_at = now if is_full else now + _EMPTY_POLL_INTERVAL

    def record_sent(self) -> None:
        """Record that this process has sent jobs, so the broker is not empty."""
        self._poll_at = float("-inf")

    def record_popped(self, queues: Sequence[str], reservations: Sequence[Reservation]) -> None:
        """Record the jobs that a pop from these queues has reserved."""
        self._left = self._left - len(reservations) if reservations else 0
        self._higher_priority = queues[: queues.index(reservations[0].envelope.queue)] if reservations else ()
