from __future__ import annotations

from flask_jobs.drivers.memory.lock_backend import MemoryLockBackend
from flask_jobs.operations.notes.queue_marks import MARK_SECONDS, Marks, QueueHeartbeat, is_served
from tests.support.processes import wait_until


def test_queue_counts_as_served_until_a_minute_after_the_last_heartbeat() -> None:
    now = 1_900_000_000.0
    store = MemoryLockBackend(now=lambda: now)
    assert not is_served(store, "mail")

    for _ in range(100):
        Marks(store).add("mail")
        now += MARK_SECONDS / 4
        assert is_served(store, "mail")

    now += MARK_SECONDS
    assert not is_served(store, "mail")


def test_heartbeat_applies_only_to_its_own_queue() -> None:
    store = MemoryLockBackend()

    Marks(store).add("mail")

    assert is_served(store, "mail")
    assert not is_served(store, "default")


def test_queue_counts_as_served_until_its_last_worker_stops_cleanly() -> None:
    store = MemoryLockBackend()
    with QueueHeartbeat(store, lambda: ["mail", "default"]):
        with QueueHeartbeat(store, lambda: ["mail"]):
            wait_until(lambda: is_served(store, "default"))
            Marks(store).add("killed")
        was_served = [is_served(store, queue) for queue in ("mail", "default")]

    assert was_served == [True, True]
    assert [is_served(store, queue) for queue in ("mail", "default", "killed")] == [False, False, True]


def test_removing_an_expired_heartbeat_does_not_hide_other_workers() -> None:
    now = 1_900_000_000.0
    store = MemoryLockBackend(now=lambda: now)
    marks = Marks(store)
    marks.add("mail")
    now += MARK_SECONDS + 1
    Marks(store).add("mail")

    marks.remove()

    assert is_served(store, "mail")
