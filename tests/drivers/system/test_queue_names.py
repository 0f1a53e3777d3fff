"""Valid queue names never collide, and every driver method rejects the same invalid names."""

import unicodedata

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.errors import InvalidArgument
from tests.support.faults.support import job, open_driver

VALID_NAMES = ["a-b", "A.b", "a", "A", "a_b", "default", "x" * 80]
INVALID_NAMES = [
    *["a:b", "a,b", "a b", "名前", "", "*", "{x}", "a ", " a", "a\n", "a\x00", "x" * 81, "x" * 300],
    *[unicodedata.normalize(form, "ünï") for form in ("NFC", "NFD")],
]


@pytest.fixture(params=["memory", "sqlite"])
def driver(request, tmp_path):
    driver = MemoryDriver() if request.param == "memory" else open_driver(tmp_path / "jobs.db")
    yield driver
    driver.close()


def test_similar_queue_names_do_not_collide(driver):
    ids = {name: driver.push([job(name)])[0].id for name in VALID_NAMES}

    for name in VALID_NAMES:
        popped = driver.pop([name], new_id(), Room(50, 1.0, {"shop.send-invoice": 0.001}))
        assert [reservation.envelope.id for reservation in popped.reservations] == [ids[name]]


@pytest.mark.parametrize("name", INVALID_NAMES)
def test_every_driver_method_rejects_invalid_queue_names(driver, name):
    calls = [
        lambda: driver.push([job(name)]),
        lambda: driver.pop([name], new_id(), Room()),
        lambda: driver.exchange([], [name], new_id(), Room()),
        lambda: driver.wait([name], timeout=0.0, stopping=lambda: False),
        lambda: driver.size(name),
        lambda: driver.jobs(name),
        lambda: driver.clear(name),
        lambda: driver.pause(name),
        lambda: driver.resume(name),
        lambda: driver.failed(queue=name),
        lambda: driver.count_failed(queue=name),
        lambda: driver.retry_many(new_id, upto=1, queue=name),
        lambda: driver.flush(queue=name),
    ]

    for call in calls:
        with pytest.raises(InvalidArgument, match="is not a valid queue name"):
            call()
    assert driver.queues() == []
