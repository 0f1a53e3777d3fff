"""Makes every property test generate the same examples in every run and environment."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers


def configure_hypothesis(config: pytest.Config) -> None:
    """Load the profile that all tests inherit. `--hypothesis-seed` replaces the seed that is derived from each test."""
    settings.register_profile(
        "repeatable",
        derandomize=config.getoption("--hypothesis-seed", None) is None,
        database=None,
        # By default Hypothesis fails a test whose examples are slow, as they are on a busy machine.
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("repeatable")
    _ignore_constants_in_source()


def _ignore_constants_in_source() -> None:
    """Hypothesis also draws literals from all imported modules, so examples would depend on which tests ran before.

    It has no setting for this.
    """
    providers.is_local_module_file = lambda path: False
