"""Code that relied on a SQLite savepoint to commit gets a warning when its changes are lost."""

import pytest
import sqlalchemy as sa
from flask import abort

from tests.support.apps import Order

WARNING = "[sqlite-savepoint]"


def save(session):
    with session.begin_nested():
        session.add(Order(state="new"))


def change_nothing(session):
    with session.begin_nested():
        session.execute(sa.delete(Order))


def undo(session):
    with session.begin_nested() as savepoint:
        save(session)
        savepoint.rollback()


VIEWS = {
    "no commit": ([save], 0, 1),
    "after an empty savepoint": ([change_nothing, save], 0, 1),
    "commit": ([save, lambda session: session.commit()], 2, 0),
    "rollback": ([save, lambda session: session.rollback()], 0, 0),
    "abort": ([save, lambda session: abort(409)], 0, 0),
    "no change": ([change_nothing], 0, 0),
    "savepoint rolled back": ([undo], 0, 0),
    "after a write": ([lambda session: session.add(Order(state="new")), save], 0, 0),
}


@pytest.mark.parametrize("case", VIEWS)
def test_only_an_unintended_loss_is_logged_and_only_once(open_shop, caplog, case):
    shop, (steps, rows, warnings) = open_shop(), VIEWS[case]

    @shop.app.post("/")
    def view():
        for step in steps:
            step(shop.session)
        return ""

    statuses = {shop.app.test_client().post("/").status_code for _ in range(2)}

    assert statuses <= {200, 409}
    assert (len(shop.rows(f"SELECT * FROM {Order.__tablename__}")), caplog.text.count(WARNING)) == (rows, warnings)


def test_a_job_gets_one_warning_for_the_loss(jobs_shop, caplog):
    jobs_shop.jobs.dispatch(jobs_shop.jobs.task("save")(lambda: save(jobs_shop.session))())

    jobs_shop.jobs.work_one()

    assert ["commit" in record.message for record in caplog.records if record.levelname == "WARNING"] == [True]
