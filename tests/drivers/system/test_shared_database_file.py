"""Workers, jobs and web requests write concurrently to one SQLite file without lock errors."""

from __future__ import annotations

import threading
import time
from typing import Any

import pytest

from flask_jobs import Job
from tests.support.faults.app import Count, Row, db, jobs
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


class Web:
    """An app thread that repeatedly writes a row and dispatches a job."""

    def __init__(self, site: Site, job: Job | None = None) -> None:
        self.latencies: list[float] = []
        self.errors: list[Exception] = []
        self._app = site.app
        self._job = job
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Web:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._ended.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._ended.wait(0.01):
            began = time.monotonic()
            try:
                with self._app.app_context():
                    db.session.add(Row(text=f"web {len(self.latencies)}"))
                    if self._job is not None and len(self.latencies) % 10 == 0:
                        jobs.dispatch(self._job)
                    db.session.commit()
            except Exception as error:
                self.errors.append(error)
            self.latencies.append(time.monotonic() - began)

    @property
    def p95(self) -> float:
        """The 95th percentile of the write latency, in seconds.

        SQLite's lock is not fair, so with four workers writing constantly, a writer occasionally waits much longer.
        """
        return sorted(self.latencies)[len(self.latencies) * 95 // 100]


def prepare(site: Site, *, rows: int = 1) -> None:
    with site.app.app_context():
        db.session.add_all([Row(id=number, text=f"row {number}") for number in range(1, rows + 1)])
        db.session.commit()


def number_of(site: Site, row: int) -> int:
    with site.app.app_context():
        return int(db.session.get_one(Row, row).number)


def journal(site: Site) -> Any:
    with site.app.app_context():
        return db.session.connection().exec_driver_sql("PRAGMA journal_mode").scalar()


@pytest.mark.release
@pytest.mark.parametrize(
    ("wal", "amount", "max_p95"),
    # With a rollback journal, readers block writers too. The only guarantee is that each write eventually gets the
    # lock.
    [
        (True, 600, 1),
        (False, 200, 5),
        pytest.param(True, 2_000, 1, marks=pytest.mark.volume),
        pytest.param(False, 2_000, 5, marks=pytest.mark.volume),
    ],
)
@pytest.mark.alone  # measures the latency of writes
def test_database_locked_errors_never_surface_in_jobs_dispatches_or_logs(
    site: Site, wal: bool, amount: int, max_p95: float
) -> None:
    site.connection.update(wal=wal, retry_after=10)
    prepare(site)
    workers = [site.work().started() for _ in range(4)]
    mode = journal(site)

    with Web(site, Count(1)) as web:
        site.dispatch(*[Count(1)] * amount)
        wait_until(lambda: len(site.ledger("end")) >= amount, within=100)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    total = amount + (len(web.latencies) + 9) // 10
    assert mode == ("wal" if wal else "delete")
    assert web.errors == []
    assert number_of(site, 1) == len(site.ledger("end")) == len(site.ledger("begin")) == total
    assert len({line["job"] for line in site.ledger("begin")}) == total
    assert not [worker for worker in workers if "locked" in worker.log or worker.lines("ERROR")]
    assert web.p95 < max_p95


@pytest.mark.release
@pytest.mark.parametrize("wal", [True, False])
@pytest.mark.alone  # the transaction must end a second before the lease does
def test_a_long_transaction_in_a_job_delays_other_writers_without_errors(site: Site, wal: bool) -> None:
    site.connection.update(wal=wal, retry_after=4)
    prepare(site)
    workers = [site.work().started() for _ in range(3)]

    site.dispatch(Count(1, hold=3), *[Count(1)] * 20)
    with Web(site) as web:
        wait_until(lambda: len(site.ledger("end")) == 21)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert number_of(site, 1) == len(site.ledger("begin")) == 21
    assert web.errors == []
    assert [line for worker in workers for line in worker.lines("WARNING") + worker.lines("ERROR")] == []
