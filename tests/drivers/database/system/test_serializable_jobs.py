"""Under SERIALIZABLE, the library's statements do not make unrelated atomic jobs abort each other."""

import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from flask_jobs import Job, current_job
from flask_jobs._internal.ids import new_id
from flask_jobs.testing.contract.support import pop_one
from tests.drivers.database.system.test_plans_in_app_transactions import analyze
from tests.support.apps import Note, Order
from tests.support.databases import POSTGRESQL
from tests.support.faults.support import job

PREDICATE_LOCKS = (
    "SELECT relation::regclass::text FROM pg_locks WHERE mode = 'SIReadLock' AND virtualtransaction = "
    "(SELECT virtualxid FROM pg_locks WHERE locktype = 'virtualxid' AND pid = pg_backend_pid())"
)


class Unique(Note):
    unique = True

    def unique_id(self):
        return self.word


class Expiring(Unique):
    unique_for = 60


class Ordered(Note):
    def partition_key(self):
        return self.word


FOLLOW_UPS = {
    "none": lambda jobs: None,
    "plain": lambda jobs: jobs.dispatch(Note("a")),
    "many": lambda jobs: jobs.dispatch_many([Note("a"), Note("b")]),
    "delayed": lambda jobs: jobs.dispatch(Note("a"), delay=60),
    "front": lambda jobs: jobs.dispatch(Note("a"), front=True),
    "chosen id": lambda jobs: jobs.dispatch(Note("a"), id=uuid.uuid4()),
    "unique": lambda jobs: jobs.dispatch(Unique(new_id())),
    "several unique": lambda jobs: jobs.dispatch_many([Unique(new_id()), Expiring(new_id())]),
    "partition": lambda jobs: jobs.dispatch(Ordered(new_id())),
    "chain": lambda jobs: jobs.chain([Note("a"), Note("b")], catch=Note("c")),
    "batch": lambda jobs: jobs.batch([Note("a"), Note("b")], then=Note("c")),
}


@pytest.fixture
def shop(engine, open_shop):
    options = {"isolation_level": "SERIALIZABLE"}
    shop = open_shop(url=engine.url.render_as_string(False), SQLALCHEMY_ENGINE_OPTIONS=options)
    for cls in (Unique, Expiring, Ordered):
        shop.jobs.register(cls.__name__.lower())(cls)
    return shop


def run_atomic_jobs(shop, follow_ups, *, threads):
    """Run one job of three commits for each follow-up, and return the errors."""

    @shop.jobs.register("atomic")
    class Atomic(Job):
        atomic = True
        max_attempts = 1
        queue = "atomic"

        def __init__(self, follow_up):
            self.follow_up = follow_up

        def handle(self):
            current_job.step("first", self.write)
            current_job.step("second", self.write)
            self.write()

        def write(self):
            shop.session.add(Order())
            shop.session.flush()
            FOLLOW_UPS[self.follow_up](shop.jobs)

    def work(_):
        with shop.context():
            while shop.jobs.work_one("atomic"):
                pass

    with shop.context():
        shop.jobs.dispatch_many(map(Atomic, follow_ups))
        analyze(shop.engine)
        with ThreadPoolExecutor(threads) as pool:
            list(pool.map(work, range(threads)))
        errors = [failed.error.message for failed in shop.driver().failed(limit=1_000)]
        assert errors or shop.session.query(Order).count() == 3 * len(follow_ups)
    return errors


def before_each_commit(shop, call):
    """Pass the DBAPI connection to `call` when a job's transaction has sent all statements but COMMIT."""

    def mark(connection, cursor, statement, *_):
        if statement.startswith("INSERT INTO orders"):
            connection.info["has_order"] = True

    def commit(connection):
        if connection.info.pop("has_order", False):
            call(connection)
        connection.commit()

    sa.event.listen(shop.engine, "after_cursor_execute", mark)
    shop.engine.dialect.do_commit = commit  # the "commit" event is too early: jobs are stored in it


@pytest.mark.parametrize("follow_up", FOLLOW_UPS)
def test_two_jobs_whose_transactions_overlap_both_succeed(shop, follow_up):
    # Two transactions with several unique keys wait for each other by design.
    follow_ups = [follow_up, "unique" if follow_up == "several unique" else follow_up]
    both = threading.Barrier(2)
    before_each_commit(shop, lambda connection: both.wait(30))

    assert run_atomic_jobs(shop, follow_ups, threads=2) == []


@pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)
@pytest.mark.parametrize("follow_up", FOLLOW_UPS)
def test_a_job_takes_no_predicate_lock_on_data_that_other_jobs_write(shop, follow_up):
    locked = []
    before_each_commit(
        shop, lambda connection: locked.append({name for (name,) in connection.execute(PREDICATE_LOCKS)})
    )
    # Workers write these at READ COMMITTED, which causes no conflict.
    allowed = {"ix_flask_jobs_ended_id", "ix_flask_jobs_failed_id"} if follow_up == "chosen id" else set()

    assert run_atomic_jobs(shop, [follow_up], threads=1) == []
    assert locked == [allowed] * 3


@pytest.mark.release
def test_hundreds_of_concurrent_jobs_all_succeed(shop):
    assert run_atomic_jobs(shop, [*FOLLOW_UPS] * 30, threads=4) == []


def test_a_write_does_not_recreate_a_moved_record(app_engine, driver):
    driver.push([job()])
    record = driver.claim_record(pop_one(driver))
    driver.move_record(record.job_id, moved_to := new_id())

    with app_engine.begin() as connection:
        written = driver.write_record_within(connection, record, "text", 60.0)

    assert written is None
    assert driver.find_record(record.job_id) == driver.find_record(moved_to)
