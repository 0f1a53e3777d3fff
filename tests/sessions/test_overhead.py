"""A request that dispatches nothing pays little for each of its statements and rows."""

import cProfile
import gc
from pathlib import Path

import pytest
import sqlalchemy as sa

import flask_jobs
from tests.support.apps import Order

LIBRARY = str(Path(flask_jobs.__file__).parent)


def read(session, amount):
    for number in range(amount):
        session.scalar(sa.select(Order).filter_by(id=number))


def insert(session, amount):
    session.add_all(Order() for _ in range(amount))
    session.commit()


@pytest.mark.parametrize("work", [read, insert])
def test_a_further_query_or_row_costs_only_the_calls_of_two_listeners(open_shop, work):
    def count_calls(amount):
        with shop.context(), cProfile.Profile(builtins=False) as profile:
            work(shop.session, amount)
        return sum(each.callcount for each in profile.getstats() if each.code.co_filename.startswith(LIBRARY))

    shop = open_shop("flask_sqlalchemy")
    count_calls(2)
    gc.collect()  # the finalizers of other tests' sessions would count too

    assert count_calls(102) - count_calls(2) < 250
