"""Pops on PostgreSQL skip dead rows that an old transaction can still see, and miss no job by doing so."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, At, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.database import DatabaseDriver
from flask_jobs.testing.contract.batches import batch
from flask_jobs.testing.contract.partitions import partitioned
from flask_jobs.testing.contract.support import envelope, fail, release
from tests.support.databases import POSTGRESQL

pytestmark = pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)

DEAD = 3_000
FEW = ["high", "default"]
MANY = ["high", *(f"queue-{number}" for number in range(40)), "default"]


class Clock:
    """A monotonic clock that advances by `step` seconds whenever it is read."""

    def __init__(self):
        self.now, self.step = clock.monotonic(), 0.0

    def __call__(self):
        self.now += self.step
        return self.now


@pytest.fixture(autouse=True)
def _without_dead_rows(engine):
    """Remove the dead rows of earlier tests, and leave none for later ones."""

    def truncate():
        with engine.begin() as connection:
            connection.exec_driver_sql("TRUNCATE flask_jobs")

    truncate()
    yield
    truncate()


@pytest.fixture
def time(monkeypatch):
    monkeypatch.setattr(clock, "monotonic", fake := Clock())
    return fake


@pytest.fixture
def worker(engine, time):
    """A driver with a single connection, so that `entries_read` sees all its statements."""
    single = sa.create_engine(engine.url, pool_size=1, max_overflow=0)
    driver = DatabaseDriver(single, notify=False)
    yield driver
    driver.close()
    single.dispose()


@pytest.fixture
def bloat(app_engine):
    """A function that leaves dead ready, delayed and reserved rows in both queues, visible to an old transaction."""
    insert = (
        "INSERT INTO flask_jobs (id, name, queue, state, at, token, pushed_at, body) "
        "SELECT gen.id, 'dead', queue, state, state, '', 1, '' "
        f"FROM generate_series(1, {DEAD}) AS n, generate_series(0, 2) AS state, unnest(ARRAY{FEW}) AS queue, "
        "concat(queue, state, '-', n) AS gen(id)"
    )
    with app_engine.connect().execution_options(isolation_level="REPEATABLE READ") as old:

        def bloat_():
            old.exec_driver_sql("SELECT 1")
            for statement in (insert, "DELETE FROM flask_jobs WHERE name = 'dead'"):
                with app_engine.begin() as connection:
                    connection.exec_driver_sql(statement)

        yield bloat_


def job(queue="default", **options):
    return Push(envelope(queue=queue), **options)


def pop(driver, queues=FEW, settlements=()):
    return driver.exchange(settlements, queues, new_id(), Room(1)).popped.reservations


def popped_ids(driver, queues=FEW):
    return [one.envelope.id for one in pop(driver, queues)]


def warm_up(driver, time, queues=FEW):
    """Pop two jobs slowly enough that the driver checks for dead rows, then stop the clock."""
    time.step = 0.3
    pop(driver, queues)
    time.step = 0.01
    popped = pop(driver, queues)
    time.step = 0.0
    return popped


def entries_read(driver, call):
    """Return how many index entries the call reads. The server may reset its counter, so this can only be too low."""

    def read_counter():
        with driver.engine.connect() as connection:
            return connection.scalar(sa.text("SELECT pg_stat_get_xact_tuples_returned('ix_flask_jobs_next'::regclass)"))

    before = read_counter()
    call()
    return read_counter() - before


FILLS = {
    "ready": lambda driver: driver.push([job() for _ in range(9)]),
    "delayed": lambda driver: driver.push([job(due=At(1.0)) for _ in range(9)]),
    "partition": lambda driver: driver.push([partitioned() for _ in range(9)]),
    "batch": lambda driver: driver.push_batch(batch(9)),
}


@pytest.mark.parametrize("queues", [FEW, MANY], ids=["few", "many"])
@pytest.mark.parametrize("kind", FILLS)
def test_an_exchange_skips_dead_rows(worker, driver, time, bloat, kind, queues):
    bloat()
    FILLS[kind](driver)
    time.step = 0.3
    (first,) = pop(worker, queues)
    time.step = 0.01
    (second,) = pop(worker, queues, [Ack(first)])
    time.step = 0.0

    popped = []
    entries = entries_read(worker, lambda: popped.extend(pop(worker, queues, [Ack(second)])))

    assert len(popped) == 1
    assert entries < 100


def test_waiting_skips_dead_rows(worker, driver, time, bloat):
    bloat()
    driver.push([job(), job()])
    warm_up(worker, time)
    driver.push([job()])

    entries = entries_read(worker, lambda: worker.wait(FEW, timeout=60, stopping=lambda: False))

    assert entries < 100


@pytest.fixture
def commit_late(app_engine):
    """Store a high-priority job in an open transaction, and provide a function that commits it and returns its id."""
    late = job("high")
    with app_engine.connect() as connection:
        producer = DatabaseDriver(app_engine, owns_engine=False)
        producer.push_within(connection, [late])
        yield lambda: connection.commit() or late.envelope.id


@pytest.mark.parametrize("queues", [FEW, MANY], ids=["few", "many"])
def test_a_late_commit_overtakes_a_backlog_within_a_second(worker, driver, time, commit_late, bloat, queues):
    bloat()
    driver.push([job() for _ in range(9)])
    warm_up(worker, time, queues)
    late = commit_late()

    assert popped_ids(worker, queues) != [late]
    time.now += 1.0
    assert popped_ids(worker, queues) == [late]


@pytest.mark.parametrize("queues", [FEW, MANY], ids=["few", "many"])
def test_a_pop_is_not_empty_while_a_job_is_behind_the_cursor(worker, driver, time, commit_late, bloat, queues):
    bloat()
    driver.push([job(), job()])
    warm_up(worker, time, queues)
    late = commit_late()

    assert popped_ids(worker, queues) == [late]
    assert popped_ids(worker, queues) == []


def test_a_wait_ends_within_a_second_of_a_late_commit(worker, driver, time, commit_late, bloat):
    bloat()
    driver.push([job(), job()])
    warm_up(worker, time)
    commit_late()
    began, time.step = time.now, 0.01

    worker.wait(FEW, timeout=60, stopping=lambda: False)

    assert time.now - began < 1.5


def test_without_dead_rows_a_late_commit_is_popped_next(worker, driver, time, commit_late):
    driver.push([job() for _ in range(9)])
    warm_up(worker, time)
    late = commit_late()

    assert popped_ids(worker) == [late]


@pytest.mark.parametrize("options", [{}, {"front": True}, {"due": After(0.0)}], ids=["ready", "front", "delayed"])
def test_a_new_high_priority_job_is_popped_next(worker, driver, time, bloat, options):
    bloat()
    driver.push([job() for _ in range(9)])
    warm_up(worker, time)
    driver.push([urgent := job("high", **options)])

    assert popped_ids(worker) == [urgent.envelope.id]


@pytest.mark.parametrize("how", ["released", "recovered", "retried", "promoted"])
def test_a_requeued_job_overtakes_a_backlog_within_a_second(worker, driver, time, bloat, how):
    driver.push([job("high")])
    (held,) = driver.pop(["high"], "held", Room(1)).reservations
    bloat()
    driver.push([job() for _ in range(9)])
    warm_up(worker, time)

    match how:
        case "released":
            driver.settle([release(held, After(0.0))])
        case "recovered":
            driver.recover("held")
        case "retried":
            driver.settle([fail(held)])
            driver.retry_many(new_id, upto=driver.newest_failed(), limit=1)
        case "promoted":
            driver.settle([release(held, After(3_600.0))])
            assert driver.promote(held.envelope.id)
    time.now += 1.0

    assert [one.envelope.queue for one in pop(worker)] == ["high"]


def test_a_lease_that_expires_after_the_scan_is_reclaimed_by_the_next_pop(worker, driver, time, bloat, app_engine):
    bloat()
    driver.push([lost := job("high"), *(job() for _ in range(9))])
    warm_up(worker, time)
    with app_engine.begin() as connection:
        connection.exec_driver_sql("UPDATE flask_jobs SET at = extract(epoch FROM now()) WHERE queue = 'high'")

    assert popped_ids(worker) == [lost.envelope.id]


def test_threads_that_share_cursors_pop_each_job_once(driver, time, bloat):
    bloat()
    driver.push(pushes := [job() for _ in range(100)])
    time.step, ran = 0.02, []

    def work():
        while found := popped_ids(driver):
            ran.extend(found)

    with ThreadPoolExecutor(4) as pool:
        for future in [pool.submit(work) for _ in range(4)]:
            future.result()

    assert sorted(ran) == sorted(one.envelope.id for one in pushes)


def test_jobs_are_popped_if_the_server_lacks_the_statistics_function(worker, driver, time, bloat):
    @sa.event.listens_for(worker.engine, "connect")
    def shadow_the_function(raw, _):
        raw.execute("SET search_path = public, pg_catalog")
        raw.commit()

    bloat()
    driver.push(pushes := [job() for _ in range(3)])
    function = "public.pg_stat_get_xact_tuples_returned(oid)"
    with driver.engine.begin() as connection:
        connection.exec_driver_sql(
            f"CREATE FUNCTION {function} RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN RAISE undefined_function; END $$"
        )
    try:
        warm_up(worker, time)
        assert popped_ids(worker) == [pushes[2].envelope.id]
    finally:
        with driver.engine.begin() as connection:
            connection.exec_driver_sql(f"DROP FUNCTION {function}")
