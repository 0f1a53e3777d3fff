"""Base classes, fixtures, settings and helpers for the contract tests."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar, TypeVar

import pytest

from ... import clock
from ... import driver as port
from ..._internal import ids
from ...driver import Driver, operator_capabilities
from ...driver import envelope as values
from ...driver.envelope import NOW, Envelope, ErrorRecord, Popped, Reservation, Room, Settlement, Ties, When
from ...driver.locks import Granted, Held, Holder, Store, Taken, Turn
from ...driver.pushes import Push
from ...driver.rate_limits import Quota

Advance = Callable[[float], None]

ERROR = ErrorRecord("ValueError", "no such customer", "Traceback …", ("KeyError: 7",))

BAD_NAMES = ("", " ", "a b", "a:b", "a,b", "*", "{x}", "default ", "default\n", "名前", "u\u0308nï", "x" * 81)
"""Invalid queue names, which every driver must reject."""


class Contract:
    """Base class of the driver tests. Override the three fixtures, and any setting whose default does not fit."""

    lease: ClassVar[float] = 60.0
    """The `retry_after` of the driver under test, in seconds. Keep it small if `advance` has to sleep."""

    delay: ClassVar[float] = 10.0
    """The delay to use for delayed jobs, in seconds."""

    remember_ids: ClassVar[float] = 120.0
    """The driver's deduplication window (`remember_ids`), in seconds."""

    answers_repeats: ClassVar[bool] = True
    """Whether a push reports a duplicate id even if the id was generated (`is_named` is false)."""

    @pytest.fixture
    def driver(self) -> Driver:
        """A driver on an empty store, configured with `lease` and `remember_ids`."""
        raise NotImplementedError(f"{type(self).__name__} must override the fixture `driver`.")

    @pytest.fixture
    def second(self) -> Driver:
        """A second driver on the same store, simulating a different worker. In-memory drivers may reuse `driver`."""
        raise NotImplementedError(f"{type(self).__name__} must override the fixture `second`.")

    @pytest.fixture
    def advance(self) -> Advance:
        """A function that advances the store's clock by a number of seconds, by moving a test clock or sleeping."""
        return time.sleep

    @pytest.fixture
    def expired(self, driver: Driver, advance: Advance) -> Reservation:
        """A reservation whose lease has just expired. No pop has reclaimed its job yet."""
        push(driver)
        reservation = pop_one(driver)
        advance(self.lease + 0.01)
        return reservation

    def refuses(self, driver: Driver, push: Push) -> bool:
        """Push a job with a duplicate id, and return whether the driver deduplicated it. No other job may be due."""
        (result,) = driver.push([push])
        return not (result.stored if self.answers_repeats else pop(driver, push.envelope.queue).reservations)


def envelope(
    *, queue: str = "default", name: str = "shop.send-invoice", id_: str | None = None, ties: Ties | None = None
) -> Envelope:
    """Build an envelope like those created by `dispatch()`."""
    new_id = id_ or ids.new_id()
    body = f'{{"v":1,"job":"{name}","jv":1,"fields":{{}},"meta":{{}}}}.{new_id[-4:]}'
    return Envelope(new_id, name, queue, body, ties=ties)


def push(
    driver: Driver,
    amount: int = 1,
    *,
    queue: str = "default",
    name: str = "shop.send-invoice",
    due: When = NOW,
    front: bool = False,
) -> list[str]:
    """Push `amount` jobs in one call, and return their ids."""
    pushes = [Push(envelope(queue=queue, name=name), due=due, front=front) for _ in range(amount)]
    return [pushed.id for pushed in driver.push(pushes) if pushed.stored]


def pop(driver: Driver, *queues: str, room: Room | None = None, token: str | None = None) -> Popped:
    """Pop from the given queues. By default, pop one job using a new token."""
    return driver.pop(queues or ("default",), token or ids.new_id(), room or Room(limit=1))


def pop_one(driver: Driver, *queues: str) -> Reservation:
    """Pop the only job that is due."""
    (reservation,) = pop(driver, *queues).reservations
    return reservation


def pop_ids(driver: Driver, *queues: str, amount: int) -> list[str]:
    """Pop one job at a time, `amount` times, and return the ids."""
    return [id_ for _ in range(amount) for id_ in id_list(pop(driver, *queues).reservations)]


def room_for(limit: int = 50, *, names: Iterable[str] = ("shop.send-invoice",)) -> Room:
    """Build a prefetch limit that allows up to `limit` short jobs with the given names."""
    return Room(limit=limit, box=1.0, means=dict.fromkeys(names, 0.0001))


def id_list(reservations: Iterable[Reservation]) -> list[str]:
    return [reservation.envelope.id for reservation in reservations]


def release(reservation: Reservation, due: When, *, counters: values.Counters | None = None) -> values.Release:
    """Build a settlement that releases the job and adds a history entry."""
    entry = values.Entry(values.Event.RELEASED, reservation.now, reservation.attempt, "the customer is busy")
    return values.Release(reservation, due, counters or reservation.counters, entry)


def fail(reservation: Reservation, error: ErrorRecord = ERROR) -> values.Fail:
    """Build a settlement that fails the job permanently."""
    entry = values.Entry(values.Event.ERROR, reservation.now, reservation.attempt, "ValueError: no such customer")
    return values.Fail(reservation, error, reservation.counters, entry)


def settle(kind: str, reservation: Reservation, *, due: When) -> Settlement:
    """Build a settlement of the given kind."""
    match kind:
        case "ack":
            return values.Ack(reservation)
        case "release":
            return release(reservation, due)
        case "fail":
            return fail(reservation)
        case _:
            raise AssertionError(f"no settlement is called {kind!r}")


def until(condition: Callable[[], bool], *, within: float = 10.0) -> None:
    """Wait until the condition is true, and fail after `within` seconds."""
    deadline = clock.monotonic() + within
    while not condition():
        assert clock.monotonic() < deadline, f"the condition was still false after {within:g} s"
        time.sleep(0.001)


CAPABILITIES = frozenset(
    capability
    for module in (port, operator_capabilities)
    for capability in vars(module).values()
    if isinstance(capability, type) and issubclass(capability, Driver) and capability is not Driver
)


class CapabilityContract(Contract):
    """Checks that the driver's capabilities match the inherited test classes."""

    capability: ClassVar[type[Driver]]

    extensions: ClassVar[tuple[type[Driver], ...]]
    """Optional capabilities that these tests also cover if the driver has them."""

    def test_declared_capabilities_match_the_inherited_contracts(self, driver: Driver) -> None:
        claimed = {capability for capability in CAPABILITIES if isinstance(driver, capability)}
        proven = {tests.__dict__["capability"] for tests in type(self).__mro__ if "capability" in tests.__dict__}
        optional = {extension for tests in type(self).__mro__ for extension in tests.__dict__.get("extensions", ())}

        assert claimed - optional == proven


T = TypeVar("T")

THREADS = 8


class StoreFixtures:
    """Base class of the store tests. Override the three fixtures, and any setting whose default does not fit."""

    hold: ClassVar[float] = 10.0
    """The TTL of locks, in seconds."""

    window: ClassVar[float] = 10.0
    """The rate limit window, in seconds. Keep it small if `advance` sleeps, but long enough for a few calls."""

    @pytest.fixture
    def store(self) -> Store:
        """An empty store."""
        raise NotImplementedError(f"{type(self).__name__} must override the fixture `store`.")

    @pytest.fixture
    def other(self) -> Store:
        """A second connection to the same store, simulating a different process. In-memory stores may reuse `store`."""
        raise NotImplementedError(f"{type(self).__name__} must override the fixture `other`.")

    @pytest.fixture
    def advance(self) -> Advance:
        """A function that advances the store's clock by a number of seconds, by moving a test clock or sleeping."""
        raise NotImplementedError(f"{type(self).__name__} must override the fixture `advance`.")

    def limit(self, amount: int, *, key: str = "emails", length: float | None = None, span: int = 1) -> Quota:
        """Build a rate limit that admits `amount` jobs per window."""
        return Quota(key, amount, self.window if length is None else length, span)

    def wait_for_a_window(self, advance: Advance, *, length: float | None = None) -> float:
        """Advance the clock to the start of the next window, and return that timestamp."""
        length = self.window if length is None else length
        begin = (clock.now() // length + 1) * length
        # The store's clock may be slightly behind the clock of this process.
        advance(begin - clock.now() + 0.02)
        return begin


OWNER = ids.new_id()


def holder() -> Holder:
    """Build a lock holder that has no reservation, so its locks expire only by TTL."""
    return Holder(ids.new_id(), ids.new_id())


def book(
    store: Store, *limits: Quota, owner: str | None = None, name: str = "emails", ahead: bool = True
) -> Granted | Turn:
    """Reserve a rate limit slot for the job `owner`, which defaults to a new job."""
    return store.book(limits, owner=owner or ids.new_id(), name=name, ahead=ahead)


def in_parallel(store: Store, other: Store, call: Callable[[Store], T]) -> Sequence[T]:
    """Run the call concurrently in several threads, and return the results."""
    stores = [store, other] * (THREADS // 2)
    with ThreadPoolExecutor(THREADS) as pool:
        return list(pool.map(call, stores))


def acquire_both(store: Store, pair: Mapping[str, Holder], *, seconds: float) -> list[Held | Taken]:
    """Call `acquire_pair`, and then `acquire` for the keys that the store has left to it."""
    results = list(store.acquire_pair(pair, seconds=seconds))
    for key in list(pair)[len(results) :]:
        if all(result == Held() for result in results):
            results.append(store.acquire(key, pair[key], seconds=seconds))
    return results
