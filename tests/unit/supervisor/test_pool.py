"""A pool that follows the load, with workers that only show on their scoreboard what they are told to."""

from __future__ import annotations

import marshal
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver import Driver
from flask_jobs.driver.envelope import Envelope
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.errors import ConnectionLost
from flask_jobs.operations.notes.heartbeats import SupervisorReport, WorkerReport
from flask_jobs.scoreboard.layout import ControlFlag, HeldEntry, JobStage, ThreadView
from flask_jobs.supervisor import autoscaler as pool_module
from flask_jobs.supervisor.autoscaler import ENOUGH_FOR, Pool
from flask_jobs.supervisor.slots import ProcessSlot
from flask_jobs.worker.settings import PoolRules, WorkerSettings, WorkSettings


class Process:
    """A worker process with one thread, whose job goes on for some seconds after the process was told to end."""

    def __init__(self, job_seconds: float) -> None:
        self.job_seconds = job_seconds
        self.ends_at = float("inf")
        self.started_at = clock.monotonic()
        self.is_ready = True
        self.is_busy = False
        self.flags: set[ControlFlag] = set()

    def views(self) -> list[ThreadView]:
        job = HeldEntry("1", "1", "default", "shop.note", 1, JobStage.STARTED)
        return [ThreadView(0, is_busy=self.is_busy, held=(job,) if self.is_busy else ())]

    def set_flag(self, flag: ControlFlag) -> None:
        self.flags.add(flag)

    def terminate(self) -> None:
        self.is_ready = False
        self.ends_at = clock.monotonic() + self.job_seconds


class CountingDriver(MemoryDriver):
    """Counts how often the size of a queue is asked for."""

    asked = 0

    def size(self, queue: str) -> Sizes:
        self.asked += 1
        return super().size(queue)


class CallNow:
    """Makes the calls of a background thread at once, so that the order of all hosts is that of the test."""

    def __init__(self, name: str, *, blocks_signals: bool) -> None:
        pass

    def start(self) -> None:
        pass

    def call(self, function: Callable[[], object]) -> None:
        function()


class Time:
    """The monotonic clock of all hosts, which only the test moves."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 1_000.0
        monkeypatch.setattr(clock, "monotonic", lambda: self.now)


class Host:
    """A pool on a host on which processes start at once."""

    job_seconds = 0.0

    def __init__(self, time: Time, rules: PoolRules, driver: CountingDriver, key: str = "web-1:7") -> None:
        self.time = time
        self.driver = driver
        self.slots = [ProcessSlot(number) for number in range(1, rules.most + 1)]
        settings = WorkSettings(WorkerSettings(("default",), sleep=0.01), processes=rules.most, pool=rules)
        self.pool = Pool(settings, rules, self.driver, self.slots, key=key)
        self.pool.start()

    def push(self, count: int) -> None:
        self.driver.push([Push(Envelope(new_id(), "shop.note", "default", "{}")) for _ in range(count)])

    @property
    def processes(self) -> list[Process]:
        return [slot.process for slot in self.slots if slot.process is not None]  # type: ignore[misc]

    def turn(self, seconds: float = 0.1, *, busy: int | None = None) -> int:
        """One round of the supervisor, with so many busy workers. Return how many processes there are after it."""
        self.time.now += seconds
        for number, process in enumerate(self.processes):
            process.is_busy = busy is None or number < busy
        self.pool.adjust()
        for slot in self.slots:
            if slot.process is not None and slot.process.ends_at <= self.time.now:  # type: ignore[attr-defined]
                slot.process = None
            if slot.process is None and not slot.is_resting:
                slot.process = Process(self.job_seconds)  # type: ignore[assignment]
        return len(self.processes)

    def until(self, condition: Callable[[], bool], *, busy: int | None = None) -> None:
        """Go on until the condition holds. The backlog is counted in another thread."""
        ends = time.perf_counter() + 10
        while not condition():
            assert time.perf_counter() < ends, "waited in vain"
            self.turn(busy=busy)
            time.sleep(0.001)


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[PoolRules], Host]]:
    made: list[Host] = []

    def make(rules: PoolRules) -> Host:
        made.append(Host(Time(monkeypatch), rules, CountingDriver()))
        return made[-1]

    yield make
    for each in made:
        each.pool.stop()


def test_a_backlog_that_the_busy_workers_cannot_clear_in_time_starts_more(host: Callable[[PoolRules], Host]) -> None:
    one = host(PoolRules(1, 20, clear_in=30))
    assert one.turn() == 1

    one.push(300)
    one.until(lambda: len(one.processes) == 10)

    one.push(1_000)
    one.until(lambda: len(one.processes) == 20)


@pytest.mark.parametrize("rest", [0.2, 60])
def test_a_burst_after_a_rest_starts_all_workers_in_the_next_round(
    monkeypatch: pytest.MonkeyPatch, rest: float
) -> None:
    monkeypatch.setattr(pool_module, "CallThread", CallNow)
    one = Host(Time(monkeypatch), PoolRules(1, 20, clear_in=30), CountingDriver())
    one.turn()
    one.pool.note_attempts(marshal.dumps((0, [("1", "shop.quick", "default", "done", 1, 0.0, 0.0, 0.001)])))
    one.turn(rest, busy=0)
    assert one.turn(busy=1) == 1  # by chance a single job runs right before

    one.push(1_000)

    assert one.turn(busy=1) == 20


def test_a_pool_with_an_idle_worker_asks_for_no_size(host: Callable[[PoolRules], Host]) -> None:
    one = host(PoolRules(2, 20))
    one.push(1_000)

    for _ in range(1_000):
        assert one.turn(busy=1) == 2

    assert one.driver.asked == 0


def test_one_job_at_a_time_starts_no_second_worker(host: Callable[[PoolRules], Host]) -> None:
    one = host(PoolRules(1, 20))
    one.turn()

    one.until(lambda: one.driver.asked > 20)

    assert len(one.processes) == 1


def test_without_a_worker_the_pool_itself_waits_for_work(host: Callable[[PoolRules], Host]) -> None:
    one = host(PoolRules(0, 3, jobs_each=5))
    one.until(lambda: one.driver.asked > 2)
    assert one.processes == []

    one.push(6)
    one.until(lambda: len(one.processes) == 2)


def test_a_paused_queue_starts_no_worker(host: Callable[[PoolRules], Host]) -> None:
    one = host(PoolRules(0, 3))
    one.driver.pause("default")
    one.push(100)

    for _ in range(50):
        assert one.turn() == 0
        time.sleep(0.001)

    one.driver.resume("default")
    one.until(lambda: len(one.processes) == 3)


def test_idle_workers_leave_after_a_minute_the_youngest_first(host: Callable[[PoolRules], Host]) -> None:
    one = host(PoolRules(1, 3, jobs_each=1))
    one.turn()
    one.push(2)
    one.until(lambda: len(one.processes) == 2)
    one.push(1)
    one.until(lambda: len(one.processes) == 3)
    oldest, second, youngest = sorted(one.processes, key=lambda process: process.started_at)

    for _ in range(ENOUGH_FOR - 2):
        assert one.turn(1.0, busy=2) == 3
    one.until(lambda: len(one.processes) == 2, busy=2)

    assert youngest.flags == {ControlFlag.STOP}
    assert one.processes == [oldest, second]


def test_a_busy_worker_never_leaves(host: Callable[[PoolRules], Host]) -> None:
    one = host(PoolRules(0, 3, jobs_each=1))
    one.push(3)
    one.until(lambda: len(one.processes) == 3)
    one.driver.clear("default")

    for _ in range(3 * ENOUGH_FOR):
        assert one.turn(1.0) == 3


class World:
    """Hosts that share a store. What one writes into the roster, the others read up to a second later."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, rules: PoolRules) -> None:
        monkeypatch.setattr(pool_module, "CallThread", CallNow)
        monkeypatch.setattr(pool_module, "read_heartbeats", self.read)
        self.time = Time(monkeypatch)
        self.rules = rules
        self.is_away = False
        self.driver = CountingDriver()
        self.hosts: dict[str, Host] = {}
        self.reports: dict[str, tuple[float, SupervisorReport]] = {}

    def read(self, _driver: Driver) -> list[SupervisorReport]:
        if self.is_away:
            raise ConnectionLost("away")
        return [replace(report, seconds_ago=self.time.now - at) for at, report in self.reports.values()]

    def start(self, name: str) -> None:
        self.hosts[name] = Host(self.time, self.rules, self.driver, f"{name}:1")
        self.hosts[name].job_seconds = 40.0
        self.write(name)

    def end(self, name: str, *, politely: bool) -> None:
        del self.hosts[name]
        if politely:
            del self.reports[name]

    def write(self, name: str) -> None:
        host = self.hosts[name]
        workers = tuple(WorkerReport(number, 100 + number) for number, _ in enumerate(host.processes))
        report = SupervisorReport(name, 1, ("default",), 0.0, workers=workers, most_workers=self.rules.most)
        self.reports[name] = self.time.now, report

    def second(self) -> int:
        """Let all hosts work for a second, with as much to do as they can. Return how many processes they run."""
        for _ in range(10):
            self.time.now += 0.1
            for host in self.hosts.values():
                host.turn(0)
        if not self.is_away:
            for name in self.hosts:
                self.write(name)
        return sum(len(host.processes) for host in self.hosts.values())


@pytest.mark.parametrize("seed", range(3))
def test_hosts_that_come_and_go_never_run_more_than_their_total_for_long(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    world, dice, too_many = World(monkeypatch, PoolRules(1, 5, jobs_each=1, total=6)), random.Random(seed), 0
    world.start("web-0")
    world.hosts["web-0"].push(1_000)

    for _ in range(400):
        name = f"web-{dice.randrange(3)}"
        if dice.random() < 0.05 and name not in world.hosts:
            world.start(name)
        elif dice.random() < 0.02 and name in world.hosts:
            world.end(name, politely=dice.random() < 0.8)
        too_many = too_many + 1 if world.second() > 6 else 0
        assert too_many <= 20


def test_all_hosts_together_use_the_whole_total_and_share_it(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, PoolRules(1, 5, jobs_each=1, total=6))
    for name in ("web-0", "web-1", "web-2"):
        world.start(name)
    world.hosts["web-0"].push(1_000)

    for _ in range(20):
        world.second()

    assert [len(host.processes) for host in world.hosts.values()] == [2, 2, 2]


def test_a_host_that_joins_gets_its_share_when_jobs_of_the_others_end(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, PoolRules(1, 5, jobs_each=1, total=6))
    world.start("web-0")
    world.hosts["web-0"].push(1_000)
    for _ in range(20):
        world.second()

    world.start("web-1")
    assert max(world.second() for _ in range(70)) == 6

    assert [len(host.processes) for host in world.hosts.values()] == [3, 3]


def test_with_the_store_away_each_host_keeps_what_it_has(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch, PoolRules(1, 5, jobs_each=1, total=6))
    world.start("web-0")
    world.hosts["web-0"].push(1_000)
    for _ in range(20):
        world.second()
    assert len(world.hosts["web-0"].processes) == 5

    world.is_away = True
    world.start("web-1")

    assert {world.second() for _ in range(100)} == {5}
