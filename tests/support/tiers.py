"""Puts folders and further stores into the CI tier. CONTRIBUTING.md describes the tiers."""

from __future__ import annotations

import pytest

CI_FOLDERS = {"system", "browser", "chaos", "failovers", "matrix", "platforms"}


class FolderTiers:
    """A pytest plugin that gives the marker `ci` to the tests in `CI_FOLDERS`."""

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        if CI_FOLDERS.intersection(item.nodeid.partition("::")[0].split("/")):
            item.add_marker("ci")


def first_then(marker, values):
    """Return the values as parameters of a test, with the marker on all but the first."""
    first, *others = values
    return [first, *(pytest.param(value, marks=marker) for value in others)]
