"""Tests of failed jobs. A job is never both queued and failed, and each failure can be retried only once."""

from __future__ import annotations

import pytest

from ... import clock
from ..._internal.ids import new_id
from ...driver import PORTION, Driver, Inspectable, StoresFailedJobs
from ...driver.envelope import Ack, After, Counters, ErrorRecord, Event, Hook
from ...driver.operator_capabilities import GroupsFailedJobs, SpreadsRetries
from ...driver.pushes import Push
from ...driver.stored import Sizes, State
from ...errors import InvalidArgument
from .arranging import existing, push_and_fail, reserve
from .support import BAD_NAMES, ERROR, Advance, Contract, envelope, fail, pop, pop_one, push, room_for


class StoresFailedJobsContract(Contract):
    """Storing, listing, retrying and deleting failed jobs."""

    capability = StoresFailedJobs

    def test_a_failed_job_is_stored_in_full_and_leaves_the_queue(
        self, driver: StoresFailedJobs, second: StoresFailedJobs
    ) -> None:
        reservation = reserve(driver)

        driver.settle([fail(reservation)])

        failed = existing(second.find_failed(reservation.envelope.id))
        assert (failed.envelope, failed.error, failed.hook) == (reservation.envelope, ERROR, Hook.PENDING)
        assert failed.counters == Counters(attempts=1)
        assert failed.pushed_at == reservation.pushed_at
        assert reservation.now <= failed.failed_at <= pop(driver).now
        assert [entry.event for entry in failed.history] == [Event.ERROR]
        assert driver.size("default") == Sizes()

    def test_error_messages_are_escaped_and_truncated(self, driver: StoresFailedJobs) -> None:
        nasty = "zero \x00, lone \ud800, long " + "x" * 200_000

        driver.settle([fail(reserve(driver), ErrorRecord(nasty, nasty, nasty, (nasty[:20],)))])

        (failed,) = driver.failed()
        assert failed.error.message.startswith("zero \\x00, lone \\ud800, long xxx")
        assert len(failed.error.message) < 65_000
        assert "more characters" in failed.error.traceback

    def test_failed_jobs_are_paged_newest_first(self, driver: StoresFailedJobs) -> None:
        ids = failed_jobs(driver, 7)

        pages: list[list[str]] = []
        before = None
        while page := driver.failed(before=before, limit=3):
            pages.append([job.envelope.id for job in page])
            before = page[-1].position

        newest_first = ids[::-1]
        assert pages == [newest_first[:3], newest_first[3:6], newest_first[6:]]

    def test_failed_jobs_are_filtered_and_counted_by_queue_and_name(self, driver: StoresFailedJobs) -> None:
        for queue, name in (("a", "x"), ("a", "y"), ("b", "x"), ("b", "x")):
            failed_jobs(driver, 1, queue=queue, name=name)

        def count_matching(queue: str | None, name: str | None) -> tuple[int, int]:
            jobs = driver.failed(queue=queue, name=name)
            assert all(queue in (None, job.envelope.queue) and name in (None, job.envelope.name) for job in jobs)
            return len(jobs), driver.count_failed(queue=queue, name=name)

        assert count_matching(None, None) == (4, 4)
        assert count_matching("a", None) == (2, 2)
        assert count_matching(None, "x") == (3, 3)
        assert count_matching("b", "x") == (2, 2)
        assert count_matching("b", "y") == (0, 0)

    def test_a_retry_creates_a_new_job_that_references_the_failed_job(
        self, driver: StoresFailedJobs, second: StoresFailedJobs
    ) -> None:
        (old_id,) = failed_jobs(driver, 1)
        old = existing(driver.find_failed(old_id))
        fresh = new_id()

        retried = driver.retry(old_id, fresh)

        again = pop_one(second)
        assert retried
        assert (again.envelope.id, again.envelope.retried_from) == (fresh, old_id)
        assert (again.envelope.body, again.envelope.name) == (old.envelope.body, old.envelope.name)
        assert again.counters == Counters(attempts=1)
        assert [entry.event for entry in again.history] == [Event.ERROR, Event.RETRIED]
        assert driver.find_failed(old_id) is None
        assert driver.count_failed() == 0

    def test_a_failed_job_can_be_retried_only_once(self, driver: StoresFailedJobs, second: StoresFailedJobs) -> None:
        (old_id,) = failed_jobs(driver, 1)

        assert [driver.retry(old_id, new_id()), second.retry(old_id, new_id())] == [True, False]
        assert driver.size("default") == Sizes(ready=1)
        assert not driver.retry(new_id(), new_id())

    def test_a_retry_restarts_the_deadline(self, driver: StoresFailedJobs, advance: Advance) -> None:
        sent = envelope()
        push_and_fail(driver, Push(sent, retry_until=After(500.0)))
        advance(self.delay)
        driver.retry(sent.id, new_id())

        again = pop_one(driver)

        assert again.pushed_at == pytest.approx(again.now, abs=self.delay / 2)
        assert again.retry_until == pytest.approx(again.pushed_at + 500.0, abs=self.delay / 2)

    def test_a_job_that_fails_after_each_retry_is_stored_only_once(self, driver: StoresFailedJobs) -> None:
        (id_,) = failed_jobs(driver, 1)
        for _ in range(3):
            driver.retry(id_, fresh := new_id())
            driver.settle([fail(pop_one(driver))])
            id_ = fresh

        assert [job.envelope.id for job in driver.failed()] == [id_]
        assert len(driver.retry_many(new_id, upto=driver.newest_failed())) == 1
        assert driver.size("default") == Sizes(ready=1)

    def test_retry_many_respects_the_limit_and_skips_newer_failures(self, driver: StoresFailedJobs) -> None:
        old = failed_jobs(driver, 5)
        upto = driver.newest_failed()
        newer = failed_jobs(driver, 2)

        chunks: list[list[str]] = []
        while chunk := driver.retry_many(new_id, upto=upto, limit=2):
            chunks.append([old_id for old_id, _ in chunk])
            newer += failed_jobs(driver, 1, queue="other")

        assert chunks == [old[:2], old[2:4], old[4:]]
        assert {job.envelope.id for job in driver.failed()} == set(newer)
        retried = pop(driver, room=room_for()).reservations
        assert [reservation.envelope.retried_from for reservation in retried] == old

    def test_the_sequence_numbers_of_failed_jobs_are_never_reused(self, driver: StoresFailedJobs) -> None:
        failed_jobs(driver, 2)
        newest = driver.newest_failed()
        driver.retry_many(new_id, upto=newest)
        failed_jobs(driver, 1, queue="other")

        assert driver.newest_failed() > newest
        assert driver.retry_many(new_id, upto=newest) == []

    def test_retry_many_filters_by_queue_or_name(self, driver: StoresFailedJobs) -> None:
        failed_jobs(driver, 1, queue="a", name="x")
        (of_b,) = failed_jobs(driver, 1, queue="b", name="x")
        (of_y,) = failed_jobs(driver, 1, queue="a", name="y")
        upto = driver.newest_failed()

        assert [old for old, _ in driver.retry_many(new_id, upto=upto, queue="b")] == [of_b]
        assert [old for old, _ in driver.retry_many(new_id, upto=upto, name="y")] == [of_y]
        assert driver.count_failed() == 1

    def test_a_failed_job_can_be_deleted(self, driver: StoresFailedJobs) -> None:
        first, second_ = failed_jobs(driver, 2)

        assert [driver.forget(first), driver.forget(first), driver.forget(new_id())] == [True, False, False]
        assert [job.envelope.id for job in driver.failed()] == [second_]

    @pytest.mark.parametrize("name", BAD_NAMES)
    def test_failed_job_methods_reject_invalid_queue_names(self, driver: StoresFailedJobs, name: str) -> None:
        failed_jobs(driver, 1)

        for method in (driver.failed, driver.count_failed, driver.flush):
            with pytest.raises(InvalidArgument):
                method(queue=name)
        with pytest.raises(InvalidArgument):
            driver.retry_many(new_id, upto=driver.newest_failed(), queue=name)
        assert driver.count_failed() == 1

    def test_flush_respects_the_limit_and_filters_by_queue(self, driver: StoresFailedJobs) -> None:
        failed_jobs(driver, 3, queue="a")
        failed_jobs(driver, 2, queue="b")

        assert [driver.flush(queue="a", limit=2) for _ in range(3)] == [2, 1, 0]
        assert driver.flush() == 2
        assert (driver.count_failed(), driver.newest_failed()) == (0, 0)

    def test_retry_many_caps_the_limit_at_one_chunk(self, driver: StoresFailedJobs) -> None:
        push(driver, PORTION + 2)
        while reservations := pop(driver, room=room_for(500)).reservations:
            driver.settle([fail(reservation) for reservation in reservations])
        upto = driver.newest_failed()

        retried = [len(driver.retry_many(new_id, upto=upto, limit=10 * PORTION)) for _ in range(3)]

        assert retried == [PORTION, 2, 0]

    def test_flushing_by_age_keeps_recent_failures(self, driver: StoresFailedJobs, advance: Advance) -> None:
        old = failed_jobs(driver, 2)
        advance(self.delay)
        began = clock.monotonic()
        new = failed_jobs(driver, 2)

        # Choose a cutoff between the ages of the new and old jobs, however long the pushes took.
        between = clock.monotonic() - began + self.delay / 2
        assert driver.flush(older_than=between) == len(old)
        assert {job.envelope.id for job in driver.failed()} == set(new)
        assert driver.flush(older_than=self.delay / 2) == 0

    def test_pop_deletes_failed_jobs_after_the_retention_period(
        self, driver: StoresFailedJobs, second: StoresFailedJobs, advance: Advance, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        old = failed_jobs(driver, 2)
        advance(self.delay)
        new = failed_jobs(driver, 1)
        pop(driver)
        assert driver.count_failed() == 3  # By default, failed jobs are kept forever.

        monkeypatch.setattr(second, "keep_failed", self.delay / 2)
        pop(second)

        assert [job.envelope.id for job in driver.failed()] == new
        assert driver.find_failed(old[0]) is None

    def test_the_outcome_of_the_failure_hook_is_recorded(self, driver: StoresFailedJobs) -> None:
        first, other = failed_jobs(driver, 2)
        for hook in (Hook.RAISED, Hook.RAN):
            driver.note_hook(first, hook)
        driver.note_hook(new_id(), Hook.RAN)

        assert [existing(driver.find_failed(id_)).hook for id_ in (first, other)] == [Hook.RAN, Hook.PENDING]

    def test_the_id_of_a_failed_job_cannot_be_reused_until_it_is_deleted(
        self, driver: StoresFailedJobs, advance: Advance
    ) -> None:
        sent = Push(envelope())
        push_and_fail(driver, sent)
        advance(self.remember_ids + 0.01)

        assert self.refuses(driver, sent)
        driver.forget(sent.envelope.id)
        assert driver.push([sent])[0].stored
        assert driver.settle([Ack(pop_one(driver))]).stale == ()


class SpreadsRetriesContract(Contract):
    """The tests for the capability `SpreadsRetries`."""

    capability = SpreadsRetries

    def test_staggered_retries_are_evenly_spaced_in_order_of_failure(
        self, driver: SpreadsRetries, second: SpreadsRetries
    ) -> None:
        assert isinstance(second, Inspectable)
        old = failed_jobs(driver, 5)
        upto = driver.newest_failed()

        began = pop(driver).now
        first = driver.retry_many(new_id, upto=upto, limit=3, delay=100.0, every=20.0)
        rest = driver.retry_many(new_id, upto=upto, delay=160.0, every=20.0)

        found = [second.find(new) for _, new in [*first, *rest]]
        assert [old_id for old_id, _ in [*first, *rest]] == old
        assert [job and job.state for job in found] == [State.DELAYED] * 5
        dues = [job.due - began for job in found if job is not None and job.due is not None]
        assert dues == pytest.approx([100.0, 120.0, 140.0, 160.0, 180.0], abs=10.0)
        assert pop(driver).reservations == ()

    def test_a_staggered_retry_runs_when_due(self, driver: SpreadsRetries, advance: Advance) -> None:
        (old,) = failed_jobs(driver, 1)
        driver.retry_many(new_id, upto=driver.newest_failed(), delay=self.delay, every=1.0)
        advance(self.delay + 0.01)

        again = pop_one(driver)

        assert (again.envelope.retried_from, again.counters) == (old, Counters(attempts=1))


class GroupsFailedJobsContract(StoresFailedJobsContract):
    """The tests for the capability `GroupsFailedJobs`."""

    capability = GroupsFailedJobs

    def test_failures_are_grouped_by_name_error_type_and_location_but_not_by_message(
        self, driver: GroupsFailedJobs, second: GroupsFailedJobs
    ) -> None:
        for number in range(3):
            _fail_in(driver, "charge", message=f"order {number}")
        elsewhere = _fail_in(driver, "refund")
        of_other_name = _fail_in(driver, "charge", name="shop.other")
        last = _fail_in(driver, "charge", message="order 4")

        grouped = group_all(driver)
        causes = second.causes()

        assert grouped == 6
        assert [(cause.count, cause.last_id) for cause in causes] == [(4, last), (1, of_other_name), (1, elsewhere)]
        assert (causes[0].name, causes[0].error.message) == ("shop.send-invoice", "order 4")
        assert causes[0].first_at < causes[2].last_at < causes[1].last_at < causes[0].last_at
        assert len(driver.causes(limit=1)) == 1

    def test_failed_jobs_can_be_listed_counted_retried_and_deleted_by_cause(self, driver: GroupsFailedJobs) -> None:
        charged = [_fail_in(driver, "charge", queue=queue) for queue in ("default", "high", "default")]
        refunded = [_fail_in(driver, "refund"), _fail_in(driver, "refund")]
        group_all(driver)
        refund, charge = (cause.key for cause in driver.causes())

        assert [job.envelope.id for job in driver.failed(cause=charge)] == charged[::-1]
        assert [job.envelope.id for job in driver.failed(cause=charge, queue="high")] == [charged[1]]
        assert driver.failed(cause=charge, name="shop.other") == []
        assert (driver.count_failed(cause=charge), driver.count_failed(cause="unknown")) == (3, 0)
        upto = driver.newest_failed()
        assert [old for old, _ in driver.retry_many(new_id, upto=upto, cause=charge, limit=2)] == charged[:2]
        assert driver.flush(cause=refund) == len(refunded)
        assert [(cause.key, cause.count) for cause in driver.causes()] == [(charge, 1)]

    def test_an_ungrouped_failure_is_not_counted_under_any_cause(self, driver: GroupsFailedJobs) -> None:
        _fail_in(driver, "charge")
        group_all(driver)
        _fail_in(driver, "charge")

        before = [cause.count for cause in driver.causes()]
        group_all(driver)

        assert (before, [cause.count for cause in driver.causes()]) == ([1], [2])


def _fail_in(driver: StoresFailedJobs, function: str, *, message: str = "no answer", **job: str) -> str:
    """Push a job, fail it with a traceback that ends in the app function `function`, and return its id."""
    traceback = (
        f'Traceback (most recent call last):\n  File "/srv/shop/payments.py", line 41, in {function}\nError: x\n'
    )
    return _fail_one(driver, ErrorRecord("PaymentError", message, traceback), **job)


def _fail_one(driver: Driver, error: ErrorRecord, *, queue: str = "default", name: str = "shop.send-invoice") -> str:
    (id_,) = push(driver, queue=queue, name=name, front=True)
    driver.settle([fail(pop_one(driver, queue), error)])
    return id_


def group_all(driver: GroupsFailedJobs) -> int:
    """Group all ungrouped failed jobs by cause, and return how many were grouped."""
    total = 0
    while grouped := driver.group_failed(limit=4):
        total += grouped
    return total


def failed_jobs(driver: StoresFailedJobs, amount: int, **job: str) -> list[str]:
    """Push `amount` jobs one by one, fail each, and return their ids in order. `job` may set `queue` and `name`."""
    return [_fail_one(driver, ERROR, **job) for _ in range(amount)]
