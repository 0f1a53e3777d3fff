"""Producers and workers that share a queue, and assertions on their ledger."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from tests.support.faults.workers import Site
from tests.support.processes import wait_until


@dataclass(frozen=True)
class Workload:
    """The size of a load test. `limit` is its timeout in seconds, allowing for a busy machine."""

    jobs: int
    workers: int
    limit: float
    producers: int = 4


FEW = Workload(400, 3, 60, producers=2)


class Traffic:
    """Producer and worker processes."""

    def __init__(self, site: Site, amount: Workload, **connection: object) -> None:
        site.connection.update(connection)
        self._site = site
        self._amount = amount
        self.workers = [site.work() for _ in range(amount.workers)]
        share = str(amount.jobs // amount.producers)
        self._producers = [site.flask("produce", share) for _ in range(amount.producers)]

    def until(self, share: float) -> None:
        """Wait until this fraction of the jobs has finished."""
        ledger, target = self._site.folder / "ledger", share * self._amount.jobs
        self._wait(lambda: ledger.exists() and ledger.read_bytes().count(b'"event": "end"') >= target)

    def wait_until_done(self) -> None:
        """Wait until every job has finished and the queue is empty."""
        for producer in self._producers:
            assert producer.wait(self._amount.limit) == 0, producer.log
        self.until(1.0)
        self._wait(lambda: self._site.sizes()[:3] == (0, 0, 0))

    def log_lines(self, level: str) -> list[str]:
        """Return the workers' log lines at this level."""
        return [line for worker in self.workers for line in worker.lines(level)]

    def _wait(self, condition: Callable[[], bool]) -> None:
        def is_met() -> bool:
            if condition():
                return True
            broken = [worker.log for worker in self.workers if not worker.is_alive]
            assert not broken, broken[0]
            return False

        try:
            wait_until(is_met, within=self._amount.limit, interval=0.1)  # polling competes with the workers for CPU
        except AssertionError as error:
            error.add_note(f"Queue sizes: {self._site.sizes()}")
            raise


def assert_each_finished_once(site: Site, amount: Workload) -> None:
    """Assert that every job finished once, and failed only as often as planned."""
    dispatched = [line["job"] for line in site.ledger("made")]
    failing = [line["job"] for line in site.ledger("made", fails=1)]
    attempts = Counter((line["job"], line["attempt"]) for line in site.ledger("begin"))

    assert len(dispatched) == amount.jobs
    assert len(failing) >= amount.jobs // 25
    assert Counter(line["job"] for line in site.ledger("end")) == Counter(dispatched)
    assert attempts == Counter([(job, 1) for job in dispatched] + [(job, 2) for job in failing])
