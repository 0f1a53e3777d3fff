"""The final check frees every slot of a dead holder, as later jobs would, and reports those of live holders."""

from contextlib import closing

import pytest
import sqlalchemy as sa

from flask_jobs.driver.locks import Holder
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from tests.chaos.stores import held_locks, left_behind
from tests.support.processes import wait_until


@pytest.mark.parametrize("is_alive", [False, True])
@pytest.mark.parametrize(
    ("key", "slot"), [pytest.param("overlap/a", 0, id="mirror"), pytest.param("concurrency/a", 1, id="second slot")]
)
def test_a_slot_counts_as_left_behind_only_while_it_is_held(tmp_path, key, slot, is_alive):
    url, first = f"sqlite:///{tmp_path / 'jobs.db'}", Holder("first", "1")
    with closing(DatabaseDriver(open_engine(sa.make_url(url)))) as driver:
        driver.prepare()
        store = driver.store
        if slot:
            store.acquire("concurrency/a", first, places=2, seconds=600)
        store.acquire("concurrency/a", Holder("last", "1"), places=2, seconds=600 if is_alive else 1)
        store.release("concurrency/a", first)
        wait_until(lambda: is_alive or not store.holds())

        held_locks(store, [key], removed=())

    assert left_behind({"driver": "database", "url": url}) == (["1 rows in flask_jobs_locks"] if is_alive else [])
