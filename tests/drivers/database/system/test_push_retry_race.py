"""A push that is retried after a lost response, while its job is being settled, does not store the job again."""

import threading

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.driver.stored import Sizes
from tests.drivers.database.system.test_server_differences import count_blocked_sessions
from tests.support.faults.support import job
from tests.support.processes import wait_until

# On PostgreSQL a settlement is one statement. Block it after it deletes the job and before it records the used id.
BLOCKING_STATEMENTS = {
    "postgresql": "SELECT pg_advisory_lock(1)",
    "mariadb": "SELECT id FROM flask_jobs FOR UPDATE",
}
TRIGGER = """
CREATE FUNCTION waits() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NEW; END';
CREATE TRIGGER waits BEFORE INSERT ON flask_jobs_ended FOR EACH ROW EXECUTE FUNCTION waits();
"""


@pytest.fixture(autouse=True)
def _blocking_trigger(engine):
    if engine.dialect.name != "postgresql":
        yield
        return
    run(engine, TRIGGER)
    yield
    run(engine, "DROP FUNCTION waits CASCADE")


def run(engine, text):
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.exec_driver_sql(text)


@pytest.mark.parametrize("together", [1, 3])
def test_a_push_retried_while_its_job_is_being_acked_stores_nothing(engine, open_driver, together):
    worker, producer, results = open_driver(), open_driver(), []
    pushes = [job() for _ in range(together)]
    producer.push(pushes)
    (held,) = worker.pop(["default"], new_id(), Room()).reservations
    with engine.connect().execution_options(isolation_level="READ COMMITTED") as other:
        other.exec_driver_sql(BLOCKING_STATEMENTS[engine.dialect.name])
        settling = threading.Thread(target=lambda: worker.settle([Ack(held)]))
        repeating = threading.Thread(target=lambda: results.extend(producer.push(pushes)))
        settling.start()
        wait_until(lambda: count_blocked_sessions(engine) == 1, what="the settlement")
        repeating.start()
        # The push also blocks on the settlement, unless it already knows that there is nothing to store.
        wait_until(lambda: not repeating.is_alive() or count_blocked_sessions(engine) == 2, what="the repeated push")

        if engine.dialect.name == "postgresql":
            other.exec_driver_sql("SELECT pg_advisory_unlock_all()")
        other.rollback()

    settling.join(20)
    repeating.join(20)
    assert [pushed.stored for pushed in results] == [False] * together
    assert producer.size("default") == Sizes(ready=together - 1)
