"""A pytest plugin that rotates through the repeated and slow tests, which do not all fit into one run."""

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

_STORE = re.compile("sqlite|postgresql|mariadb|redis")


class Rotation:
    """Sets the markers `repeated` and `sampled`. The same number selects the same tests, in any order of collection."""

    def __init__(self, number: int) -> None:
        self._number = number

    def pytest_configure(self, config: pytest.Config) -> None:
        config.addinivalue_line("markers", "sampled: a slow test that `make test-all SAMPLE=1` runs in this rotation")
        config.addinivalue_line("markers", "often_sampled: a slow test that rotates apart from its other variants")

    def pytest_report_header(self) -> str:
        return f"Using {VARIABLE}={self._number}"

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for name, variants in _group_variants(items).items():
            for item in self._rotate(name, variants)[1:]:
                item.add_marker("repeated")
        for (name, share), tests in _group_slow_tests(items).items():
            count = math.ceil(len(tests) * share)
            rotated = self._rotate(name, tests)
            for index in range(count):  # spread evenly, because neighbours are variants of one test
                rotated[index * len(tests) // count].add_marker("sampled")

    def _rotate(self, name: str, group: list[pytest.Item]) -> list[pytest.Item]:
        """The offset also depends on the name, so that every run uses all stores."""
        ordered = sorted(group, key=lambda item: item.nodeid)
        offset = (zlib.crc32(name.encode()) + self._number) % len(group)
        return ordered[offset:] + ordered[:offset]


def _group_variants(items: Iterable[pytest.Item]) -> dict[str, list[pytest.Item]]:
    """Group tests that differ only in their store or, with real processes, in any parameter.

    Contract tests are left out, because every store has to pass them. So are tests that mark themselves `sampled` or
    `often_sampled`, which would otherwise take turns with their quick variants.
    """
    groups = defaultdict(list)
    for item in items:
        if item.get_closest_marker("sampled") or item.get_closest_marker("often_sampled"):
            continue
        path, _, parameters = item.nodeid.partition("[")
        if path.startswith("tests/chaos/") or "/system/" in path:
            groups[path].append(item)
        elif not path.startswith(("tests/contract/", "tests/stored/")) and _STORE.search(parameters):
            groups[f"{path}[{_STORE.sub('*', parameters)}"].append(item)
    return groups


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
