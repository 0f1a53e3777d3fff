"""Progress reporting while a job holds SQLite's write lock."""

import threading

import pytest

from flask_jobs import current_job
from tests.support.apps import Order, note


@pytest.mark.ci
def test_progress_does_not_block_the_job_and_is_stored_after_its_commit(open_shop, monkeypatch, caplog):
    shop = open_shop()
    writers, writes = [], threading.Semaphore(0)

    def note_progress(reservation, progress):
        writers.append(threading.current_thread())
        try:
            return type(driver).note_progress(driver, reservation, progress)
        finally:
            writes.release()

    @shop.jobs.task("import", max_attempts=1)
    def import_orders():
        shop.session.add(Order())
        shop.session.flush()
        current_job.progress(1, 2)
        assert threading.current_thread() not in writers
        assert writes.acquire(timeout=20)  # the first write fails
        shop.session.commit()
        while (stored := driver.find(current_job.id).progress) is None:
            assert writes.acquire(timeout=20)
        note(f"{stored.done} of {stored.total}")

    with shop.context():
        driver = shop.driver()
        monkeypatch.setattr(driver, "note_progress", note_progress)
        shop.jobs.dispatch(import_orders())
        shop.work()

    assert shop.noted == ["1 of 2"]
    assert "Could not store the progress" not in caplog.text
