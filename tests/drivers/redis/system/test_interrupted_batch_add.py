"""A job that loses its connection while adding many members to its batch does not keep the batch open forever."""

import pytest

from flask_jobs import Job, current_job
from tests.support.apps import InProcessShop, Note


class Quiet(Job):
    def handle(self):
        pass


@pytest.fixture
def shop(tmp_path, proxy, prefix):
    connections = {"redis": {"url": proxy.url, "prefix": prefix, "remember_ids": 10}}  # too short for a resend
    shop = InProcessShop("flask_sqlalchemy", tmp_path, JOBS_DEFAULT="redis", JOBS_CONNECTIONS=connections)
    shop.jobs.register("quiet")(Quiet)
    with shop.context():
        yield shop
    shop.close()


@pytest.mark.parametrize("attempts", [1, 2])
def test_a_batch_finishes_after_a_member_is_interrupted_while_adding_jobs(shop, proxy, attempts):
    class Spread(Job):
        max_attempts = attempts
        backoff = 0

        def handle(self):
            if current_job.attempt == 1:
                batch = current_job.batch
                proxy.cut_before(1)
                batch.add([Quiet() for _ in range(1_200)])

    shop.jobs.register("spread")(Spread)
    batch = shop.jobs.batch([Spread()], finally_=Note("over"), allow_failures=True)

    shop.work()

    state = batch.state()
    assert proxy.cuts_made == 1
    assert (state.total, state.pending, state.is_whole) == (1_001, 0, True)
    assert state.failed == (1 if attempts == 1 else 0)
    assert shop.noted == ["over"]
