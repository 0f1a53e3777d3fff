"""RabbitMQ jobs run exactly once despite connection cuts and killed workers. See `tests.chaos.brokers`."""

import pytest

from tests.chaos import brokers


def test_each_job_runs_once_while_connections_are_cut_and_a_worker_is_killed(tmp_path):
    outcome = brokers.run(tmp_path, 400, store="sqlite", cuts=8, kills=1)

    assert (outcome.missing, outcome.repeated) == ([], [])
    assert (outcome.cuts, outcome.kills) == (8, 1)


@pytest.mark.volume
@pytest.mark.parametrize("store", brokers.STORES)
def test_each_job_runs_once_at_high_volume(tmp_path, store):
    outcome = brokers.run(tmp_path, 14_000, store=store, cuts=250, kills=12)

    assert (outcome.missing, outcome.repeated) == ([], [])
    assert (outcome.cuts, outcome.kills) == (250, 12)
