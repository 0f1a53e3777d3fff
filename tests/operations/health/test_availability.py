from __future__ import annotations

import pytest

from flask_jobs.operations.health.availability import compare_clocks


@pytest.mark.parametrize(("host", "message"), [(1_007.0, "is 7 s ahead of"), (993.0, "is 7 s behind")])
def test_clock_skew_is_reported(host: float, message: str) -> None:
    (finding,) = compare_clocks("database", store=1_000.0, host=host)

    assert f"The clock of this host {message} that of the store of connection database" in finding.problem


@pytest.mark.parametrize("host", [995.5, 1_000.0, 1_004.5])
def test_small_clock_skew_is_ignored(host: float) -> None:
    assert list(compare_clocks("database", store=1_000.0, host=host)) == []
