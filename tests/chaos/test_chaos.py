"""A short, seeded version of `make chaos`, and the high-volume runs that a release must pass."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos import old_release
from tests.chaos.faults import ALL, WORKERS_ONLY
from tests.chaos.rounds import Rounds
from tests.chaos.run import Plan, run

SERVERS = [pytest.param(name, marks=pytest.mark.release) for name in ("postgresql", "mariadb")]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("store", ["sqlite", "redis", *SERVERS])
def test_random_worker_kills_neither_lose_nor_duplicate_jobs(store: str, tmp_path: Path) -> None:
    plan = Plan(store, seed=4, jobs=120, strikes=4, processes=2, faults=WORKERS_ONLY, atomic=True)

    report = run(plan, tmp_path)

    assert report.findings.violations == [], "\n".join(report.lines())


@pytest.mark.alone
@pytest.mark.release
@pytest.mark.parametrize(
    ("store", "seconds"),
    [("redis", 8), *(pytest.param(name, 15, marks=pytest.mark.volume) for name in ("sqlite", "postgresql", "mariadb"))],
)
def test_no_job_is_lost_under_all_fault_types(store: str, seconds: int, tmp_path: Path) -> None:
    plan = Plan(store, seed=7, seconds=seconds, every=0.8, lease=4, commands=2, processes=2, faults=ALL, operator=True)

    report = run(plan, tmp_path)

    assert report.findings.violations == [], "\n".join(report.lines())


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.parametrize("store", ["sqlite", "postgresql", "mariadb", "redis"])
def test_lines_drain_despite_kills_cancellations_and_an_old_worker(store: str, tmp_path: Path) -> None:
    if (release := old_release.extract(tmp_path)) is None:
        pytest.skip(old_release.UNAVAILABLE)
    faults = {"kill worker": 2, "kill supervisor": 1, "kill tree": 1}
    plan = Plan(
        store,
        seed=2,
        seconds=10,
        strikes=8,
        every=1.5,
        lease=4,
        operator=True,
        old_release=release,
        drain_timeout=150,
        faults=faults,
    )

    report = run(plan, tmp_path)

    assert report.findings.violations == [], "\n".join(report.lines())


@pytest.mark.volume
@pytest.mark.parametrize("store", ["postgresql", "redis"])
def test_20_000_jobs_survive_500_worker_kills(store: str, tmp_path: Path) -> None:
    plan = Plan(store, seed=1, jobs=20_000, strikes=500, processes=6, drain_timeout=120, faults={"kill worker": 1})

    report = run(plan, tmp_path)

    assert report.findings.violations == [], "\n".join(report.lines())
    assert report.faults["kill worker"] >= 500


@pytest.mark.volume
@pytest.mark.parametrize("store", ["sqlite", "postgresql", "mariadb", "redis"])
def test_300_graceful_shutdowns_at_random_times_leave_no_job_reserved(store: str, tmp_path: Path) -> None:
    rounds = Rounds(store, seed=1, rounds=300)

    rounds.run(tmp_path)

    assert rounds.violations == [], "\n".join(rounds.lines())
    assert rounds.done == 300
