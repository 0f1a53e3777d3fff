"""Jobs waiting in a partition do not slow down others, and unpartitioned jobs run no partition statements."""

from __future__ import annotations

import re
import sqlite3
from pathlib import Path

import pytest
import sqlalchemy as sa

from flask_jobs.driver.envelope import Ack, After
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.drivers.database import driver as module
from flask_jobs.testing.contract.partitions import partitioned, run_all
from flask_jobs.testing.contract.support import pop_one, push, release

MANY = pytest.param(100_000, marks=[pytest.mark.volume, pytest.mark.timeout(600)])


class InstrumentedDriver:
    """A SQLite driver that records its statements and counts the virtual machine's steps."""

    def __init__(self, file: Path) -> None:
        self.statements: list[str] = []
        self.steps = 0
        self._engine = open_engine(f"sqlite:///{file}")
        sa.event.listen(self._engine, "connect", lambda raw, _: self._watch(raw))
        self.driver = DatabaseDriver(self._engine)
        self.driver.prepare()

    def _watch(self, raw: sqlite3.Connection) -> None:
        raw.set_trace_callback(self.statements.append)
        raw.set_progress_handler(self._step, 10)

    def _step(self) -> None:
        self.steps += 1

    def steps_of(self, jobs: int) -> int:
        """Return the steps needed to pop and ack `jobs` unpartitioned jobs."""
        push(self.driver, jobs)
        before = self.steps
        for _ in range(jobs):
            self.driver.settle([Ack(pop_one(self.driver))])
        return self.steps - before


@pytest.mark.parametrize("waiting", [2_000, MANY])
def test_a_large_partition_does_not_slow_down_pops(tmp_path: Path, waiting: int) -> None:
    empty, full = InstrumentedDriver(tmp_path / "empty.db"), InstrumentedDriver(tmp_path / "full.db")
    for _ in range(waiting // 1_000):
        full.driver.push([partitioned() for _ in range(1_000)])
    pop_one(full.driver)  # the partition's first job is running
    assert full.driver.size("default").waiting == waiting - 1

    baseline, with_backlog = empty.steps_of(100), full.steps_of(100)

    assert with_backlog < 1.05 * baseline
    full.driver.close()
    empty.driver.close()


def test_unpartitioned_jobs_run_no_partition_statements(tmp_path: Path) -> None:
    shop = InstrumentedDriver(tmp_path / "jobs.db")
    shop.statements.clear()

    push(shop.driver, 3)
    shop.driver.settle([release(pop_one(shop.driver), After(0.0))])
    run_all(shop.driver)

    assert len(shop.statements) > 20
    assert [text for text in shop.statements if "partition" in text] == []
    shop.driver.close()


def test_partition_statements_scan_no_table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PARTITION_SCAN_INTERVAL", 0.0)
    monkeypatch.setattr(module, "PAUSE_FACTOR", 0)
    file = tmp_path / "jobs.db"
    shop = InstrumentedDriver(file)
    sent = [partitioned(customer) for customer in range(50) for _ in range(4)]
    shop.driver.push(sent)
    run_all(shop.driver)
    shop.driver.push(sent := [partitioned() for _ in range(4)])
    shop.driver.find(sent[2].envelope.id)
    shop.driver.cancel(sent[0].envelope.id)
    shop.driver.close()

    with sqlite3.connect(file) as connection:
        texts = {
            text for text in shop.statements if re.match("SELECT|UPDATE|DELETE|WITH", text) and "partition" in text
        }
        plans = [step for text in texts for *_, step in connection.execute(f"EXPLAIN QUERY PLAN {text}")]
    connection.close()

    assert len(plans) > 20
    assert [step for step in plans if re.search(r"SCAN flask_jobs", step)] == []
