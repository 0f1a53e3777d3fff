"""Unique jobs pushed in an app transaction, while other transactions push jobs with the same key."""

import threading

import pytest
import sqlalchemy as sa

from flask_jobs.drivers.database import DatabaseDriver
from flask_jobs.testing.contract.unique_keys import digest, keyed


@pytest.fixture
def default_engine(app_engine):
    """An app's engine with the server's default isolation level."""
    level = {"postgresql": "READ COMMITTED"}.get(app_engine.dialect.name)
    return app_engine if level is None else app_engine.execution_options(isolation_level=level)


@pytest.fixture
def driver(engine, default_engine):
    driver = DatabaseDriver(engine, app_engine=default_engine, owns_engine=False)
    yield driver
    driver.close()


def test_a_push_reports_the_holder_of_a_key_acquired_after_the_transaction_began(driver, default_engine):
    holder = keyed()
    with default_engine.begin() as connection:
        connection.execute(sa.text("SELECT count(*) FROM flask_jobs")).all()  # takes the snapshot
        driver.push([holder])

        results = driver.push_within(connection, [keyed()])

    assert [(result.stored, result.holder) for result in results] == [(False, holder.envelope.id)]
    assert driver.size("default").ready == 1


@pytest.mark.parametrize("ends_by", ["commit", "rollback"])
def test_a_push_waits_for_the_transaction_that_acquired_its_key(driver, default_engine, ends_by):
    first, other, results = keyed(), keyed(), []
    with default_engine.connect() as connection:
        driver.push_within(connection, [first])
        waiting = threading.Thread(target=lambda: results.extend(driver.push([other])))
        waiting.start()
        waiting.join(0.3)
        before = list(results)
        getattr(connection, ends_by)()
        waiting.join()

    assert before == []
    holder = first.envelope.id if ends_by == "commit" else None
    assert [(result.stored, result.holder) for result in results] == [(holder is None, holder)]
    assert driver.holder(digest(other)) == (holder or other.envelope.id)
