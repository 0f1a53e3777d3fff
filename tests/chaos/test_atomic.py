"""Random kills during atomic jobs."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos.atomic import run


@pytest.mark.parametrize("store", ["sqlite", "postgresql", "mariadb"])
@pytest.mark.parametrize(
    ("total", "kills"),
    [(200, 5), pytest.param(20_000, 500, marks=pytest.mark.volume)],
)
def test_each_row_and_follow_up_job_exists_exactly_once(store: str, total: int, kills: int, tmp_path: Path) -> None:
    counts = run(store, tmp_path, total=total, kills=kills, seed=1)

    assert counts["workers killed"] + counts["process trees killed"] == kills
    assert counts["rows"] == counts["follow-up jobs"] == total
    assert counts["missing"] == counts["duplicated"] == counts["failed"] == 0
