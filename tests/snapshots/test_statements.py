"""The SQL snapshots are up to date."""

from __future__ import annotations

import pytest

from tests.snapshots.generate import FOLDER, URLS, listing, used_names
from tests.snapshots.statement_names import STATEMENTS


@pytest.mark.parametrize("server", URLS)
def test_the_snapshot_matches_the_drivers_statements(server: str) -> None:
    listed = (FOLDER / f"{server}.sql").read_text("utf-8")

    assert listed == listing(server), "Run `python -m tests.snapshots.generate`."


def test_every_description_belongs_to_a_statement() -> None:
    assert set(STATEMENTS) == used_names()
