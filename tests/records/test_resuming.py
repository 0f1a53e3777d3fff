"""A job that has passed a checkpoint is never skipped."""

import pytest
import sqlalchemy as sa

from flask_jobs import (
    CheckpointError,
    DiscardJob,
    Job,
    JobInterrupted,
    JobTimeout,
    Limit,
    RateLimited,
    ReleaseJob,
    Skip,
    ThrottlesExceptions,
    WithoutOverlapping,
    current_job,
)
from flask_jobs._internal.ids import new_id
from tests.support.apps import Note, Order, note
from tests.support.stores import QUEUED, add, committed, drain, on


@pytest.fixture
def start(jobs, use_half_the_timeout):
    """Dispatches a chain whose first job has two steps, and runs it until it has yielded or raised between them."""

    def start_(*middleware, raises=False):
        @jobs.task("export", middleware=middleware, backoff=0)
        def export():
            current_job.step("first", lambda: note("first") or raises or use_half_the_timeout())
            if raises and current_job.attempt == 1:
                raise ConnectionError
            current_job.step("second", note, "second")

        jobs.chain([export(), Note("next")])
        jobs.work_one().assert_released(0)

    return start_


FINISHED = ["first", "second", "next"]


class Blocks:
    """Releases a resumed job a number of times."""

    def __init__(self, times):
        self._times = times

    def handle(self, job, call_next):
        if self._times and current_job.is_resumed:
            self._times -= 1
            raise ReleaseJob
        call_next()


@on(*QUEUED)
@pytest.mark.parametrize("drop", [False, True])
@pytest.mark.parametrize("releases", [0, 25])
def test_a_job_that_yielded_is_not_rate_limited_again(shop, jobs, start, drop, releases):
    jobs.limiter("exports", lambda job: Limit.per_day(1).rolling())
    start(Blocks(releases), RateLimited("exports", drop=drop))

    drain(jobs)

    assert shop.noted == FINISHED


@on(*QUEUED)
def test_a_rate_limited_retry_is_delayed_instead_of_dropped(shop, jobs, start, travel):
    jobs.limiter("exports", lambda job: Limit.per_day(1).rolling())
    start(RateLimited("exports", drop=True), raises=True)

    delay = jobs.work_one().delay
    travel(delay + 1)
    drain(jobs)

    assert delay > 3_600
    assert shop.noted == FINISHED


@on(*QUEUED)
@pytest.mark.parametrize("options", [{"drop": True}, {"release_after": None}])
def test_a_busy_lock_releases_the_job_instead_of_dropping_it(shop, jobs, start, travel, options):
    lock, results = WithoutOverlapping(shared=True, **options), []
    start(lock, raises=True)  # after a yield, the job would still hold the lock
    holder = jobs.task("holder", middleware=[lock])(lambda: results.append(jobs.work_one("default")))
    jobs.dispatch(holder(), queue="other")

    jobs.work_one("other")
    travel(6)
    drain(jobs)

    results[0].assert_released(5)
    assert shop.noted == FINISHED


def test_an_open_circuit_releases_the_job_instead_of_dropping_it(shop, jobs, start, travel):
    start(ThrottlesExceptions(max_exceptions=1, decay=60, drop=True), raises=True)

    jobs.work_one().assert_released()
    travel(66)  # a job that has had an error returns up to a tenth of the window later
    drain(jobs)
    assert shop.noted == FINISHED


@on(*QUEUED)
@pytest.mark.parametrize("raises", [False, True])
def test_remaining_steps_run_even_if_a_step_makes_the_skip_condition_true(shop, jobs, start, raises):
    start(Skip.when(lambda job: shop.noted), raises=raises)

    drain(jobs)

    assert shop.noted == FINISHED


@on(*QUEUED)
@pytest.mark.parametrize("discards", [False, True])
def test_resumed_job_fails_if_custom_middleware_skips_it(shop, jobs, start, discards):
    class FirstAttemptOnly:
        def handle(self, job, call_next):
            if not shop.noted:
                call_next()
            elif discards:
                raise DiscardJob

    start(FirstAttemptOnly())
    (result,) = drain(jobs)

    result.assert_failed_with(CheckpointError, "FirstAttemptOnly skipped a job that has passed a checkpoint")
    assert shop.noted == ["first"]


@on(*QUEUED)
@pytest.mark.parametrize("keep_result", [None, 60])
def test_a_retry_that_has_not_passed_a_checkpoint_can_be_skipped(shop, jobs, keep_result):
    @jobs.task("send", middleware=[Skip.when(lambda job: shop.noted)], backoff=0, keep_result=keep_result)
    def send():
        current_job.step("send", lambda: note("tried") or 1 / 0)

    jobs.dispatch(send())

    drain(jobs)[-1].assert_skipped()


@on(*QUEUED)
def test_job_that_commits_and_raises_on_its_first_page_is_not_dropped(shop, jobs):
    jobs.limiter("imports", lambda job: Limit.per_day(1).rolling())

    @jobs.task("import", middleware=[RateLimited("imports", drop=True)], backoff=0)
    def import_rows():
        current_job.cursor("rows", start=0)
        add(shop, "first")
        shop.session.commit()
        add(shop, "second")
        shop.session.flush()
        raise ConnectionError

    jobs.dispatch(import_rows())

    assert drain(jobs)[-1].delay > 3_600


@pytest.mark.parametrize("commits", [False, True])
def test_skipping_a_retry_fails_the_job_if_it_committed_before_its_first_step(shop, jobs, commits):
    @jobs.task("fulfil", middleware=[Skip.when(lambda job: shop.noted)], backoff=0)
    def fulfil(order):
        order.state = "processing"
        shop.session.commit() if commits else shop.session.rollback()
        current_job.step("mail", lambda: note("tried") or 1 / 0)

    jobs.dispatch(fulfil(shop.add_order()))
    result = drain(jobs)[-1]

    result.assert_failed_with(CheckpointError) if commits else result.assert_skipped()


@pytest.fixture
def erase(shop, jobs):
    """Builds a job whose first step deletes the job's order, and whose second calls a function with the order."""

    def erase_(then, **options):
        class Erase(Job):
            def __init__(self, order):
                self.order = order

            def middleware(self):
                return [Skip.unless(lambda job: job.order.state), WithoutOverlapping(self.order.id)]

            def handle(self):
                current_job.step("row", shop.session.delete, self.order)
                current_job.step("files", then, self.order)

            def failed(self, error):
                note(f"failed {self.order.id}")

        return jobs.register("erase")(type("Erase", (Erase,), options))(shop.add_order())

    return erase_


@pytest.mark.filterwarnings("ignore:DELETE statement on table")
@pytest.mark.parametrize("simulation", [{"resume": True}, {"crash_at": "row"}, {"crash_at": "files"}])
@pytest.mark.parametrize("options", [{}, {"delete_when_missing": True}, {"keep_result": 60}, {"atomic": True}])
def test_a_job_resumes_after_deleting_its_own_row(shop, jobs, erase, options, simulation):
    result = jobs.run(erase(lambda order: note(f"files {order.id}"), **options), **simulation)

    assert (str(result), set(shop.noted), committed(shop)) == ("done", {"files 1"}, [])


@on(*QUEUED)
def test_reading_a_column_of_a_deleted_row_fails_the_job_with_a_hint(shop, jobs, erase, use_half_the_timeout):
    job = erase(lambda order: (current_job.attempt == 1 and current_job.release()) or order.state, max_attempts=2)
    key = job.order.id
    jobs.dispatch(job)

    result = drain(jobs)[-1]

    result.assert_failed()
    assert f"resumed without its deleted rows (order#{key})" in result.error.__notes__[0]
    assert shop.noted == [f"failed {key}"]


@on(*QUEUED)
def test_failed_hook_runs_even_if_the_first_attempt_deleted_its_row(shop, jobs, erase):
    job = erase(lambda order: 1 / 0, max_attempts=1)
    key = job.order.id
    jobs.dispatch(job)

    drain(jobs)

    assert shop.noted == [f"failed {key}"]


WAYS_TO_SAVE = {
    "assign": lambda session, order: order,
    "merge": lambda session, order: session.merge(order),
    "merge by keyword": lambda session, order: session.merge(load=True, instance=order),
    "merge_all": lambda session, order: session.merge_all(iter([order]))[0],
    "merge_all by keyword": lambda session, order: session.merge_all(instances=[order])[0],
}


@pytest.mark.parametrize("way", WAYS_TO_SAVE)
def test_a_change_to_a_deleted_row_fails_the_job(shop, jobs, erase, way):
    if way.startswith("merge_all") and not hasattr(sa.orm.Session, "merge_all"):
        pytest.skip("merge_all needs SQLAlchemy 2.1")
    job = erase(lambda order: setattr(WAYS_TO_SAVE[way](shop.session(), order), "state", "lost"))

    jobs.run(job, resume=True).assert_failed_with(CheckpointError, "has been deleted")
    assert committed(shop) == []


class Receipts(sa.orm.DeclarativeBase):
    pass


class Receipt(Receipts):
    __tablename__ = "receipts"
    id = sa.Column(sa.Integer, primary_key=True)
    order_id = sa.Column(sa.ForeignKey(Order.id))
    order = sa.orm.relationship(Order)


@pytest.mark.parametrize("cascades", [False, True])
def test_the_jobs_own_commit_does_not_recreate_a_merged_row(shop, jobs, erase, cascades):
    Receipt.__table__.create(shop.engine)

    def save(order):
        shop.session.merge(Receipt(order=order) if cascades else order)
        shop.session.commit()

    job = erase(save, max_attempts=1)

    jobs.run(job, resume=True).assert_failed_with(CheckpointError, "has been deleted")
    assert committed(shop) == []


@on(*QUEUED)
@pytest.mark.parametrize("crash", [JobInterrupted, JobTimeout, ConnectionError])
def test_a_job_interrupted_in_its_first_step_fails_instead_of_being_skipped(shop, jobs, crash):
    def charge():
        note("charged")
        add(shop, "paid")
        shop.session.commit()
        if shop.noted == ["charged"]:
            raise crash

    @jobs.task("fulfil", middleware=[Skip.when(lambda job: shop.noted)], backoff=0)
    def fulfil():
        current_job.step("charge", charge)
        current_job.step("ship", note, "shipped")

    sent = jobs.dispatch(fulfil())
    drain(jobs)[-1].assert_failed_with(CheckpointError, "cut off in its first step")
    assert shop.noted == ["charged"]

    jobs.driver().retry(sent.id, new_id())
    drain(jobs)
    assert shop.noted == ["charged", "charged", "shipped"]


@pytest.mark.parametrize("atomic", [False, True])
def test_a_job_resumes_after_deleting_the_row_of_an_earlier_step(shop, jobs, atomic):
    @jobs.task("import", atomic=atomic, keep_result=60)
    def import_file():
        row: Order = current_job.step("stage", add, shop, "staged")
        current_job.step("apply", shop.session.delete, row)
        return current_job.step("mail", int, row.id)

    assert jobs.run(import_file(), resume=True).value == 1
