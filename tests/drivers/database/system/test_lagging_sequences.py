"""PostgreSQL sequences that are behind their rows, as logical replication leaves them."""

import pytest

from flask_jobs import StoreRefused
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Ties
from flask_jobs.driver.pushes import BatchPush, ChainPush, Push
from flask_jobs.testing.contract.partitions import ids_of, partitioned, run_all
from flask_jobs.testing.contract.support import envelope, fail, pop_one, push
from flask_jobs.testing.contract.unique_keys import keyed
from tests.support.databases import POSTGRESQL

TABLES = ("flask_jobs", "flask_jobs_failed", "flask_jobs_ended")


@pytest.fixture
def server():
    return POSTGRESQL


@pytest.fixture
def restart_sequences(app_engine):
    def restart():
        with app_engine.begin() as connection:
            for table in TABLES:
                connection.exec_driver_sql(f"ALTER SEQUENCE {table}_seq_seq RESTART")

    restart()
    return restart


def plain(**ties):
    return Push(envelope(ties=Ties(**ties) if ties else None))


@pytest.mark.parametrize(
    "store",
    [
        pytest.param(lambda driver: driver.push([plain()]), id="one"),
        pytest.param(lambda driver: driver.push([plain() for _ in range(12)]), id="many"),
        pytest.param(lambda driver: driver.push([plain(), keyed()]), id="mixed"),
        pytest.param(lambda driver: driver.push([partitioned()]), id="partition"),
        pytest.param(lambda driver: driver.push_batch(BatchPush(id_ := new_id(), (plain(batch=id_),))), id="batch"),
    ],
)
def test_a_sequence_collision_on_push_raises_and_stores_nothing(driver, restart_sequences, store):
    push(driver, 10)
    restart_sequences()

    with pytest.raises(StoreRefused, match=r"sequence is behind.*init-db"):
        store(driver)

    assert driver.size("default").ready == 10


@pytest.mark.parametrize("job", [plain, keyed])
def test_a_sequence_collision_raises_when_pushing_in_the_apps_transaction(driver, app_engine, restart_sequences, job):
    push(driver, 10)
    restart_sequences()

    with pytest.raises(StoreRefused, match=r"sequence is behind.*init-db"), app_engine.begin() as connection:
        driver.push_within(connection, [job()])


def test_a_sequence_collision_does_not_lose_the_next_link_of_a_chain(driver, restart_sequences):
    driver.push([Push(envelope(queue="other"))])
    chain_id = new_id()
    links = [plain(chain=chain_id, link=link) for link in (1, 2)]
    driver.push_chain(ChainPush(chain_id, tuple(links)))
    ack = Ack(pop_one(driver))
    restart_sequences()

    with pytest.raises(StoreRefused):
        driver.settle([ack])
    driver.create_tables()
    driver.settle([ack])

    assert run_all(driver) == ids_of(links[1:])


def test_a_prepared_driver_reports_a_lagging_sequence(driver, restart_sequences):
    driver.prepare()
    push(driver, 10)
    restart_sequences()

    (problem,) = driver.problems()

    assert problem.startswith("The sequence of flask_jobs in ")


@pytest.mark.parametrize("repair", ["create_tables", "prepare"])
def test_lagging_sequences_are_reported_and_repaired(driver, restart_sequences, repair):
    for _ in push(driver, 6):
        driver.settle([fail(pop_one(driver))])
    jobs = [partitioned() for _ in range(3)]
    driver.push(jobs[:2])
    restart_sequences()

    problems = driver.problems()
    getattr(driver, repair)()
    driver.push(jobs[2:])

    assert [problem.partition(" in ")[0] for problem in problems] == [f"The sequence of {table}" for table in TABLES]
    assert driver.problems() == []
    assert run_all(driver) == ids_of(jobs)
