"""Large bodies, odd names, many failed jobs, and clocks, on Redis."""

import datetime as dt
import hashlib
import os
import subprocess
import sys
import textwrap
import tracemalloc

import pytest
import time_machine

from flask_jobs._internal.ids import new_id
from flask_jobs.driver import PORTION
from flask_jobs.driver.envelope import At, Envelope, ErrorRecord, Fail
from flask_jobs.driver.notes import Note
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import InvalidArgument
from flask_jobs.testing.contract.partitions import partitioned
from flask_jobs.testing.contract.support import BAD_NAMES, envelope, fail, pop, pop_ids, pop_one, push, room_for


def sized(size):
    sent = envelope()
    return Envelope(sent.id, sent.name, sent.queue, body=os.urandom(size // 2).hex())


@pytest.mark.parametrize("size", [60_000, 70_000, 999_000])
def test_a_large_body_survives_a_pop_a_failure_and_a_retry(driver, size):
    sent = sized(size)
    driver.push([Push(sent)])
    held = pop_one(driver)
    error = ErrorRecord("ValueError", "x" * 5_000_000, "y" * 5_000_000)

    driver.settle([Fail(held, error, held.counters)])

    failed = driver.find_failed(sent.id)
    driver.retry(sent.id, new_id())
    bodies = [held.envelope.body, failed.envelope.body, pop_one(driver).envelope.body]
    assert {hashlib.sha256(body.encode()).hexdigest() for body in bodies} == {
        hashlib.sha256(sent.body.encode()).hexdigest()
    }
    assert len(failed.error.message) < 65_000
    assert "more characters" in failed.error.message


def test_a_pop_limits_the_total_size_of_its_reply(driver):
    pushes = [Push(sized(900_000)) for _ in range(12)]
    driver.push(pushes)

    first = pop(driver, room=room_for(50)).reservations

    assert 1 < len(first) < 6
    assert driver.size("default") == Sizes(ready=12 - len(first), reserved=len(first))


def test_expired_notes_leave_no_keys_behind(driver, client, prefix):
    driver.write_notes([Note("minutes", f"{number}", "{}", seconds=0.0) for number in range(500)])
    for _ in range(25):
        driver.write_notes([Note("roster", "web-1", "{}", seconds=60.0)])

    driver.delete_notes("roster", ["web-1"])

    assert [key for key in client.scan_iter(f"*{prefix}*") if "notes" in str(key)] == []


def test_a_push_of_many_large_bodies_is_split_into_smaller_chunks(driver):
    pushes = [Push(sized(900_000)) for _ in range(20)]

    results = driver.push(pushes)

    assert all(result.stored for result in results)
    assert pop_ids(driver, amount=20) == [item.envelope.id for item in pushes]


@pytest.mark.parametrize("name", BAD_NAMES)
def test_every_operation_rejects_an_invalid_queue_name(driver, name):
    for call in (
        lambda: driver.push([Push(envelope(queue=name))]),
        lambda: driver.pop([name], "token", room_for()),
        lambda: driver.exchange([], [name], "token", room_for()),
        lambda: driver.size(name),
        lambda: driver.pause(name),
    ):
        with pytest.raises(InvalidArgument):
            call()

    assert driver.queues() == []


def test_similar_queue_names_are_distinct(driver):
    names = ["a-b", "A.b", "a.b", "a_b", "A", "a", "9", "." * 80]
    ids = {name: push(driver, queue=name) for name in names}

    assert {name: pop_ids(driver, name, amount=2) for name in names} == ids


def test_a_job_name_with_a_control_character_is_rejected(driver):
    with pytest.raises(InvalidArgument, match="control character"):
        driver.push([Push(envelope(name="a\x1fb"))])

    assert driver.size("default") == Sizes()


def fail_many(driver, amount, *, size=200):
    body = "x" * size
    for start in range(0, amount, PORTION):
        count = min(PORTION, amount - start)
        driver.push([Push(Envelope(new_id(), "shop.mail", "failing", body)) for _ in range(count)])
        error, room = ErrorRecord("ValueError", "no"), room_for(PORTION, names=["shop.mail"])
        while held := pop(driver, "failing", room=room).reservations:
            driver.settle([Fail(item, error, item.counters) for item in held])


def retry_all(driver, amount, size):
    fail_many(driver, amount, size=size)
    upto = driver.newest_failed()
    fail_many(driver, 10)
    newer = {job.envelope.id for job in driver.failed(limit=10)}

    tracemalloc.start()
    retried = 0
    while chunk := driver.retry_many(new_id, upto=upto):
        retried += len(chunk)
        if retried == amount // 2 // PORTION * PORTION:
            break
    # Start again after the interruption halfway through.
    while chunk := driver.retry_many(new_id, upto=upto):
        retried += len(chunk)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()

    assert retried == amount
    assert driver.size("failing") == Sizes(ready=amount)
    assert {job.envelope.id for job in driver.failed(limit=50)} == newer
    assert not driver.forget(new_id())
    assert peak < 150_000_000
    while driver.clear("failing"):
        pass
    assert driver.flush() == 10


def test_a_bulk_retry_is_bounded_and_retries_each_job_once(driver):
    retry_all(driver, 5_000, size=200)


@pytest.mark.volume
def test_retrying_200_000_failed_jobs_uses_bounded_memory(driver):
    retry_all(driver, 200_000, size=5_000)


def test_flushing_by_age_works_in_chunks_and_keeps_newer_jobs(open_driver):
    driver = open_driver(clock="local")
    with time_machine.travel(dt.datetime(2030, 1, 1, tzinfo=dt.UTC), tick=False) as traveller:
        fail_many(driver, 1_200)
        traveller.shift(3_600)
        fail_many(driver, 20)

        flushed = [driver.flush(older_than=1_800.0) for _ in range(3)]

        assert flushed == [1_000, 200, 0]
        assert driver.count_failed() == 20


def test_pagination_neither_skips_nor_repeats_jobs_while_new_failures_arrive(driver):
    fail_many(driver, 30)
    expected = [job.envelope.id for job in driver.failed(limit=100)]

    seen, before = [], None
    while page := driver.failed(before=before, limit=7):
        seen += [job.envelope.id for job in page]
        before = page[-1].position
        fail_many(driver, 3)

    assert seen == expected


def test_timestamps_do_not_depend_on_the_process_time_zone(driver, redis_url, prefix):
    program = textwrap.dedent(
        """
        import sys, datetime as dt
        from flask_jobs.drivers.redis.driver import RedisDriver
        from flask_jobs.driver.envelope import *
        from flask_jobs.driver.pushes import *
        from flask_jobs._internal.ids import new_id
        url, prefix, queue = sys.argv[1:]
        driver = RedisDriver(url, prefix=prefix, connection="redis")
        third = dt.timezone(dt.timedelta(hours=9, minutes=30))
        at = dt.datetime(2040, 3, 28, 2, 30, tzinfo=third).timestamp()
        for due in (After(5.0), At(at)):
            driver.push([Push(Envelope(new_id(), "a", queue, "b"), due=due, retry_until=After(7200.0))])
        """
    )
    for zone in ("America/Phoenix", "Asia/Kolkata"):
        queue = zone.replace("/", "-")
        environment = {**os.environ, "TZ": zone}
        subprocess.run([sys.executable, "-c", program, redis_url, prefix, queue], env=environment, check=True)

        soon, later = driver.jobs(queue)
        assert soon.due - soon.pushed_at == pytest.approx(5.0, abs=0.001)
        assert later.due == dt.datetime(2040, 3, 27, 17, 0, tzinfo=dt.UTC).timestamp()
        assert soon.retry_until - soon.pushed_at == pytest.approx(7_200.0, abs=0.001)


def test_a_wrong_host_clock_has_no_effect(driver):
    with time_machine.travel(dt.datetime(2001, 1, 1, tzinfo=dt.UTC)):
        ids = push(driver)
        held = pop_one(driver)
    with time_machine.travel(dt.datetime(2050, 1, 1, tzinfo=dt.UTC)):
        popped = pop(driver)

    assert held.envelope.id == ids[0]
    assert popped.reservations == ()
    assert popped.now - held.now < 60


def test_timestamps_keep_their_full_precision(driver):
    due, until = 4_000_000_000.123456, 5_000_000_000.654321
    driver.push([Push(envelope(), due=At(due), retry_until=At(until))])

    (job,) = driver.jobs("default")

    assert (job.due, job.retry_until) == (due, until)


def test_the_history_stays_bounded_when_leases_expire_repeatedly(open_driver):
    driver = open_driver(clock="local")
    push(driver)
    with time_machine.travel(dt.datetime.now(dt.UTC), tick=False) as traveller:
        for _ in range(25):
            pop_one(driver)
            traveller.shift(61)

        history = pop_one(driver).history

    assert [entry.attempt for entry in history] == list(range(6, 26))


def test_a_blocked_partition_is_found_beyond_the_first_chunk(driver):
    first, _ = driver.push([partitioned(1_001, stops=True) for _ in range(2)])
    driver.settle([fail(pop_one(driver))])
    driver.push([partitioned(customer) for customer in range(1_001) for _ in range(2)])

    assert [found.job_id for found in driver.stopped_partitions()] == [first.id]
