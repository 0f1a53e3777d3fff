"""Which queues ``*`` matches as time passes."""

from __future__ import annotations

import pytest

from flask_jobs import clock
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.errors import ConnectionLost, StoreRefused
from flask_jobs.worker.wildcard import QueueWildcard


class ListingDriver(MemoryDriver):
    """Returns or raises one of `listings` each time that its queues are listed."""

    def __init__(self, *listings: list[str] | Exception) -> None:
        super().__init__()
        self.listings = iter(listings)

    def queues(self) -> list[str]:
        if isinstance(listing := next(self.listings), Exception):
            raise listing
        return listing


@pytest.mark.parametrize(
    ("seconds", "listing", "expected"),
    [
        pytest.param(4, ["new"], ["default", "old"], id="cached"),
        pytest.param(5, ["new", "video"], ["default", "new", "old"], id="found"),
        pytest.param(601, [], ["default"], id="forgotten"),
        pytest.param(601, ConnectionLost("down"), ["default", "old"], id="outage"),
        pytest.param(601, StoreRefused("denied"), ["default", "old"], id="refused"),
    ],
)
def test_the_matches_follow_the_store_while_it_is_available(
    monkeypatch: pytest.MonkeyPatch, seconds: float, listing: list[str] | Exception, expected: list[str]
) -> None:
    wildcard = QueueWildcard(ListingDriver(["old"], listing), declared=["default"], named=["video"])
    monkeypatch.setattr(clock, "monotonic", lambda: 0.0)
    wildcard.find_matches()

    monkeypatch.setattr(clock, "monotonic", lambda: seconds)

    assert wildcard.find_matches() == expected
