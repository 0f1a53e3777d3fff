"""A pytest plugin that decides, by path, which tests belong to `make test-system` instead of `make test`."""

from __future__ import annotations

from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

# These cross packages, so they are in no package's `system` folder.
SYSTEM_PATHS = (
    "tests/browser/",
    "tests/chaos/",
    "tests/contract/test_brokers.py",
    "tests/contract/test_example_driver.py",
    "tests/contract/test_transports.py",
    "tests/platforms/",
    "tests/test_suite.py",
)


class SystemTests:
    """Sets the marker `system`."""

    def pytest_sessionstart(self) -> None:
        """Fail on a stale path, because a renamed file would otherwise change targets unnoticed."""
        if stale := [path for path in SYSTEM_PATHS if not (ROOT / path).exists()]:
            raise pytest.UsageError(f"tests/support/system.py lists paths that do not exist: {', '.join(stale)}")

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for item in items:
            if item.get_closest_marker("smoke"):
                continue
            if "/system/" in item.nodeid.partition("::")[0] or item.nodeid.startswith(SYSTEM_PATHS):
                item.add_marker("system")
