"""An atomic job fails if it has lost a change or a deferred job, even one that is hard to detect."""

import gc

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

from flask_jobs import CheckpointError
from tests.support.apps import Note, Order
from tests.support.stores import add, change_elsewhere


class Base(DeclarativeBase):
    pass


class Folder(Base):
    """Has no backref, so a change to `children` changes no other attribute."""

    __tablename__ = "folders"
    id: Mapped[int] = mapped_column(primary_key=True)
    parent_id: Mapped[int | None] = mapped_column(sa.ForeignKey("folders.id"))
    children: Mapped[list["Folder"]] = relationship()


def assert_fails(shop, body, *, because):
    job = shop.jobs.task("lose", atomic=True, max_attempts=1)(body)

    result = shop.jobs.run(job())

    result.assert_failed()
    assert isinstance(result.error, CheckpointError)
    assert because in str(result.error)


def test_closing_the_session_after_a_released_savepoint_fails_the_job(shop):
    def body():
        with shop.session.begin_nested():
            add(shop, "lost")
        shop.session.close()

    assert_fails(shop, body, because="the session was closed")


def test_closing_the_session_after_a_write_with_returning_fails_the_job(shop):
    def body():
        # SQLite reports a row count of 0 until the last row has been fetched.
        shop.session.scalar(sa.text("INSERT INTO orders (state) VALUES ('lost'), ('lost') RETURNING id"))
        shop.session.close()

    assert_fails(shop, body, because="the session was closed")


def test_rolling_back_only_a_dispatch_fails_the_job(shop):
    def body():
        shop.jobs.dispatch(Note("lost"))
        shop.session.rollback()

    assert_fails(shop, body, because="the transaction was rolled back")


def test_rolling_back_only_a_change_to_a_collection_fails_the_job(shop):
    Base.metadata.create_all(shop.engine)
    change_elsewhere(shop, sa.insert(Folder).values([{"id": 1}, {"id": 2}]))

    def body():
        parent, child = shop.session.scalars(sa.select(Folder))
        parent.children.append(child)
        shop.session.rollback()

    assert_fails(shop, body, because="the transaction was rolled back")


def test_flushing_another_row_of_the_table_does_not_hide_a_change_to_a_detached_row(shop):
    change_elsewhere(shop, sa.insert(Order).values([{"id": 1}, {"id": 2}]))

    def body():
        detached = shop.session.get(Order, 1)
        shop.session.expunge_all()
        detached.state = "lost"
        shop.session.get(Order, 2).state = "paid"
        shop.session.flush()

    assert_fails(shop, body, because="the changed rows were detached")


def test_detaching_thousands_of_rows_does_not_hide_a_change_to_a_garbage_collected_row(shop):
    shop.session.execute(sa.insert(Order), [{"state": "new"}] * 2_000)
    shop.session.commit()

    def body():
        orders = shop.session.scalars(sa.select(Order)).all()
        shop.session.expunge_all()
        orders[0].state = "lost"
        del orders
        gc.collect()
        shop.session.expunge_all()

    assert_fails(shop, body, because="the changed rows were detached")


@pytest.mark.parametrize("changed", ["between", "first copy", "second copy"])
def test_detaching_a_row_twice_does_not_hide_a_change_to_either_copy(shop, changed):
    change_elsewhere(shop, sa.insert(Order).values(id=1))

    def body():
        first = shop.session.get(Order, 1)
        shop.session.close()
        if changed == "between":
            first.state = "lost"
        second = shop.session.get(Order, 1)
        shop.session.close()
        if changed != "between":
            (first if changed == "first copy" else second).state = "lost"

    assert_fails(shop, body, because="detached from the session")
