from __future__ import annotations

import pytest

from flask_jobs.worker.settings import TimeoutFinding, check_timeouts


@pytest.mark.parametrize("timeout", [10.0, 5.0, 0, None])
def test_a_timeout_must_be_shorter_than_the_lease_if_renewal_is_off(timeout: float | None):
    (finding,) = check_timeouts(4, {"billing.invoice": timeout}, retry_after=5, renew=False)

    assert (finding.setting, finding.job) == ("timeout", "billing.invoice")
    limit = f"a run time of {timeout:g} s" if timeout else "unlimited run time"
    assert f"billing.invoice allows {limit}" in finding.problem
    assert "retry_after is 5 s" in finding.problem
    assert "turn renew on" in finding.advice


def test_timeout_well_below_the_lease_is_accepted():
    assert check_timeouts(4.5, {}, retry_after=5, renew=False) == []


def test_a_timeout_only_slightly_shorter_than_the_lease_is_reported():
    (finding,) = check_timeouts(4.6, {}, retry_after=5, renew=False)

    assert (finding.setting, finding.job) == ("--timeout", None)
    assert "retry_after is 5 s minus a 0.5 s margin" in str(finding)


def test_any_timeout_is_allowed_with_renewal():
    assert check_timeouts(0, {"slow": 500}, retry_after=5, renew=True) == []


def test_longest_timeout_is_reported_if_it_exceeds_the_grace_period():
    (finding,) = check_timeouts(60, {"endless": 0, "slow": 90, "slowest": 600}, retry_after=90, renew=True, grace=30)

    assert finding == TimeoutFinding("--grace", "slowest", finding.problem, finding.advice)
    assert "slowest may run for 600 s, but a shutdown interrupts running jobs after 30 s" in finding.problem
    assert "--grace 600" in finding.advice


def test_grace_period_covering_the_longest_timeout_is_accepted():
    assert check_timeouts(60, {"slow": 90}, retry_after=90, renew=True, grace=90) == []
