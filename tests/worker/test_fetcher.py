"""Concurrent fetches by the threads of one process share one exchange, and each thread gets its own jobs."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from flask_jobs.control import current_job
from flask_jobs.driver.envelope import Ack, Exchange, Popped, Reservation, Room, Settlement
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import StoreRefused
from flask_jobs.scoreboard.layout import HEADER_SIZE, SECTION_SIZE
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.scoreboard.writer import NullWriter
from flask_jobs.worker.context import WorkerContext
from flask_jobs.worker.fetcher import MAX_PREFETCH, Fetcher, FetchRequest, FetchResult
from flask_jobs.worker.stopping import StopReason
from tests.support.in_memory.worker_harness import Store, WorkerHarness, connection_lost
from tests.support.processes import wait_until

QUEUES = ("default",)


class Gate(Store):
    """Blocks each fetch until the test releases it, and records the `Room` of each."""

    def __init__(self) -> None:
        super().__init__()
        self.entered = threading.Semaphore(0)
        self.go = threading.Semaphore(0)
        self.rooms: list[Room] = []
        self.settled: list[Sequence[Settlement]] = []

    def pop(self, queues: Sequence[str], token: str, room: Room) -> Popped:
        self._block(room)
        return super().pop(queues, token, room)

    def exchange(self, settlements: Sequence[Settlement], queues: Sequence[str], token: str, room: Room) -> Exchange:
        self._block(room)
        self.settled.append(settlements)
        return super().exchange(settlements, queues, token, room)

    def _block(self, room: Room) -> None:
        self.rooms.append(room)
        self.entered.release()
        assert self.go.acquire(timeout=30)


class TokenLog(NullWriter):
    """A scoreboard that collects the token of each pop."""

    def __init__(self, tokens: list[str]) -> None:
        self.fetching = tokens.append


class Requester(threading.Thread):
    """Sends a fetch request from its own thread and stores the result or error."""

    def __init__(self, fetcher: Fetcher, *settlements: Settlement, limit: int = 1, alone: bool = False) -> None:
        super().__init__(daemon=True)
        self._fetcher = fetcher
        self.tokens: list[str] = []
        self.request = FetchRequest(settlements, limit, TokenLog(self.tokens), alone=alone)
        self.result: FetchResult | None = None
        self.error: Exception | None = None
        self.start()

    def run(self) -> None:
        try:
            self.result = self._fetcher.fetch(self.request)
        except Exception as error:
            self.error = error

    @property
    def ids(self) -> list[str]:
        assert self.result is not None
        return [reservation.envelope.id for reservation in self.result.popped.reservations]


@pytest.fixture
def store() -> Gate:
    return Gate()


@pytest.fixture
def fetcher(store: Gate) -> Fetcher:
    instance = Fetcher(store, QUEUES)
    instance.run_times.record([("demo", 10.0)])
    return instance


def queue_requests(fetcher: Fetcher, store: Gate, *settlement_lists: Sequence[Settlement]) -> list[Requester]:
    """Start one fetch that stays in flight, then queue one request behind it for each list of settlements."""
    requesters = [Requester(fetcher)]
    assert store.entered.acquire(timeout=10)
    for settlements in settlement_lists:
        requesters.append(Requester(fetcher, *settlements))
        wait_until(lambda: bool(requesters[-1].tokens))
    return requesters


def finish(requesters: Sequence[Requester], store: Gate, fetches: int) -> None:
    store.go.release(fetches)
    for requester in requesters:
        requester.join(10)
        assert not requester.is_alive()


def reserve(store: Gate, name: str = "demo") -> Reservation:
    store.add(name)
    (reservation,) = Store.pop(store, QUEUES, f"t{name}", Room()).reservations
    return reservation


def test_requests_made_during_a_fetch_are_combined_into_one_exchange(store: Gate, fetcher: Fetcher) -> None:
    first, *others = queue_requests(fetcher, store, [], [], [])
    finish([first], store, 1)
    ids = [store.add("demo") for _ in range(5)]
    finish(others, store, 1)

    assert sorted(job_id for one in others for job_id in one.ids) == ids[:3]
    assert [len(one.ids) for one in others] == [1, 1, 1]
    assert [len(one.result.other_ids) for one in others if one.result] == [2, 2, 2]
    assert len({one.request.token for one in others}) == 1
    assert [one.tokens for one in (first, *others)] == [[one.request.token] for one in (first, *others)]
    assert [room.limit for room in store.rooms] == [1, 3]


@pytest.mark.parametrize(("is_saturated", "threads", "limits"), [(True, 5, [3]), (True, 3, [1]), (False, 5, [1, 1, 1])])
def test_with_a_saturated_cpu_a_fetch_waits_for_all_but_two_busy_threads(
    store, fetcher, monkeypatch, is_saturated, threads, limits
):
    def fetch():
        return fetcher.fetch(FetchRequest((), 1, TokenLog(tokens)))

    tokens = []
    store.go.release(100)
    for _ in range(20):
        store.add("demo")
    monkeypatch.setattr("flask_jobs.worker.fetcher._CpuUsage.is_saturated", lambda usage: False)
    with ExitStack() as stack:
        workers = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(threads)]
        for worker in workers:
            worker.submit(fetch).result(30)
        monkeypatch.setattr("flask_jobs.worker.fetcher._CpuUsage.is_saturated", lambda usage: is_saturated)
        for name in ("_MAX_GATHER_SECONDS", "_SHORT_SECONDS"):
            monkeypatch.setattr(f"flask_jobs.worker.fetcher.{name}", 600)

        for number, worker in enumerate(workers[:-2], start=threads + 1):
            fetching = worker.submit(fetch)
            wait_until(lambda: len(tokens) == number if is_saturated else fetching.done())  # noqa: B023 - used at once

    assert [room.limit for room in store.rooms[threads:]] == limits


def test_threads_that_one_pop_cannot_serve_wait_for_the_next_fetch(store: Gate, fetcher: Fetcher) -> None:
    ids = [store.add("demo") for _ in range(1 + MAX_PREFETCH + 2)]
    requesters = queue_requests(fetcher, store, *[[]] * (MAX_PREFETCH + 2))

    finish(requesters, store, 3)

    assert [one.ids for one in requesters] == [[job_id] for job_id in ids]
    assert [room.limit for room in store.rooms] == [1, MAX_PREFETCH, 2]
    assert len({one.request.token for one in requesters}) == 3


def test_single_worker_fetches_immediately(store: Gate, fetcher: Fetcher) -> None:
    job_id = store.add("demo")

    one = Requester(fetcher)
    finish([one], store, 1)

    assert one.ids == [job_id]
    assert store.calls == ["pop"]


def test_each_requester_receives_only_its_own_stale_settlements(store: Gate, fetcher: Fetcher) -> None:
    mine, late = reserve(store), reserve(store, "late")
    store.settle([Ack(late)])
    again = reserve(store, "again")
    store.recover("tagain")
    first, *others = queue_requests(fetcher, store, [Ack(mine)], [Ack(again)])

    finish([first, *others], store, 2)

    assert [one.result.settled.stale for one in others if one.result] == [(), (Ack(again),)]
    assert store.settled == [[Ack(mine), Ack(again)]]


@pytest.mark.parametrize(
    "error", [connection_lost(), StoreRefused("no"), RuntimeError("a bug")], ids=lambda error: type(error).__name__
)
def test_fetch_error_is_raised_in_every_combined_request(store: Gate, fetcher: Fetcher, error: Exception) -> None:
    first, *others = queue_requests(fetcher, store, [], [])
    finish([first], store, 1)
    store.before["pop"] = [error]

    finish(others, store, 1)
    after = Requester(fetcher)
    finish([after], store, 1)

    assert [one.error for one in others] == [error, error]
    assert first.result is not None
    assert after.result is not None


def test_a_request_that_opts_out_of_combining_does_not_wait_for_other_requests(store: Gate, fetcher: Fetcher) -> None:
    queue_requests(fetcher, store, [])

    alone = Requester(fetcher, alone=True)

    assert store.entered.acquire(timeout=10)
    assert [room.limit for room in store.rooms] == [1, 1]
    finish([alone], store, 3)


def test_an_empty_result_indicates_whether_other_threads_took_all_the_jobs(store: Gate, fetcher: Fetcher) -> None:
    first, *others = queue_requests(fetcher, store, [], [], [])
    finish([first], store, 1)
    store.add("of an unknown name")
    store.add("demo")

    finish(others, store, 1)

    assert sorted(len(one.ids) for one in others) == [0, 0, 1]
    assert sorted(one.result.others_took_all for one in others if one.result) == [False, True, True]
    assert first.result is not None
    assert not first.result.others_took_all


def test_short_jobs_are_distributed_evenly_and_never_queued_behind_a_long_job(store: Gate, fetcher: Fetcher) -> None:
    fetcher.run_times.record([("short", 0.004)])
    first, *others = queue_requests(fetcher, store, [], [])
    for one in others:
        one.request.limit = 50
    finish([first], store, 1)
    ids = [store.add("demo"), *(store.add("short") for _ in range(9))]

    finish(others, store, 1)

    assert sorted([one.ids for one in others], key=len) == [ids[:1], ids[1:6]]


@pytest.fixture
def gate(harness: WorkerHarness) -> Gate:
    harness.store = Gate()
    return harness.store


def test_stopping_worker_returns_only_its_own_job_from_a_shared_pop(harness: WorkerHarness, gate: Gate) -> None:
    """Both jobs share one pop token. One runs, while the other goes to a worker that has since been stopped."""
    ran: list[str] = []
    begun, may_end = threading.Event(), threading.Event()

    def wait(self: object) -> None:
        ran.append(current_job.id)
        begun.set()
        assert may_end.wait(30)

    harness.register("demo", wait)
    fetcher = Fetcher(gate, QUEUES)
    fetcher.run_times.record([("demo", 10.0)])
    board = Scoreboard(bytearray(HEADER_SIZE + 2 * SECTION_SIZE), 2)
    (first,) = queue_requests(fetcher, gate)
    workers = [
        harness.worker(context=WorkerContext(scoreboard=board.writer(number)), fetcher=fetcher, max_jobs=1)
        for number in range(2)
    ]
    stops: list[StopReason] = []
    threads = [threading.Thread(target=lambda one=worker: stops.append(one.run()), daemon=True) for worker in workers]
    for number, thread in enumerate(threads):
        thread.start()
        wait_until(lambda number=number: board.view(number).pending_token is not None)
    finish([first], gate, 1)
    assert gate.entered.acquire(timeout=10)
    ids = [harness.store.add("demo") for _ in range(2)]

    workers[1].stop()
    gate.go.release(9)
    threads[1].join(10)
    assert begun.wait(10)
    wait_until(lambda: gate.calls.count("recover") > 0)
    sizes = harness.store.size("default")
    may_end.set()
    threads[0].join(10)

    assert sizes == Sizes(ready=1, delayed=0, reserved=1)
    assert ran == ids[:1]
    assert harness.store.size("default") == Sizes(ready=1, delayed=0, reserved=0)
    assert harness.signals() == ["job-processing", "job-processed"]


def test_only_one_idle_thread_waits_on_the_store(harness: WorkerHarness) -> None:
    fetcher, stop = Fetcher(harness.store, QUEUES), threading.Event()
    threads = [
        threading.Thread(target=fetcher.wait, kwargs={"timeout": 60.0, "stopping": stop.is_set}, daemon=True)
        for _ in range(3)
    ]
    for thread in threads:
        thread.start()
    wait_until(lambda: harness.store.calls == ["wait"])

    harness.store.add("demo")
    for thread in threads:
        thread.join(10)
        assert not thread.is_alive()

    # The threads wait in turn, because the job is still there.
    assert harness.store.calls == ["wait"] * 3


def test_a_thread_waiting_behind_another_still_honors_its_timeout_and_stop_requests(harness: WorkerHarness) -> None:
    fetcher, stop = Fetcher(harness.store, QUEUES), threading.Event()
    watching = threading.Thread(target=fetcher.wait, kwargs={"timeout": 60.0, "stopping": stop.is_set}, daemon=True)
    watching.start()
    wait_until(lambda: harness.store.calls == ["wait"])

    fetcher.wait(timeout=0.05, stopping=lambda: False)
    fetcher.wait(timeout=60.0, stopping=iter([False, True]).__next__)

    assert harness.store.calls == ["wait"]
    stop.set()
    watching.join(10)


@pytest.mark.parametrize(
    ("is_supervised", "settings", "shares"),
    [(True, {}, True), (True, {"prefetch": 1}, False), (True, {"once": True}, False), (False, {}, False)],
    ids=["several at a time", "prefetch", "once", "without a supervisor"],
)
def test_worker_without_prefetching_does_not_share_fetches(
    harness: WorkerHarness, is_supervised: bool, settings: dict[str, object], shares: bool
) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    fetcher = Fetcher(harness.store, QUEUES)
    board = Scoreboard(bytearray(HEADER_SIZE + SECTION_SIZE), 1)
    context = WorkerContext(scoreboard=board.writer(0)) if is_supervised else WorkerContext()

    harness.worker(context=context, fetcher=fetcher, **settings).run()

    assert harness.signals() == ["job-processing", "job-processed"]
    assert ("demo" in fetcher.run_times.room(50, workers=2).means) is shares
