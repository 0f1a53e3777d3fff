"""A worker's job sees its row as it is under the lock, whatever has happened to the instance before."""

from contextlib import ExitStack
from unittest.mock import create_autospec

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, relationship

from flask_jobs import WithoutOverlapping
from flask_jobs.execution.runtime import JobLoader
from tests.support.stores import SQL, change_elsewhere, command, on


class Base(DeclarativeBase):
    pass


class Payer(Base):
    __tablename__ = "payers"
    id = sa.Column(sa.Integer, primary_key=True)
    level = sa.Column(sa.Integer, default=1)


class Bill(Base):
    __tablename__ = "bills"
    id = sa.Column(sa.Integer, primary_key=True)
    data, remark = sa.Column(sa.JSON), sa.Column(sa.Text)
    payer_id = sa.Column(sa.ForeignKey("payers.id"))
    payer = relationship(Payer)


@pytest.fixture
def tables(shop):
    shop.jobs.model("bill")(Bill)
    Base.metadata.create_all(shop.engine)
    yield
    shop.session.close()
    Base.metadata.drop_all(shop.engine)


@on(*SQL)
@pytest.mark.usefixtures("tables")
def test_only_an_untouched_row_is_reread_outside_the_session(shop, jobs, monkeypatch):
    session_reload = create_autospec(JobLoader.reload, side_effect=JobLoader.reload)
    monkeypatch.setattr(JobLoader, "reload", session_reload)
    session, seen, direct, fired, kept, listeners = shop.session, {}, set(), set(), [], ExitStack()

    def listen(target, event):
        def listener(*_):
            fired.add(event)

        sa.event.listen(target, event, listener)
        listeners.callback(sa.event.remove, target, event, listener)

    def end_transaction(row):
        kept.append(row)
        session().expire_on_commit = False
        session.commit()

    before = {
        "nothing": lambda bill: None,
        "changed in place": lambda bill: bill.data.append(5),
        "transaction": lambda bill: session.execute(sa.select(1)),
        "another instance": lambda bill: end_transaction(session.get(Payer, 1)),
        "relationship": lambda bill: end_transaction(bill.payer),
        "assigned": lambda bill: setattr(bill, "remark", "mine"),
        "expired": session.expire,
        "deleted": lambda bill: change_elsewhere(shop, sa.delete(Bill).where(Bill.id == bill.id)),
        "session listener": lambda bill: listen(session(), "do_orm_execute"),
        "refresh listener": lambda bill: listen(Bill, "refresh"),
        "expire listener": lambda bill: listen(Bill, "expire"),
    }

    class ChangeMeanwhile:
        def handle(self, job, call_next):
            bill, number = job.arguments["bill"], job.arguments["bill"].id
            with listeners:
                before[job.arguments["case"]](bill)
                change_elsewhere(shop, sa.update(Bill).where(Bill.id == number).values(data=[2], payer_id=1))
                change_elsewhere(shop, sa.update(Payer).values(level=number))
                session_reload.reset_mock()
                call_next()

    @jobs.task("look", middleware=[ChangeMeanwhile(), WithoutOverlapping()])
    def look(bill, case):
        if not session_reload.called:
            direct.add(case)
        seen[case] = bill.data, bill.payer.level == bill.id, bill.remark
        session.commit()

    bills = {case: Bill(data=[1]) for case in before}
    session.add_all([Payer(id=1), *bills.values()])
    session.commit()
    jobs.dispatch_many([look(bill, case) for case, bill in bills.items()])

    command(shop, "work", "--in-process", "--stop-when-empty")

    assert seen == {case: ([2], True, "mine" if case == "assigned" else None) for case in before if case != "deleted"}
    assert direct == {"nothing", "changed in place"}
    assert fired == {"do_orm_execute", "refresh", "expire"}
    assert "ModelNotFound" in shop.driver().failed()[0].error.type
