"""Random kills while workers load the rows of several jobs in one query."""

import random
from contextlib import ExitStack, closing

import pytest
import sqlalchemy as sa

from tests.chaos.atomic import Workers
from tests.chaos.atomic_app import Entry, advance, create_app, db, jobs
from tests.chaos.ledger import Reader
from tests.chaos.stores import open_store
from tests.support.processes import wait_until
from tests.support.tiers import first_then

COUNTERS, STEPS, KILLS = 40, 10, 5


@pytest.mark.parametrize("store", first_then(pytest.mark.release, ["sqlite", "postgresql", "mariadb"]))
def test_each_job_of_a_partition_sees_the_write_of_its_predecessor(store, tmp_path):
    rng = random.Random(1)
    with ExitStack() as stack:
        connection = {**stack.enter_context(open_store(store, tmp_path))[0], "retry_after": 3, "prefetch_rows": True}
        app = create_app(str(tmp_path), connection)
        stack.callback(app.extensions["chaos"].close)
        stack.enter_context(app.app_context())
        stack.callback(db.engine.dispose)
        stack.callback(db.session.remove)
        stack.callback(app.extensions["flask_jobs"].connections.close)
        db.create_all()
        jobs.driver().prepare()
        db.session.add_all(counters := [Entry(number=0) for _ in range(COUNTERS)])
        db.session.commit()
        ledger = stack.enter_context(closing(Reader(tmp_path / "ledger")))
        workers = stack.enter_context(closing(Workers(tmp_path, connection, ledger)))

        for kill in range(KILLS):
            steps = range(kill * STEPS + 1, (kill + 1) * STEPS + 1)
            jobs.dispatch_many(advance(counter, step) for step in steps for counter in counters)
            db.session.commit()
            workers.kill(rng, after=steps[STEPS // 2])
        wait_until(lambda: not jobs.driver().queues(), within=180)

        assert jobs.driver().count_failed() == 0
        assert set(db.session.scalars(sa.select(Entry.number))) == {KILLS * STEPS}
