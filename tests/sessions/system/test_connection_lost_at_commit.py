"""The server closes the app's connection after its last write, before the commit has stored the deferred jobs."""

import pytest
import sqlalchemy as sa

from flask_jobs import ConnectionLost, InvalidArgument
from tests.drivers.database.system.test_outages import end_all_sessions
from tests.support.apps import Order, Ship
from tests.support.stores import on


def place_order(shop):
    order = Order()
    shop.session.add(order)
    shop.session.flush()
    shop.jobs.dispatch(Ship(order))


@on("postgresql", "mariadb")
@pytest.mark.parametrize("earlier_commits", [0, 1])
def test_the_commit_raises_connection_lost_and_stores_nothing(shop, jobs, earlier_commits):
    for _ in range(earlier_commits):  # the first one also checks the tables
        place_order(shop)
        shop.session.commit()
    place_order(shop)
    end_all_sessions(shop.engine)

    with pytest.raises(ConnectionLost) as lost:
        shop.session.commit()
    shop.session.rollback()

    with pytest.raises(InvalidArgument, match="Repeat the call"):
        jobs.push_again(lost.value)
    assert len(shop.session.scalars(sa.select(Order)).all()) == earlier_commits
    assert jobs.driver().size("default").ready == earlier_commits
