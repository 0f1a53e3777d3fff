"""Under a steady load whose keys never repeat, no table and no Redis key space keeps growing."""

from collections import Counter
from contextlib import closing
from functools import partial

import pytest
import sqlalchemy as sa
import time_machine

from flask_jobs import ConcurrencyLimit, Limit, RateLimited, ThrottlesExceptions, WithoutOverlapping, clock, current_job
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import PORTION
from flask_jobs.driver.notes import Note
from flask_jobs.driver.rate_limits import Quota
from flask_jobs.drivers.database import metadata
from flask_jobs.execution.inline import InlineWorker
from flask_jobs.execution.processor import HeldJob
from flask_jobs.execution.runtime import WorkerRuntime
from flask_jobs.registry.options import WorkerDefaults
from flask_jobs.testing.contract.support import holder, pop
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.servers import keys_of, own_prefix, plain_client, required_redis

# Longer than every retention period.
PAUSE = 400 * 86_400

START = 20_000 * 86_400

SIZE_COMMANDS = {b"hash": "HLEN", b"zset": "ZCARD", b"set": "SCARD", b"list": "LLEN", b"string": "EXISTS"}


def count_rows(shop):
    with shop.driver().engine.connect() as connection:
        count = sa.select(sa.func.count())
        return Counter({name: connection.scalar(count.select_from(table)) for name, table in metadata.tables.items()})


def count_members(client, prefix):
    """Count the members of each key space. The server's clock stays behind, so skip the keys that it will expire."""
    sizes = Counter()
    for key in keys_of(client, prefix):
        if client.ttl(key) == -1 or client.ttl(key) > PAUSE:
            space = key.partition("}:")[2].partition(":")[0]
            sizes[space] += client.execute_command(SIZE_COMMANDS[client.type(key)], key)
    return sizes


@pytest.fixture
def store(request, open_shop):
    """A shop that uses the local clock, and a function that measures its store."""
    if request.param == "redis":
        url = required_redis()
        with own_prefix(url) as prefix, closing(plain_client(url)) as client:
            connections = {"redis": {"url": url, "prefix": prefix, "max_history": 100}}  # small history segments
            shop = open_shop(TESTING=True, JOBS_DEFAULT="redis", JOBS_CONNECTIONS=connections)
            yield shop, partial(count_members, client, prefix)
    else:
        server = {"postgresql": POSTGRESQL, "mariadb": MARIADB}.get(request.param)
        url = server and request.getfixturevalue("databases").url(server).render_as_string(False)
        shop = open_shop(TESTING=True, url=url)
        yield shop, partial(count_rows, shop)


def leave_expiring_data(driver, key):
    """Store what only expiry removes, as a killed process does."""
    driver.store.acquire(key, holder(), seconds=3_600)
    driver.store.tally(key, seconds=3_600)
    driver.store.book([Quota(f"{key}/{number}", 1, 86_400.0) for number in range(3)], owner=key, name="many")


class Load:
    def __init__(self, shop, advance):
        self.shop, self.jobs, self.driver, self.advance = shop, shop.jobs, shop.driver(), advance
        name = shop.state.connections.settings(None).name
        self.worker = InlineWorker(WorkerRuntime(self.driver, WorkerDefaults(timeout=None)), shop.state.executor(name))
        self.jobs.limiter("key", lambda job: Limit.per_second(1).by(job.arguments["key"]))

        @self.jobs.task("limited", middleware=lambda key: [ConcurrencyLimit(key, 2), RateLimited("key")])
        def limited(key): ...

        @self.jobs.task("ordered", unique=True, partition_key=lambda key: key)
        def ordered(key): ...

        @self.jobs.task("durable", keep_result=60, middleware=lambda key: [WithoutOverlapping(key)])
        def durable(key):
            current_job.progress(1, 2)
            current_job.sleep("rest", 1)
            return current_job.step(key, int)

        @self.jobs.task("broken", max_attempts=1, middleware=lambda key: [ThrottlesExceptions(key)])
        def broken(key):
            raise ValueError(key)

        @self.jobs.task("plain", tags=lambda key: [key])
        def plain(key): ...

        self.tasks, self.plain, self.broken = (limited, limited, ordered, durable), plain, broken

    def use_every_feature(self, key):
        jobs, plain = self.jobs, self.plain
        for task in self.tasks:
            jobs.dispatch(task(key), queue=key)
        jobs.dispatch(plain(key), queue=key, delay=1, meta={"owner": key})
        jobs.cancel(jobs.dispatch(plain(key), delay=60).id)
        jobs.chain([self.broken(key), plain(key)])
        jobs.batch([plain(key)], name=key, then=plain(key), catch=plain(key))
        for _ in range(5):  # until the delays, sleeps and rate limits have passed
            self.advance(1)
            self.work([key, "default"])
        self.command(f"pause {key} --for 1")
        # Enough for every wave to trigger a sweep. They outlast the wave, so the sweep's timing does not matter.
        self.driver.write_notes([Note("load", f"{key}/{number}", "text", seconds=3_600) for number in range(7)])
        for number in range(4):
            leave_expiring_data(self.driver, f"{key}/{number}")

    def work(self, queues):
        runner = self.worker.processor
        while reservations := pop(self.driver, *queues).reservations:
            for held in map(HeldJob, reservations):
                result = runner.run_attempt(held)
                self.worker.settle(runner.decide(held, result))
                result.run_undo()

    def maintain(self):
        """Do what the leading supervisor does, and the pruning that the manual asks for."""
        self.driver.queues()
        self.driver.paused()
        self.driver.delete_old_records(PORTION)
        self.command("prune --hours 168 --force")

    def command(self, line):
        result = self.shop.app.test_cli_runner().invoke(jobs_cli, line, catch_exceptions=False)
        assert result.exit_code == 0, result.output


@pytest.mark.ci
@pytest.mark.parametrize("store", ["sqlite", "redis", "postgresql", "mariadb"], indirect=True)
def test_no_feature_leaves_data_behind_permanently(store, monkeypatch):
    shop, measure = store
    keys_per_wave, sizes = 15, []
    monkeypatch.setattr(clock, "monotonic", clock.now)  # periodic cleanup must see the time pass, too

    with shop.context(), time_machine.travel(START, tick=False) as traveller:
        load = Load(shop, traveller.shift)
        for wave in range(4):
            for number in range(keys_per_wave):
                load.use_every_feature(f"key-{wave}-{number}")
            traveller.shift(PAUSE)
            load.maintain()
            sizes.append(measure())

    growing = [name for name, growth in (sizes[3] - (sizes[0] | sizes[1])).items() if growth >= keys_per_wave / 2]
    assert all(size["flask_jobs_refs"] or size["history"] for size in sizes)
    assert {name: [size[name] for size in sizes] for name in growing} == {}


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_expired_limits_counters_and_locks_are_deleted_as_fast_as_they_arrive(store):
    shop, measure = store
    sizes = []

    with shop.context(), time_machine.travel(START, tick=False) as traveller:
        for wave in range(2):
            for number in range(50):
                leave_expiring_data(shop.driver(), f"key-{wave}-{number}")
            traveller.shift(PAUSE)
            sizes.append(measure())

    assert sizes[1] == sizes[0]
