"""Empty queues cost a worker no round trips, and neither do jobs in queues that it does not serve."""

import pytest

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Room
from flask_jobs.drivers.database import notifier
from flask_jobs.drivers.database.servers.postgresql import watch
from flask_jobs.testing.contract.support import pop, pop_one, push
from tests.support.databases import POSTGRESQL
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to


@pytest.fixture
def proxy(engine):
    with proxy_to(engine.url.port, is_redis=False) as proxy:
        yield proxy


@pytest.fixture
def worker(engine, proxy, open_driver):
    """A driver whose round trips the proxy counts."""
    worker = open_driver(engine.url.set(host="127.0.0.1", port=proxy.port))
    yield worker
    worker.close()


def round_trips_per_job(driver, worker, proxy, queues):
    """Return the cost of a job in the last queue. The minimum of several runs excludes periodic cleanup."""
    counts = []
    for _ in range(5):
        push(driver, queue=queues[-1])
        before = proxy.round_trips
        job = pop_one(worker, *queues)
        assert not worker.exchange([Ack(job)], queues, new_id(), Room()).popped.reservations
        counts.append(proxy.round_trips - before)
    return min(counts)


def test_round_trips_per_job_do_not_grow_with_the_number_of_queues(driver, worker, proxy):
    one, two, five, fifteen = (
        round_trips_per_job(driver, worker, proxy, [f"queue{number}" for number in range(size)])
        for size in (1, 2, 5, 15)
    )

    # MySQL reads only the jobs of the first queue ahead.
    assert two == five == fifteen <= one + 1


def test_queues_that_are_read_together_keep_their_priority_pauses_and_due_times(driver):
    queues = ["empty", "paused", "z", "delayed", "a"]
    for queue in ("a", "paused", "z"):
        push(driver, queue=queue)
    push(driver, queue="delayed", due=After(30))
    driver.pause("paused")

    taken = [pop_one(driver, *queues).envelope.queue for _ in range(2)]
    last = pop(driver, *queues)

    assert taken == ["z", "a"]
    assert not last.reservations
    assert 0 < last.next_due - last.now <= 30


class TestNotifications:
    """A notification, and the recheck that follows it, affect only the workers of its queue."""

    @pytest.fixture
    def server(self):
        return POSTGRESQL

    @pytest.fixture(autouse=True)
    def frozen_clock(self, monkeypatch):
        self.now = clock.monotonic()
        monkeypatch.setattr(clock, "monotonic", lambda: self.now)
        monkeypatch.setattr(watch, "_POLL_INTERVAL", 1e12)
        monkeypatch.setattr(notifier, "NOTIFY_INTERVAL", -1.0)

    @pytest.fixture
    def listener(self, driver):
        listener = driver.dialect.watch(driver.engine, notify=True)
        listener.count([])
        yield listener
        listener.close()

    def notify(self, driver, listener, queue):
        before = listener.count([queue])
        push(driver, queue=queue)
        wait_until(lambda: listener.count([queue]) > before)

    def test_jobs_in_another_queue_cause_no_round_trips(self, driver, worker, proxy):
        round_trips = []

        def dispatch_elsewhere():
            round_trips.append(proxy.round_trips)
            if len(round_trips) % 3 == 0:  # a recheck falls due only in a gap between notifications
                push(driver, queue="other")
            self.now += 0.01
            return len(round_trips) == 12

        worker.wait(["default"], timeout=60, stopping=dispatch_elsewhere)

        assert round_trips[-1] == round_trips[1]

    def test_notifications_for_another_queue_do_not_postpone_a_recheck(self, driver, listener):
        self.notify(driver, listener, "default")
        before = listener.count(["default"])
        self.now += 0.004
        self.notify(driver, listener, "other")

        self.now += 0.002

        assert listener.count(["default"]) > before

    def test_a_queue_is_rechecked_even_if_a_wait_for_other_queues_read_its_notification(self, driver, listener):
        push(driver, queue="default")
        push(driver, queue="other")
        wait_until(lambda: listener.count(["other"]) > listener.count([]))
        before = listener.count(["default"])

        self.now += 0.006
        listener.count(["other"])

        assert listener.count(["default"]) > before
