"""A pytest plugin that decides, by path, which tests belong to `make test-system` instead of `make test`."""

from __future__ import annotations

from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

# The longest matching path wins. Tests under no path belong to `make test`.
IS_SYSTEM = {
    "tests/acceptance/": True,
    "tests/acceptance/cli/": False,
    "tests/acceptance/cli/test_cli_reload.py": True,
    "tests/acceptance/cli/test_cli_status.py": True,
    "tests/acceptance/cli/test_cli_work.py": True,
    "tests/acceptance/cli/test_cli_workers.py": True,
    "tests/acceptance/test_bulk_actions.py": False,
    "tests/browser/": True,
    "tests/chaos/": True,
    "tests/contract/test_brokers.py": True,
    "tests/contract/test_example_driver.py": True,
    "tests/contract/test_transports.py": True,
    "tests/faults/": True,
    "tests/faults/test_killed_worker.py": False,  # one end-to-end check of crash recovery
    "tests/integration/test_rabbitmq_faults.py": True,
    "tests/integration/test_sqs_faults.py": True,
    "tests/platforms/": True,
    "tests/test_suite.py": True,
}


class SystemTests:
    """Sets the marker `system`."""

    def pytest_sessionstart(self) -> None:
        """Fail on a stale path, because a renamed file would otherwise change targets unnoticed."""
        if stale := [path for path in IS_SYSTEM if not (ROOT / path).exists()]:
            raise pytest.UsageError(f"tests/support/system.py lists paths that do not exist: {', '.join(stale)}")

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for item in items:
            matches = [path for path in IS_SYSTEM if item.nodeid.startswith(path)]
            if matches and IS_SYSTEM[max(matches, key=len)]:
                item.add_marker("system")
