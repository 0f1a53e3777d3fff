"""The fake keeps the jobs that several threads dispatch."""

import threading
from concurrent.futures import ThreadPoolExecutor

from flask_jobs.drivers.fake import FakeDriver
from tests.support.apps import Note


def test_concurrent_first_dispatches_reach_the_same_fake(jobs_shop, monkeypatch):
    both_are_creating, reset = threading.Barrier(2, timeout=60), FakeDriver.reset
    has_dispatched = threading.Event()

    def reset_in_turns(driver):
        if both_are_creating.wait():
            has_dispatched.wait(60)
        reset(driver)

    def dispatch(word):
        with jobs_shop.context():
            jobs_shop.jobs.dispatch(Note(word))
        has_dispatched.set()

    with jobs_shop.jobs.fake() as queue:
        with monkeypatch.context() as patch, ThreadPoolExecutor(2) as threads:
            patch.setattr(FakeDriver, "reset", reset_in_turns)
            list(threads.map(dispatch, "ab"))
        queue.drain()

    assert sorted(jobs_shop.noted) == ["a", "b"]
