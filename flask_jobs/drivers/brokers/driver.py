"""Puts a broker before a store: jobs travel through the broker, and are stored before the broker forgets them.

`through_broker` adds that to the class of a store's driver. All that concerns running jobs is the store's.
"""

from __future__ import annotations

import logging
import secrets
import types
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, TypeVar, cast

from ... import clock
from ..._internal import log
from ..._internal.ids import new_id
from ...driver import PORTION, Driver
from ...driver.envelope import After, Envelope, Exchange, Popped, Room, Settlement
from ...driver.notes import Note, ScheduleStep
from ...driver.operator_capabilities import ListsAllJobs, ListsInOrder
from ...driver.pushes import Push, Pushed
from ...driver.stored import Levels, Sizes, State, StoredJob
from ...driver.validation import queue_name
from ...errors import ConnectionLost, SchemaMissing, Stored, StoreError, StoreRefused
from ...registry.consumers import Message
from .. import Consumer
from .message import id_of, pack, unpack, unreadable
from .outage import BrokerOutage
from .prefetch import LARGEST, Supply
from .receiver import SMALLEST, Receiver
from .transport import BrokerAway, NotAccepted, NotSent, Parcel, Transport, Unsure

if TYPE_CHECKING:
    # Any driver with these capabilities follows in the order of base classes. The type checker wants one with bodies.
    from ..redis.driver import RedisDriver as StoreDriver
else:
    StoreDriver = Driver

logger = logging.getLogger(__name__)

# How long a pop waits for the broker, in seconds: while the store may have jobs, and after it had none.
_PATIENCE, _PATIENCE_WHEN_EMPTY = 1.0, 5.0

# A message is sent a second time only if the first try has failed within so many seconds.
_SEND_AGAIN_WITHIN = 5.0

# The longest pause between two tries to send, in seconds. A try may keep a request of the app waiting.
_LONGEST_PAUSE = 30.0

# Longer than any probe stays in the store, in seconds.
_NEVER = 365 * 86_400.0

# The size of a probe, and of the largest job that a healthy store is expected to accept, in characters. A full
# database often still has room for a small row.
_PROBE_SIZE, _LARGEST_PROBE = 262_144, 1_048_576

_PROBE_QUEUE = "flask_jobs.probe"

SENT_AND_STORED = "sent-and-stored"
"""The kind of note that remembers a job which was stored although the broker may have a copy of it."""


class Intake(StoreDriver):
    """Sends plain jobs through a broker, and takes them into the store a little before workers need them.

    Jobs that need an answer, a place or an instant are stored at once: those with a unique key or an id of the caller's
    choice or with `keep_result`, members of chains and batches, delayed jobs, and jobs for the front of a queue.
    """

    _transport: Transport

    def use_broker(
        self,
        transport: Transport,
        *,
        queues: Callable[[], Collection[str]],
        remember_ids: float,
        consumer: Callable[[str], Consumer | None] = lambda queue: None,
        used_queues: set[str] | None = None,
    ) -> None:
        """Connect to the broker. Called once, before any other method.

        `queues` returns the names of queues that may have jobs, for operators. The store remembers the id of an ended
        job for `remember_ids` seconds. `consumer` and `used_queues` are those of `Surroundings`.
        """
        self._transport = transport
        self._likely_queues = queues
        self._consumer_of = consumer
        self._remember_ids = remember_ids
        self._used_queues = set[str]() if used_queues is None else used_queues
        self._sending = BrokerOutage(f"Storing jobs directly, bypassing {transport.name}", longest=_LONGEST_PAUSE)
        self._supply = Supply()
        self._receiver = Receiver(transport, paused=self._ask_store, store=self._store_parcels)
        self._must_probe = True
        self._probing = BrokerOutage(f"Messages stay in {transport.name}", longest=1.0, subject="The store")

    # Dispatch

    def push(self, pushes: Sequence[Push]) -> list[Pushed]:
        """Send the jobs if all of them can travel by the broker and it answers; otherwise store them."""
        for push in pushes:
            queue_name(push.envelope.queue)
        if not pushes or self._sending.must_pause or not all(map(self._can_travel, pushes)):
            return super().push(pushes)
        parcels = [pack(push) for push in pushes]
        self._used_queues.update(parcel.queue for parcel in parcels)
        try:
            self._send_parcels(parcels)
        except NotAccepted:
            return super().push(pushes)
        except NotSent as error:
            self._sending.note_failure(error)
            return super().push(pushes)
        except Unsure as error:
            self._sending.note_failure(error)
            return self._store_sent(pushes)
        self._sending.note_answer()
        self._supply.note_sent()
        return [Pushed(push.envelope.id) for push in pushes]

    def _can_travel(self, push: Push) -> bool:
        """Whether the job stands alone, is due now, and needs neither a place nor an answer.

        In a queue with a consumer it would be taken for a message of another program.
        """
        is_due = isinstance(push.due, After) and push.due.seconds <= 0
        is_plain = is_due and push.envelope.ties is None and not push.front and not push.is_named
        return is_plain and self._consumer_of(push.envelope.queue) is None

    def _send_parcels(self, parcels: Sequence[Parcel]) -> None:
        began = clock.monotonic()
        try:
            self._transport.send(parcels)
        except Unsure:
            if clock.monotonic() - began > _SEND_AGAIN_WITHIN:
                raise
            try:
                self._transport.send(parcels)
            except NotSent as error:  # this time; the first time is as unsure as before
                raise Unsure(str(error)) from error

    def _store_sent(self, pushes: Sequence[Push]) -> list[Pushed]:
        """Store jobs of which the broker may have copies, and remember that for as long as the broker may keep them.

        The store forgets the ids of ended jobs sooner, and then would run a copy as a new job.
        """
        answers: list[Pushed] = []
        steps = [
            ScheduleStep(Note(SENT_AND_STORED, push.envelope.id, "", self._transport.keeps), None, push)
            for push in pushes
        ]
        try:
            for start in range(0, len(steps), PORTION):
                answers += [
                    answer if isinstance(answer, Pushed) else Pushed(push.envelope.id, stored=False)
                    for push, answer in zip(pushes[start:], self.advance(steps[start : start + PORTION]), strict=False)
                ]
        except SchemaMissing:  # tables of an earlier release have no notes; the ids are remembered as usual
            return super().push(pushes)
        except StoreError as error:
            raise ConnectionLost(
                f"{self._transport.name} did not confirm the jobs, and the store also failed: {error}",
                stored=Stored.UNKNOWN,
            ) from error
        return answers

    # Work

    def pop(self, queues: Sequence[str], token: str, room: Room) -> Popped:
        """Reserve due jobs of the store, after taking some in if it has few."""
        seen = self._look_before(queues, room.limit)
        return self._popped(super().pop(queues, token, room), seen, queues, token, room)

    def exchange(self, settlements: Sequence[Settlement], queues: Sequence[str], token: str, room: Room) -> Exchange:
        """Settle, then do the same as `pop`."""
        seen = self._look_before(queues, room.limit)
        exchange = super().exchange(settlements, queues, token, room)
        return replace(exchange, popped=self._popped(exchange.popped, seen, queues, token, room))

    def wait(self, queues: Sequence[str], *, timeout: float, stopping: Callable[[], bool]) -> None:
        """Wait for work in the store. Jobs that come by the broker meanwhile are stored, which ends the wait."""
        with self._receiver.listening(queues):
            super().wait(queues, timeout=timeout, stopping=stopping)

    def _look_before(self, queues: Sequence[str], limit: int) -> tuple[int, bool]:
        """Take in jobs if the store may have few of them.

        Returns how many were ever taken in, and whether all queues of the broker seemed empty.
        """
        wanted, most = self._supply.next_look(queues, limit)
        taken = self._take(wanted, most, patience=_PATIENCE) if wanted else None
        return self._supply.total, taken == 0 and wanted is queues

    def _popped(self, popped: Popped, seen: tuple[int, bool], queues: Sequence[str], token: str, room: Room) -> Popped:
        """Return what was popped. If that is nothing, take in jobs, and pop again if any have come since."""
        if not popped.reservations:
            total, is_empty = seen
            most = max(self._supply.portion, room.limit)
            is_empty = is_empty or self._take(queues, most, patience=_PATIENCE_WHEN_EMPTY) == 0
            if is_empty and self._supply.total == total:
                self._receiver.recheck(queues, patience=_PATIENCE_WHEN_EMPTY)
            if self._supply.total != total:
                again = super().pop(queues, token, room)
                popped = replace(again, reclaimed=popped.reclaimed + again.reclaimed)
        self._supply.note_popped(queues, popped.reservations)
        if popped.reservations and self._supply.must_refill():
            self._receiver.take_soon(queues, self._supply.portion)
        return popped

    def _take(self, queues: Sequence[str], most: int, *, patience: float) -> int | None:
        names = [queue_name(queue) for queue in queues]
        taken = self._receiver.take(names, most, patience=patience)
        if taken == 0:
            self._supply.note_taken(0, is_whole=False)
        return taken

    # Taking in

    def _ask_store(self) -> Collection[str]:
        """Return the paused queues. Raise if the store is unavailable or full."""
        if self._must_probe:
            if self._probing.must_pause:
                raise StoreRefused("The store has just refused a job.")
            self._probe_store()
        return super().paused()

    def _probe_store(self, size: int = 0) -> None:
        """Raise unless the store has room for a job of this size. A full store may still serve reads."""
        self._must_probe = True
        filler = secrets.token_hex(min(max(size, _PROBE_SIZE), _LARGEST_PROBE) // 2)  # random, so not compressed away
        try:
            super().push([Push(Envelope(new_id(), "probe", _PROBE_QUEUE, filler), due=After(_NEVER))])
        except StoreRefused as error:
            self._probing.note_failure(error)
            raise
        super().clear(_PROBE_QUEUE)  # also the probe of a process that was killed here
        self._probing.note_answer()
        self._must_probe = False

    def _store_parcels(self, parcels: Sequence[Parcel], is_whole: bool, *, is_retry: bool = False) -> Sequence[Parcel]:
        """Store the jobs of these messages, and return the messages that are stored.

        Raises if the store is unavailable or full. Otherwise an error affects only the message that causes it.
        """
        pushes = [push for push, sent in map(self._job_of, parcels) if not self._was_stored(push, sent)]
        try:
            if pushes:
                super().push(pushes)
                self._supply.note_taken(len(pushes), is_whole=is_whole)
            self._must_probe = False
            return parcels
        except ConnectionLost:
            raise
        except Exception as error:  # a database driver may raise anything for a value from another program
            self._probe_store(max(len(push.envelope.body) for push in pushes))
            if len(parcels) > 1:
                return [parcel for parcel in parcels if self._store_parcels([parcel], is_whole)]
            if not is_retry:  # the store may have been full until just before the probe
                return self._store_parcels(parcels, is_whole, is_retry=True)
            message = "The store rejected a job from %s, which remains in the broker: id %r, queue %s: %s"
            log.write(logger, logging.ERROR, message, self._transport.name, parcels[0].id, parcels[0].queue, error)
            return []

    def _job_of(self, parcel: Parcel) -> tuple[Push, float]:
        """Return the job that a message becomes, and when it was sent."""
        build = self._consumer_of(parcel.queue)
        if build is None:
            return unpack(parcel)
        try:
            message = Message(parcel.text, dict(parcel.attributes), parcel.id)
            return build(message, id_of(parcel)), clock.now()
        except Exception:  # code of the application may raise anything, and the message must not come again for ever
            log.exception(
                logger, "The consumer of queue %s could not create a job from the message %r.", parcel.queue, parcel.id
            )
            return unreadable(parcel), clock.now()

    def _was_stored(self, push: Push, sent: float) -> bool:
        """Whether this is the copy of a job that was stored when it was sent, and that may have been forgotten."""
        # Half the time, because clocks differ.
        if clock.now() - sent <= self._remember_ids / 2:
            return False
        with suppress(SchemaMissing):  # then there can be no such note
            return self.find_note(SENT_AND_STORED, push.envelope.id) is not None
        return False

    # Operators

    def size(self, queue: str) -> Sizes:
        """Count the jobs of the queue in the store and in the broker."""
        stored, waiting = super().size(queue), self._depth(queue)
        return replace(stored, ready=stored.ready + waiting, in_broker=waiting)

    def levels_of(self, queues: Collection[str], *, upto: int) -> Mapping[str, Levels]:
        """Count the jobs of each queue in the store, to a bound, and in the broker, which does not tell their age."""
        levels = {}
        for queue, found in super().levels_of(queues, upto=upto).items():
            waiting = self._depth(queue)
            sizes = replace(found.sizes, ready=found.sizes.ready + waiting, in_broker=waiting)
            levels[queue] = replace(found, sizes=sizes)
        return levels

    def queues(self) -> list[str]:
        """Return the queues that hold a job or are paused. Of those with jobs in the broker only, known ones."""
        stored = super().queues()
        likely = {*self._likely_queues(), *self._used_queues}.difference(stored)
        return sorted([*stored, *(queue for queue in likely if self._depth(queue))])

    def _depth(self, queue: str) -> int:
        """Return how many jobs wait in the broker; 0 if it is away, which `problems` says."""
        try:
            return self._transport.depth(queue)
        except BrokerAway:
            return 0

    def jobs(
        self, queue: str, *, state: State | None = None, after: str | None = None, limit: int = 50
    ) -> list[StoredJob]:
        """Return a page of the queue's jobs in the store, after taking in some if it has few."""
        if after is None:
            self._show_some([queue])
        return super().jobs(queue, state=state, after=after, limit=limit)

    def all_jobs(self, *, after: str | None = None, limit: int = 50) -> list[StoredJob]:
        """Do the same for all queues, if the store can."""
        if after is None:
            self._show_some(self.queues())
        return cast("ListsAllJobs", super()).all_jobs(after=after, limit=limit)

    def jobs_in_order(
        self,
        *,
        queue: str | None = None,
        state: State | None = None,
        after: str = "",
        limit: int = 50,
        backwards: bool = False,
    ) -> list[tuple[str, StoredJob]]:
        """Return a page of the jobs in the store in their order, after taking in some if there are few."""
        if not after:
            self._show_some(self.queues() if queue is None else [queue])
        listing = cast("ListsInOrder", super())
        return listing.jobs_in_order(queue=queue, state=state, after=after, limit=limit, backwards=backwards)

    def find(self, job_id: str) -> StoredJob | None:
        """Return the job if it is in the store, or among the next ones of the broker."""
        found = super().find(job_id)
        if found is None and self._show_some([*self._likely_queues(), *self._used_queues]):
            found = super().find(job_id)
        return found

    def find_in_store(self, job_id: str) -> StoredJob | None:
        """Return the job if it is in the store."""
        return super().find(job_id)

    def cancel(self, job_id: str) -> bool:
        """Remove a waiting job if it is in the store, or among the next ones of the broker."""
        if super().cancel(job_id):
            return True
        return self._show_some([*self._likely_queues(), *self._used_queues]) and super().cancel(job_id)

    def clear(self, queue: str, *, limit: int = PORTION) -> int:
        """Remove up to `limit` waiting jobs from the store, after taking in so many."""
        queue_name(queue)
        wanted = min(limit, PORTION) - super().size(queue).ready
        while wanted > 0:
            taken = self._receiver.take([queue], min(wanted, LARGEST), patience=_PATIENCE_WHEN_EMPTY, also_paused=True)
            if taken == 0:
                taken = self._receiver.recheck([queue], patience=_PATIENCE_WHEN_EMPTY, also_paused=True)
            if taken is None and self._probing.is_on:
                return self._clear_full_store(queue, limit)
            if taken is None:
                raise ConnectionLost(f"Could not clear {queue!r}: cannot receive its jobs from {self._transport.name}.")
            if not taken:
                break
            wanted -= taken
        return super().clear(queue, limit=limit)

    def _clear_full_store(self, queue: str, limit: int) -> int:
        """Remove the stored jobs first, which may make room for those in the broker."""
        if removed := super().clear(queue, limit=limit):
            self._probing.reset()
            return removed
        with suppress(BrokerAway):
            if not self._transport.depth(queue):
                return 0
        raise StoreRefused(
            f"Could not clear {queue!r}: the store is too full to take its jobs from {self._transport.name}. Free some "
            "space, or purge the queue in the broker."
        )

    def _show_some(self, queues: Collection[str]) -> bool:
        """Take in jobs of those queues that have few in the store. Return whether there were any.

        So operators see the next jobs, and a page that is shown again and again does not empty the broker.
        """
        size = super().size
        short = [queue for queue in dict.fromkeys(queues) if size(queue).ready < SMALLEST and self._depth(queue)]
        if short:  # a message that is received but not stored would count against its delivery limit
            self._must_probe = True
        patience = _PATIENCE_WHEN_EMPTY
        taken = [self._receiver.take([queue], SMALLEST, patience=patience, also_paused=True) for queue in short]
        return any(taken)

    def problems(self) -> list[str]:
        """Return what to change in the store and in the broker."""
        return [*super().problems(), *self._transport.problems()]

    def warnings(self) -> list[str]:
        """Return possible misconfigurations of the broker's queues."""
        try:
            return self._transport.warnings(self._likely_queues())
        except BrokerAway:  # reported by `problems`
            return []

    def close(self) -> None:
        """Close the connections to the broker and to the store."""
        self._receiver.close()
        self._transport.close()
        super().close()

    def close_idle(self) -> None:
        """Close the connections to the broker and to the store that no thread is using."""
        self._receiver.close_idle()
        self._transport.close_idle()
        super().close_idle()


D = TypeVar("D", bound=Driver)


def through_broker(driver_class: type[D]) -> type[D]:
    """Return a class like that of the store's driver, for jobs that come by a broker."""
    return cast("type[D]", types.new_class(f"{driver_class.__name__}BehindBroker", (Intake, driver_class)))
