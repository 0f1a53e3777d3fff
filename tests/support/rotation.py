"""A pytest plugin that selects one variant of each repeated test, and a sample of the slow tests."""

from __future__ import annotations

import math
import re
import zlib
from collections import defaultdict
from collections.abc import Iterable

import pytest

VARIABLE = "JOBS_TEST_ROTATION"

SLOW_SHARE = 1 / 16
"""The share of the slow tests of each folder or class in the sample, rounded up."""

OFTEN_SAMPLED_SHARE = 1 / 8
"""The same for the slow tests that are marked `often_sampled`. `-k sampled` selects all of them, as noxfile.py does."""

QUICK_ROWS = 2
"""How many rows of its table `make test` runs, for a test that builds an app for each."""

_STORE = re.compile(r"(?<![^- _])(sqlite|postgresql|mariadb|redis|database|fake|sync)(?=[-\]])")

# These tests are about the stores themselves, so each store runs them.
_ON_EVERY_STORE = (
    "tests/config/",
    "tests/contract/",
    "tests/drivers/",
    "tests/matrix/",
    "tests/snapshots/",
    "tests/stored/",
    "tests/sessions/test_statements.py",
)


class Rotation:
    """Sets the markers `repeated`, `extended` and `sampled`. The same number always selects the same tests."""

    def __init__(self, number: int) -> None:
        self._number = number

    def pytest_configure(self, config: pytest.Config) -> None:
        config.addinivalue_line("markers", "sampled: a slow test that `make test-all SAMPLE=1` runs in this rotation")
        config.addinivalue_line("markers", "often_sampled: a slow test with a larger share of the sample")

    def pytest_report_header(self) -> str:
        return f"Using {VARIABLE}={self._number}"

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for name, variants in _group_variants(items).items():
            for item in self._rotate(name, variants)[1:]:
                item.add_marker("repeated")
        for name, rows in _group_rows(items).items():
            for item in set(rows) - self._sample(name, rows, QUICK_ROWS):
                item.add_marker("extended")
        for (name, share), tests in _group_slow_tests(items).items():
            for item in self._sample(name, tests, math.ceil(len(tests) * share)):
                item.add_marker("sampled")

    def _sample(self, name: str, group: list[pytest.Item], count: int) -> set[pytest.Item]:
        """Choose evenly spaced tests, because neighbours differ least."""
        rotated = self._rotate(name, group)
        return {rotated[index * len(group) // count] for index in range(count)}

    def _rotate(self, name: str, group: list[pytest.Item]) -> list[pytest.Item]:
        """The offset also depends on the name, so that every run uses all stores."""
        ordered = sorted(group, key=lambda item: item.nodeid)
        offset = (zlib.crc32(name.encode()) + self._number) % len(group)
        return ordered[offset:] + ordered[:offset]


def _group_variants(items: Iterable[pytest.Item]) -> dict[str, list[pytest.Item]]:
    """Group tests that differ only in their store or, with real processes, in any parameter.

    Slow tests are left out, so that a quick variant always runs. So are those that choose their own marker.
    """
    groups = defaultdict(list)
    for item in items:
        if not _is_routine(item):
            continue
        path, _, parameters = item.nodeid.partition("[")
        if path.startswith("tests/chaos/") or "/system/" in path:
            groups[path].append(item)
        elif not path.startswith(_ON_EVERY_STORE) and _STORE.search(parameters):
            groups[f"{path}[{_STORE.sub('*', parameters)}"].append(item)
    return groups


def _group_rows(items: Iterable[pytest.Item]) -> dict[str, list[pytest.Item]]:
    """Group the remaining cases of each test that has files of its own, as one with an app does."""
    groups = defaultdict(list)
    for item in items:
        is_exempt = item.nodeid.startswith((*_ON_EVERY_STORE, "tests/docs/"))
        if "tmp_path" in item.fixturenames and not is_exempt and _is_routine(item):
            groups[item.nodeid.partition("[")[0]].append(item)
    return groups


def _is_routine(item: pytest.Item) -> bool:
    return not any(marker.name in ("slow", "alone", "volume", "sampled", "repeated") for marker in item.iter_markers())


def _group_slow_tests(items: Iterable[pytest.Item]) -> dict[tuple[str, float], list[pytest.Item]]:
    """Group the slow tests that can run in parallel by their class or folder, and by their share in the sample."""
    groups = defaultdict(list)
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        if "slow" in markers and not markers & {"alone", "volume"}:
            share = OFTEN_SAMPLED_SHARE if "often_sampled" in markers else SLOW_SHARE
            group = item.parent.nodeid if item.getparent(pytest.Class) else item.parent.nodeid.rpartition("/")[0]
            groups[group, share].append(item)
    return groups
