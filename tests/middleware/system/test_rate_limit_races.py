"""Workers that race at the start of a rate limit window must not exceed the limit."""

from __future__ import annotations

import datetime as dt
import signal
from collections import Counter
from dataclasses import dataclass

import pytest
import time_machine

from tests.support.faults.app import Limited
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


@dataclass(frozen=True)
class Race:
    """The size of a run: the limit is `amount` jobs per `window` seconds, observed for `windows` windows."""

    workers: int
    jobs: int
    amount: int
    window: float
    windows: int

    @property
    def slack(self) -> float:
        """The tolerance for the time at which a job was admitted, in seconds."""
        return min(self.window / 2, 1.0)


FEW = pytest.param(Race(5, 40, 5, 1.0, windows=4), id="few")
FULL = pytest.param(Race(16, 200, 5, 10.0, windows=8), id="full", marks=pytest.mark.volume)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("race", [FEW, FULL])
def test_concurrent_workers_do_not_exceed_the_rate_limit(site_on_each_store: Site, race: Race) -> None:
    site = site_on_each_store
    site.config["FAULTS_LIMIT"] = (race.amount, race.window)
    ids = site.dispatch(*[Limited() for _ in range(race.jobs)])
    with site.driver() as driver:
        driver.pause("default")
    workers = [site.work() for _ in range(race.workers)]
    wait_until(lambda: all("worker started" in worker.log for worker in workers), within=150)

    with site.driver() as driver:
        driver.resume("default")
    target = race.amount * (race.windows - 1)
    wait_until(lambda: len(site.ledger("end")) >= target, within=race.window * race.windows + 100)
    for worker in workers:
        worker.send(signal.SIGTERM)
    codes = [worker.wait() for worker in workers]
    assert_within_the_limit(site, race)
    assert site.sizes()[2:] == (0, 0)
    drain_with_a_larger_limit(site, race)

    assert codes == [0] * race.workers
    assert sorted(line["job"] for line in site.ledger("end")) == sorted(ids)
    assert {line["attempt"] for line in site.ledger("begin")} == {1}
    assert site.sizes() == (0, 0, 0, 0)
    assert [line for worker in workers for line in worker.lines("ERROR")] == []


def assert_within_the_limit(site: Site, race: Race) -> None:
    """Assert that no fixed window exceeded the limit, and no sliding window exceeded twice the limit."""
    # Each job was admitted at some point between these two timestamps.
    intervals = sorted((line["asked"], line["at"]) for line in site.ledger("through"))
    per_window = Counter(asked // race.window for asked, at in intervals if asked // race.window == at // race.window)
    spans = zip(intervals, intervals[2 * race.amount :], strict=False)

    assert max(per_window.values()) <= race.amount
    assert all(after[1] - before[0] > race.window - race.slack for before, after in spans)
    assert sum(per_window.values()) > len(intervals) / 4
    assert len({line["pid"] for line in site.ledger("asked")}) > race.workers / 4


def drain_with_a_larger_limit(site: Site, race: Race) -> None:
    """Raise the limit, skip past all delays, and run the remaining jobs in this process."""
    site.config["FAULTS_LIMIT"] = (race.jobs * 10, race.window)
    site.connection["clock"] = "local"
    site.reset_app()
    with time_machine.travel(dt.datetime.now(dt.UTC) + dt.timedelta(hours=1), tick=True):
        site.drain()
