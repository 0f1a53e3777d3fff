"""A job's error is recorded even if the database or connection charset cannot represent all its characters."""

import os

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, ErrorRecord, Event, Progress, Room
from flask_jobs.driver.pushes import BatchPush
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.testing.contract.support import fail, release
from tests.drivers.database.system.test_server_differences import execute
from tests.support.databases import MARIADB, POSTGRESQL, own_database, required_server
from tests.support.faults.support import job

TEXT = "für 🐎 → \x00 \ud800"
ESCAPED = {
    "utf8mb4": r"für 🐎 → \x00 \ud800",
    "utf8": r"für \U0001f40e → \x00 \ud800",
    "latin1": r"für \U0001f40e \u2192 \x00 \ud800",
    "LATIN1": r"für \U0001f40e \u2192 \x00 \ud800",
    "greek": r"f\xfcr \U0001f40e \u2192 \x00 \ud800",
    "KOI8R": r"f\xfcr \U0001f40e \u2192 \x00 \ud800",
}


@pytest.fixture(params=ESCAPED)
def charset(request):
    return request.param


@pytest.fixture
def url(charset):
    """The URL of a database (PostgreSQL) or connection (MariaDB) with this character set."""
    server = required_server(POSTGRESQL if charset.isupper() else MARIADB)
    name = f"flask_jobs_letters_{os.getpid()}"
    with own_database(server, name) as url:
        if charset.isupper():
            encoding = f"ENCODING '{charset}' TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'"
            execute(server, f"DROP DATABASE {name}", f"CREATE DATABASE {name} {encoding}")
            yield url
        else:
            yield url.update_query_dict({"charset": charset})


@pytest.fixture
def app_engine(url):
    engine = sa.create_engine(url)
    yield engine
    engine.dispose()


@pytest.fixture
def driver(url, app_engine):
    driver = DatabaseDriver(open_engine(url), app_engine=app_engine)
    driver.prepare()
    yield driver
    driver.close()


def test_unsupported_characters_in_an_error_are_escaped_and_block_no_other_job(driver, charset):
    driver.push([job(), job(), job()])
    room = Room(3, 1.0, {"shop.send-invoice": 0.0001})
    failing, done, again = driver.pop(["default"], new_id(), room).reservations
    driver.note_progress(failing, Progress(1, 2, TEXT))
    error = ErrorRecord(TEXT, TEXT, TEXT + "x" * 100_000, (TEXT,))

    settled = driver.settle([fail(failing, error), Ack(done), release(again, due=job().due)])

    assert settled.stale == ()
    (failed,) = driver.failed()
    assert (failed.error.type, failed.error.message) == (ESCAPED[charset], ESCAPED[charset])
    assert failed.error.traceback.startswith(ESCAPED[charset])
    assert "more characters" in failed.error.traceback
    assert failed.error.causes == (r"für 🐎 → \x00 \ud800",)
    assert [entry.event for entry in driver.pop(["default"], new_id(), Room()).reservations[0].history] == [
        Event.RELEASED
    ]


def test_unsupported_characters_in_a_batch_name_are_escaped(driver, app_engine, charset):
    own, within = (BatchPush(new_id(), (job(),), TEXT) for _ in range(2))

    driver.push_batch(own)
    with app_engine.begin() as connection:
        driver.push_within(connection, [within])

    assert [driver.batch(one.id).name for one in (own, within)] == [ESCAPED[charset]] * 2
