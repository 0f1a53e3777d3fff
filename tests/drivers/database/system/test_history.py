"""The job history's bounds, and its upgrade."""

import time
from dataclasses import replace

import pytest
import sqlalchemy as sa
import time_machine

from flask_jobs.driver.digests import MAX_DIGESTS, REFS, digest_of
from flask_jobs.driver.envelope import Ack, After, At
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.database import DatabaseDriver, open_engine, schema
from flask_jobs.errors import SchemaMissing
from flask_jobs.testing.contract.support import envelope, fail, pop_one
from tests.support.databases import MARIADB, POSTGRESQL, create_app_engine

DIGESTS = [digest_of(f"tag:{number}") for number in range(MAX_DIGESTS)]


@pytest.fixture(params=["sqlite", POSTGRESQL, MARIADB])
def engines(request, databases, tmp_path):
    """The driver's engine and the app's."""
    if request.param == "sqlite":
        url = sa.URL.create("sqlite", database=str(tmp_path / "jobs.db"))
    else:
        url = databases.url(request.param)
    own, app = open_engine(url), create_app_engine(url)
    driver = DatabaseDriver(own)
    driver.prepare()
    yield own, app
    driver.close()
    app.dispose()


def job(queue="default"):
    return Push(replace(envelope(queue=queue), body=f'{REFS}{",".join(DIGESTS)}"}}'), has_new_id=True)


def found(driver):
    return {job_id for job_id, _ in driver.find_by_digest(DIGESTS[-1])}


@pytest.mark.parametrize("count", [0, 1, 2])
@pytest.mark.parametrize("options", [{}, {"front": True}, {"due": After(600)}, {"retry_until": At(4e9)}], ids=str)
def test_a_job_with_a_generated_id_is_stored_and_indexed_like_any_other(engines, count, options):
    engine, app_engine = engines
    driver = DatabaseDriver(engine, app_engine=app_engine, clock="local", owns_engine=False)
    body = f'{REFS}{",".join(DIGESTS[-count:])}"}}' if count else "{}"
    pushes = [Push(replace(envelope(queue=f"q{new}"), body=body), has_new_id=bool(new), **options) for new in (0, 1)]
    columns = [each for each in schema.jobs.c if each.name not in ("seq", "id", "queue", "token")]

    with time_machine.travel(time.time(), tick=False), app_engine.begin() as connection:
        for push in pushes:
            driver.push_within(connection, [push])
        named, generated = connection.execute(sa.select(*columns)).all()

    assert generated == named
    assert found(driver) == {push.envelope.id for push in pushes if count}
    driver.close()


def test_pruning_keeps_only_the_newest_live_and_failed_jobs(engines):
    engine, _ = engines
    driver = DatabaseDriver(engine, clock="local", owns_engine=False)
    driver.max_history = 1
    driver.record_discarded([job().envelope])
    driver.push([waiting := job("other"), failed := job(), *(done := [job() for _ in range(6)])])
    driver.settle([fail(pop_one(driver))])
    for _ in done:
        driver.settle([Ack(pop_one(driver))])

    for hours, kept in [(2, [waiting, failed, done[-1]]), (200, [waiting, failed])]:
        with time_machine.travel(time.time() + hours * 3600):
            driver.prune_outcomes(500)
            driver.prune_outcomes(500)

        assert found(driver) == {push.envelope.id for push in kept}
    driver.close()


def test_jobs_run_on_a_partial_upgrade_and_are_indexed_after_it(engines):
    engine, app_engine = engines
    with app_engine.begin() as connection:
        connection.execute(sa.schema.DropTable(schema.refs))
    driver = DatabaseDriver(engine, app_engine=app_engine, owns_engine=False)
    driver.push([first := job()])
    with app_engine.begin() as connection:
        driver.push_within(connection, [job()])
    driver.settle([Ack(pop_one(driver))])
    assert (driver.find_outcome(first.envelope.id), driver.history_start()) == (None, None)
    with pytest.raises(SchemaMissing, match="init-db"):
        driver.find_by_digest(DIGESTS[0])

    driver.prepare()
    with app_engine.connect() as connection:
        driver.push_within(connection, [job()])
        connection.rollback()
        pushed = driver.push_within(connection, [job()]) + driver.push_within(connection, [job(), job()])
        connection.commit()

    assert [one.stored for one in pushed] == [True] * 3
    assert found(driver) == {one.id for one in pushed}
    driver.close()
