"""A job keeps its retry options if a statement on the app's database fails before the job is deserialized."""

from contextlib import contextmanager

import pytest
import sqlalchemy as sa

from flask_jobs import Job
from tests.support.stores import add


@contextmanager
def outage(engine):
    def refuse(connection):
        connection.close()
        raise sa.exc.OperationalError("SET search_path = shop", None, OSError("statement timeout"))

    sa.event.listen(engine, "engine_connect", refuse)
    try:
        yield
    finally:
        sa.event.remove(engine, "engine_connect", refuse)


class Ship(Job):
    def __init__(self, order, **options):
        vars(self).update(order=order, **options)

    def handle(self):
        pass


@pytest.fixture
def order(shop):
    order = add(shop, "new")
    shop.session.commit()
    return order


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("source", ["class", "instance", "dispatch"])
@pytest.mark.parametrize(("limit", "backoff", "last_delay"), [(5, [1, 700], None), (0, (1, 700), 700)])
def test_max_attempts_and_backoff_apply_to_an_outage_before_the_job_starts(
    shop, jobs, order, travel, atomic, source, limit, backoff, last_delay
):
    options = {"class": {}, "instance": {}, "dispatch": {}, source: {"max_attempts": limit, "backoff": backoff}}
    job_class = jobs.register("custom")(type("Custom", (Ship,), {"atomic": atomic, **options["class"]}))
    jobs.dispatch(job_class(order, **options["instance"]), **options["dispatch"])

    delays = []
    with outage(shop.engine):
        for _ in range(5):
            delays.append(jobs.work_one().delay)
            travel(701)

    assert delays == pytest.approx([1, 700, 700, 700, last_delay])


@pytest.mark.parametrize("limit", [1, property(lambda job: job.order.id)])
def test_outage_overrides_a_low_attempt_limit_and_a_backoff_method_with_defaults(shop, jobs, order, limit):
    options = {"max_attempts": limit, "backoff": lambda job, attempt: 700}
    jobs.dispatch(jobs.register("custom")(type("Custom", (Ship,), options))(order))

    with outage(shop.engine):
        result = jobs.work_one()

    assert 0 < result.delay <= 10
