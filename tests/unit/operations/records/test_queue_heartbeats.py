from __future__ import annotations

from flask_jobs.drivers.memory.store import MemoryStore
from flask_jobs.operations.notes.heartbeats import MARK_SECONDS, Marks, QueueHeartbeat, is_served
from tests.support.processes import wait_until


def test_a_queue_is_served_as_long_as_a_worker_reports_and_for_a_minute_more_at_most() -> None:
    now = 1_900_000_000.0
    store = MemoryStore(now=lambda: now)
    assert not is_served(store, "mail")

    for _ in range(100):
        Marks(store).add("mail")
        now += MARK_SECONDS / 4
        assert is_served(store, "mail")

    now += MARK_SECONDS
    assert not is_served(store, "mail")


def test_a_worker_of_one_queue_serves_no_other() -> None:
    store = MemoryStore()

    Marks(store).add("mail")

    assert is_served(store, "mail")
    assert not is_served(store, "default")


def test_a_queue_is_served_until_the_last_worker_that_stops_cleanly_has_signed_off() -> None:
    store = MemoryStore()
    with QueueHeartbeat(store, ["mail", "default"]):
        with QueueHeartbeat(store, ["mail"]):
            wait_until(lambda: is_served(store, "default"))
            Marks(store).add("killed")
        was_served = [is_served(store, queue) for queue in ("mail", "default")]

    assert was_served == [True, True]
    assert [is_served(store, queue) for queue in ("mail", "default", "killed")] == [False, False, True]


def test_signing_off_after_the_marks_have_expired_hides_no_other_worker() -> None:
    now = 1_900_000_000.0
    store = MemoryStore(now=lambda: now)
    marks = Marks(store)
    marks.add("mail")
    now += MARK_SECONDS + 1
    Marks(store).add("mail")

    marks.remove()

    assert is_served(store, "mail")
