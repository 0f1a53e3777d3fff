"""Autoscaling, with fake workers whose scoreboard state is set by the test."""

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
from flask_jobs.scoreboard.layout import ControlFlag, HeldEntry, JobStage, Running, ThreadView
from flask_jobs.supervisor import autoscaler as pool_module
from flask_jobs.supervisor.autoscaler import SCALE_DOWN_AFTER, Autoscaler
from flask_jobs.supervisor.slots import ProcessSlot
from flask_jobs.worker.settings import PoolRules, WorkerSettings, WorkSettings


class Process:
    """A fake single-threaded worker process whose job keeps running for `job_seconds` after it is terminated."""

    def __init__(self, job_seconds: float) -> None:
        self.job_seconds = job_seconds
        self.exits_at = float("inf")
        self.started_at = clock.monotonic()
        self.is_ready = True
        self.is_busy = False
        self.job_began: float | None = None
        self.flags: set[ControlFlag] = set()

    def views(self) -> list[ThreadView]:
        job = HeldEntry("1", "1", "default", "shop.note", 1, JobStage.STARTED)
        running = None if self.job_began is None else Running(0, self.job_began, 0.0, "")
        return [ThreadView(0, is_busy=self.is_busy, running=running, held=(job,) if self.is_busy else ())]

    def stop(self) -> None:
        self.flags.add(ControlFlag.STOP)
        self.is_ready = False
        self.exits_at = clock.monotonic() + self.job_seconds


class CountingDriver(MemoryDriver):
    """Counts queue size queries."""

    size_queries = 0

    def size(self, queue: str) -> Sizes:
        self.size_queries += 1
        return super().size(queue)


class CallNow:
    """Runs background calls synchronously, so that the test controls the order across hosts."""

    def __init__(self, name: str, *, blocks_signals: bool) -> None:
        pass

    def start(self) -> None:
        pass

    def call(self, function: Callable[[], object]) -> None:
        function()


class Time:
    """A monotonic clock shared by all hosts and advanced only by the test."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 1_000.0
        monkeypatch.setattr(clock, "monotonic", lambda: self.now)


class Host:
    """An autoscaled host whose processes start instantly."""

    job_seconds = 0.0

    def __init__(self, time: Time, rules: PoolRules, driver: CountingDriver, key: str = "web-1:7") -> None:
        self.time = time
        self.driver = driver
        settings = WorkSettings(WorkerSettings(("default",), sleep=0.01), processes=rules.max_processes, pool=rules)
        self.slots = [ProcessSlot(number, settings=settings) for number in range(1, rules.max_processes + 1)]
        self.pool = Autoscaler(settings, rules, self.driver, self.slots, key=key)
        self.pool.start()

    def push(self, count: int) -> None:
        self.driver.push([Push(Envelope(new_id(), "shop.note", "default", "{}")) for _ in range(count)])

    @property
    def processes(self) -> list[Process]:
        return [slot.process for slot in self.slots if slot.process is not None]  # type: ignore[misc]

    def run_round(self, seconds: float = 0.1, *, busy: int | None = None) -> int:
        """Run one supervisor round with `busy` workers busy, and return the resulting number of processes."""
        self.time.now += seconds
        for number, process in enumerate(self.processes):
            process.is_busy = busy is None or number < busy
        self.pool.adjust()
        for slot in self.slots:
            if slot.process is not None and slot.process.exits_at <= self.time.now:  # type: ignore[attr-defined]
                slot.process = None
            if slot.process is None and not slot.is_inactive:
                slot.process = Process(self.job_seconds)  # type: ignore[assignment]
        return len(self.processes)

    def until(self, condition: Callable[[], bool], *, busy: int | None = None) -> None:
        """Run rounds until the condition holds. The backlog is counted in another thread."""
        deadline = time.perf_counter() + 10
        while not condition():
            assert time.perf_counter() < deadline, "waited in vain"
            self.run_round(busy=busy)
            time.sleep(0.001)


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[PoolRules], Host]]:
    hosts_created: list[Host] = []

    def make(rules: PoolRules) -> Host:
        hosts_created.append(Host(Time(monkeypatch), rules, CountingDriver()))
        return hosts_created[-1]

    yield make
    for each in hosts_created:
        each.pool.stop()


def test_pool_scales_up_when_busy_workers_cannot_clear_the_backlog_in_time(host: Callable[[PoolRules], Host]) -> None:
    node = host(PoolRules(1, 20, clear_in=30))
    assert node.run_round() == 1

    node.push(300)
    node.until(lambda: len(node.processes) == 10)

    node.push(1_000)
    node.until(lambda: len(node.processes) == 20)


@pytest.mark.parametrize("rest", [0.2, 60])
def test_burst_after_an_idle_period_starts_all_workers_in_the_next_round(
    monkeypatch: pytest.MonkeyPatch, rest: float
) -> None:
    monkeypatch.setattr(pool_module, "CallThread", CallNow)
    node = Host(Time(monkeypatch), PoolRules(1, 20, clear_in=30), CountingDriver())
    node.run_round()
    node.pool.record_attempts(marshal.dumps((0, [("1", "shop.quick", "default", "done", 1, 0.0, 0.0, 0.001)])))
    node.run_round(rest, busy=0)
    assert node.run_round(busy=1) == 1  # a single job happens to run just before the burst

    node.push(1_000)

    assert node.run_round(busy=1) == 20


@pytest.mark.parametrize("elapsed", [[31.0], [31.0, 0.1]])
def test_due_jobs_are_assumed_to_take_as_long_as_the_running_ones(
    monkeypatch: pytest.MonkeyPatch, elapsed: list[float]
) -> None:
    node = host_with_running_jobs(monkeypatch, elapsed)
    node.push(4)

    assert node.run_round() == 5


def test_one_long_job_among_short_ones_does_not_scale_the_pool_up(monkeypatch: pytest.MonkeyPatch) -> None:
    node = host_with_running_jobs(monkeypatch, [600.0, 0.0])
    node.pool.record_attempts(marshal.dumps((0, [("1", "shop.note", "default", "done", 1, 0.0, 0.0, 0.1)])))
    node.push(50)

    assert node.run_round() == 2


def host_with_running_jobs(monkeypatch: pytest.MonkeyPatch, elapsed: list[float]) -> Host:
    monkeypatch.setattr(pool_module, "CallThread", CallNow)
    node = Host(Time(monkeypatch), PoolRules(len(elapsed), 20, clear_in=30), CountingDriver())
    node.run_round()
    for process, seconds in zip(node.processes, elapsed, strict=True):
        process.job_began = node.time.now - seconds
    return node


def test_pool_with_an_idle_worker_does_not_query_queue_sizes(host: Callable[[PoolRules], Host]) -> None:
    node = host(PoolRules(2, 20))
    node.push(1_000)

    for _ in range(1_000):
        assert node.run_round(busy=1) == 2

    assert node.driver.size_queries == 0


def test_pool_does_not_scale_up_for_sequential_jobs(host: Callable[[PoolRules], Host]) -> None:
    node = host(PoolRules(1, 20))
    node.run_round()

    node.until(lambda: node.driver.size_queries > 20)

    assert len(node.processes) == 1


def test_pool_scaled_to_zero_polls_for_work(host: Callable[[PoolRules], Host]) -> None:
    node = host(PoolRules(0, 3, jobs_each=5))
    node.until(lambda: node.driver.size_queries > 2)
    assert node.processes == []

    node.push(6)
    node.until(lambda: len(node.processes) == 2)


def test_no_worker_is_started_for_a_paused_queue(host: Callable[[PoolRules], Host]) -> None:
    node = host(PoolRules(0, 3))
    node.driver.pause("default")
    node.push(100)

    for _ in range(50):
        assert node.run_round() == 0
        time.sleep(0.001)

    node.driver.resume("default")
    node.until(lambda: len(node.processes) == 3)


def test_idle_workers_stop_after_a_minute_youngest_first(host: Callable[[PoolRules], Host]) -> None:
    node = host(PoolRules(1, 3, jobs_each=1))
    node.run_round()
    node.push(2)
    node.until(lambda: len(node.processes) == 2)
    node.push(1)
    node.until(lambda: len(node.processes) == 3)
    oldest, second, youngest = sorted(node.processes, key=lambda process: process.started_at)

    for _ in range(SCALE_DOWN_AFTER - 2):
        assert node.run_round(1.0, busy=2) == 3
    node.until(lambda: len(node.processes) == 2, busy=2)

    assert youngest.flags == {ControlFlag.STOP}
    assert node.processes == [oldest, second]


def test_busy_worker_is_never_scaled_down(host: Callable[[PoolRules], Host]) -> None:
    node = host(PoolRules(0, 3, jobs_each=1))
    node.push(3)
    node.until(lambda: len(node.processes) == 3)
    node.driver.clear("default")

    for _ in range(3 * SCALE_DOWN_AFTER):
        assert node.run_round(1.0) == 3


class Cluster:
    """Hosts that share a store. Each sees the others' heartbeats up to a second late."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, rules: PoolRules) -> None:
        monkeypatch.setattr(pool_module, "CallThread", CallNow)
        monkeypatch.setattr(pool_module, "read_heartbeats", self.read)
        self.time = Time(monkeypatch)
        self.rules = rules
        self.is_unavailable = False
        self.driver = CountingDriver()
        self.hosts: dict[str, Host] = {}
        self.reports: dict[str, tuple[float, SupervisorReport]] = {}

    def read(self, _driver: Driver) -> list[SupervisorReport]:
        if self.is_unavailable:
            raise ConnectionLost("away")
        return [replace(report, seconds_ago=self.time.now - at) for at, report in self.reports.values()]

    def start(self, name: str) -> None:
        self.hosts[name] = Host(self.time, self.rules, self.driver, f"{name}:1")
        self.hosts[name].job_seconds = 40.0
        self.write(name)

    def end(self, name: str, *, gracefully: bool) -> None:
        del self.hosts[name]
        if gracefully:
            del self.reports[name]

    def write(self, name: str) -> None:
        host = self.hosts[name]
        workers = tuple(WorkerReport(number, 100 + number) for number, _ in enumerate(host.processes))
        report = SupervisorReport(name, 1, ("default",), 0.0, workers=workers, most_workers=self.rules.max_processes)
        self.reports[name] = self.time.now, report

    def run_second(self) -> int:
        """Run all hosts at full load for one second, and return their total number of processes."""
        for _ in range(10):
            self.time.now += 0.1
            for host in self.hosts.values():
                host.run_round(0)
        if not self.is_unavailable:
            for name in self.hosts:
                self.write(name)
        return sum(len(host.processes) for host in self.hosts.values())


@pytest.mark.parametrize("seed", range(3))
def test_the_total_worker_limit_is_exceeded_only_briefly_as_hosts_join_and_leave(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    cluster, rng, too_many = Cluster(monkeypatch, PoolRules(1, 5, jobs_each=1, total=6)), random.Random(seed), 0
    cluster.start("web-0")
    cluster.hosts["web-0"].push(1_000)

    for _ in range(400):
        name = f"web-{rng.randrange(3)}"
        if rng.random() < 0.05 and name not in cluster.hosts:
            cluster.start(name)
        elif rng.random() < 0.02 and name in cluster.hosts:
            cluster.end(name, gracefully=rng.random() < 0.8)
        too_many = too_many + 1 if cluster.run_second() > 6 else 0
        assert too_many <= 20


def test_total_worker_limit_is_split_evenly_across_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(monkeypatch, PoolRules(1, 5, jobs_each=1, total=6))
    for name in ("web-0", "web-1", "web-2"):
        cluster.start(name)
    cluster.hosts["web-0"].push(1_000)

    for _ in range(20):
        cluster.run_second()

    assert [len(host.processes) for host in cluster.hosts.values()] == [2, 2, 2]


def test_new_host_gets_its_share_as_jobs_on_other_hosts_finish(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(monkeypatch, PoolRules(1, 5, jobs_each=1, total=6))
    cluster.start("web-0")
    cluster.hosts["web-0"].push(1_000)
    for _ in range(20):
        cluster.run_second()

    cluster.start("web-1")
    assert max(cluster.run_second() for _ in range(70)) == 6

    assert [len(host.processes) for host in cluster.hosts.values()] == [3, 3]


def test_hosts_keep_their_pool_size_during_a_store_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(monkeypatch, PoolRules(1, 5, jobs_each=1, total=6))
    cluster.start("web-0")
    cluster.hosts["web-0"].push(1_000)
    for _ in range(20):
        cluster.run_second()
    assert len(cluster.hosts["web-0"].processes) == 5

    cluster.is_unavailable = True
    cluster.start("web-1")

    assert {cluster.run_second() for _ in range(100)} == {5}


@pytest.mark.parametrize("total", [None, 6])
def test_busy_pool_reads_heartbeats_every_five_seconds(monkeypatch: pytest.MonkeyPatch, total: int | None) -> None:
    cluster = Cluster(monkeypatch, PoolRules(1, 5, total=total))
    reads: list[Driver] = []

    def read(driver: Driver) -> list[SupervisorReport]:
        reads.append(driver)
        return cluster.read(driver)

    monkeypatch.setattr(pool_module, "read_heartbeats", read)
    cluster.start("web-0")
    cluster.hosts["web-0"].push(100)

    for _ in range(30):
        cluster.run_second()

    assert 5 <= len(reads) <= 6
