"""A job dispatched in a transaction with writes is pushed on commit and discarded on rollback."""

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import IntegrityError

from flask_jobs.driver.envelope import Envelope
from flask_jobs.driver.pushes import Push
from flask_jobs.errors import PushFailed
from flask_jobs.sessions import transactions
from flask_jobs.sessions.commit_queue import Reason


def not_stored(name):
    """Return the error a commit handler raises when it cannot store a job. `name` is also the job's id."""
    return PushFailed(
        f"{name} is not stored.", packages=[Push(Envelope(name, name, "default", "{}"))], ids=[name], causes=[]
    )


def test_commit_pushes_jobs_in_dispatch_order(shop):
    shop.add("paid")
    shop.dispatch("A")
    shop.dispatch("B", "C")
    assert shop.outbox.log == []

    shop.session.commit()

    assert shop.outbox.log == [("after", ["A", "B", "C"])]
    assert shop.orders == ["paid"]


def test_jobs_are_pushed_once_the_data_is_visible_and_the_session_is_usable(shop, model):
    shop.add("paid")
    shop.dispatch("A")
    seen = []
    shop.outbox.on_after_commit = lambda: seen.append((shop.orders, shop.session.scalars(sa.select(model.state)).all()))

    shop.session.commit()

    assert seen == [(["paid"], ["paid"])]


def test_rollback_discards_all_jobs_at_once_and_reports_the_reason(shop):
    shop.add("paid")
    shop.dispatch("A")
    shop.dispatch("B")

    shop.session.rollback()

    assert shop.outbox.log == [("discarded", ["A", "B"])]
    assert shop.outbox.reasons == [Reason.ROLLED_BACK]


def test_closing_the_session_without_a_commit_discards_the_jobs(shop):
    shop.add("paid")
    shop.session.flush()
    shop.dispatch("A")

    shop.session.close()

    assert shop.outbox.log == [("discarded", ["A"])]
    assert shop.outbox.reasons == [Reason.CLOSED]


@pytest.mark.parametrize("way", ["reset", "invalidate"])
def test_resetting_or_invalidating_the_session_discards_the_jobs(shop, way):
    shop.add("paid")
    shop.dispatch("A")

    getattr(shop.session, way)()

    assert shop.outbox.log == [("discarded", ["A"])]


@pytest.mark.parametrize("kind", ["flask_sqlalchemy", "flask_sqlalchemy_lite", "scoped_session"])
def test_a_request_that_never_commits_discards_its_jobs(make_shop, kind):
    shop = make_shop(kind)

    @shop.app.get("/forget")
    def forget():
        shop.add("paid")
        shop.dispatch("A")
        return ""

    with shop.context():
        shop.app.test_client().get("/forget")
        shop.end()

    assert shop.outbox.log == [("discarded", ["A"])]
    assert shop.orders == []


@pytest.mark.parametrize("kind", ["flask_sqlalchemy", "flask_sqlalchemy_lite", "scoped_session"])
def test_exception_in_a_request_discards_its_jobs(make_shop, kind):
    shop = make_shop(kind)

    @shop.app.get("/fail")
    def fail():
        shop.add("paid")
        shop.session.flush()
        shop.dispatch("A")
        raise ZeroDivisionError

    with shop.context():
        assert shop.app.test_client().get("/fail").status_code == 500
        shop.end()

    assert shop.outbox.log == [("discarded", ["A"])]
    assert shop.orders == []


def test_a_discarded_job_can_be_dispatched_again_in_a_transaction_that_commits(shop):
    shop.add("lost")
    shop.dispatch("A")
    shop.session.rollback()

    shop.add("paid")
    shop.dispatch("A")
    shop.session.commit()

    assert shop.outbox.log == [("discarded", ["A"]), ("after", ["A"])]


def test_exception_in_a_begin_block_discards_the_jobs(shop):
    def fail():
        with shop.session.begin():
            shop.add("paid")
            shop.dispatch("A")
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()

    assert shop.outbox.log == [("discarded", ["A"])]


def test_begin_block_pushes_jobs_on_exit(shop):
    with shop.session.begin():
        shop.add("paid")
        shop.dispatch("A")
        assert shop.outbox.log == []

    assert shop.outbox.log == [("after", ["A"])]
    assert shop.orders == ["paid"]


def test_consecutive_transactions_each_push_their_own_jobs(shop):
    shop.add("one")
    shop.dispatch("A")
    shop.session.commit()
    shop.add("two")
    shop.dispatch("B")
    shop.session.commit()
    shop.session.commit()

    assert shop.outbox.log == [("after", ["A"]), ("after", ["B"])]


def test_dispatch_after_the_commit_is_immediate(shop):
    shop.add("paid")
    shop.session.commit()

    assert not shop.dispatch("A")


def test_read_only_transaction_does_not_defer_a_dispatch(shop, model):
    shop.add("paid")
    shop.session.commit()
    order = shop.session.scalars(sa.select(model)).one()
    assert order.state == "paid"
    assert shop.session.in_transaction()

    assert not shop.dispatch("A")


def test_after_commit_true_defers_in_a_read_only_transaction(shop, model):
    shop.session.scalars(sa.select(model)).all()

    assert shop.dispatch("A", after_commit=True)
    shop.session.commit()

    assert shop.outbox.log == [("after", ["A"])]


def test_after_commit_true_does_not_defer_without_a_transaction(shop):
    assert not shop.dispatch("A", after_commit=True)


def test_after_commit_false_does_not_defer(shop):
    shop.add("paid")

    assert not shop.dispatch("A", after_commit=False)


def test_connection_default_can_disable_deferral(shop):
    shop.add("paid")

    assert not transactions.must_wait(shop.session, shop.outbox, call=None, default=False)
    assert transactions.must_wait(shop.session, shop.outbox, call=True, default=False)


def test_dispatch_without_a_session_is_not_deferred(shop):
    assert not transactions.must_wait(None, shop.outbox, call=True, default=True)


WRITES = {
    "a new object": lambda s, m: s.add(m(state="x")),
    "a flushed object": lambda s, m: (s.add(m(state="x")), s.flush()),
    "a changed object": lambda s, m: setattr(s.get(m, 1), "state", "x"),
    "a deleted object": lambda s, m: s.delete(s.get(m, 1)),
    "a flushed change": lambda s, m: (setattr(s.get(m, 1), "state", "x"), s.flush()),
    "an autoflushed object": lambda s, m: (s.add(m(state="x")), s.scalars(sa.select(m)).all()),
    "an ORM update": lambda s, m: s.execute(sa.update(m).values(state="x")),
    "a bulk insert": lambda s, m: s.execute(sa.insert(m), [{"state": "x"}, {"state": "y"}]),
    "a legacy bulk insert": lambda s, m: s.bulk_insert_mappings(m, [{"state": "x"}]),
    "bulk saved objects": lambda s, m: s.bulk_save_objects([m(state="x")]),
    "a Core insert": lambda s, m: s.execute(m.__table__.insert().values(state="x")),
    "a Core delete": lambda s, m: s.execute(m.__table__.delete()),
    "an insert that returns": lambda s, m: s.scalars(sa.insert(m).returning(m), [{"state": "x"}]).all(),
    "a textual insert": lambda s, m: s.execute(sa.text("INSERT INTO orders (state) VALUES ('x')")),
    "a textual pragma": lambda s, m: s.execute(sa.text("PRAGMA user_version")),
    "a table made": lambda s, m: s.execute(sa.text("CREATE TABLE extra (id INTEGER)")),
    "a row locked": lambda s, m: s.scalars(sa.select(m).with_for_update()).all(),
    "an object locked": lambda s, m: s.get(m, 1, with_for_update=True),
    "the session's connection": lambda s, m: s.connection().execute(m.__table__.insert().values(state="x")),
    "a driver's statement": lambda s, m: s.connection().exec_driver_sql("INSERT INTO orders (state) VALUES ('x')"),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_every_kind_of_write_defers_the_dispatch(make_shop, model, write):
    shop = make_shop()
    with shop.context():
        shop.add("there")
        shop.session.commit()
        write(shop.session, model)

        assert shop.dispatch("A")
        shop.session.commit()

    assert shop.outbox.log == [("after", ["A"])]


READS = {
    "an object by key": lambda s, m: s.get(m, 1),
    "an object loaded again": lambda s, m: s.refresh(s.get(m, 1)),
    "an ORM select": lambda s, m: s.scalars(sa.select(m)).all(),
    "a legacy query": lambda s, m: s.query(m).filter_by(state="there").count(),
    "a Core select": lambda s, m: s.execute(sa.select(m.__table__.c.id)).all(),
    "a union": lambda s, m: s.execute(sa.union(sa.select(m.id), sa.select(m.id))).all(),
    "a common table expression": lambda s, m: s.execute(sa.select(sa.select(m.id).cte("some").c.id)).all(),
    "a textual select": lambda s, m: s.execute(sa.text("  select id from orders")).all(),
    "objects by text": lambda s, m: s.scalars(sa.select(m).from_statement(sa.text("SELECT * FROM orders"))).all(),
    "the session's connection": lambda s, m: s.connection().execute(sa.select(m.id)).all(),
    "a driver's select": lambda s, m: s.connection().exec_driver_sql("SELECT 1").all(),
    "an empty savepoint": lambda s, m: s.begin_nested().commit(),
    "a savepoint that only read": lambda s, m: (s.begin_nested(), s.get(m, 1), s.get_nested_transaction().rollback()),
    "the same value set again": lambda s, m: setattr(s.get(m, 1), "state", s.get(m, 1).state),
    "an empty flush": lambda s, m: s.flush(),
}


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_reads_do_not_defer_the_dispatch(make_shop, model, read):
    shop = make_shop()
    with shop.context():
        shop.add("there")
        shop.session.commit()
        read(shop.session, model)

        assert not shop.dispatch("A")


def test_write_tracking_resets_when_the_transaction_ends(shop, model):
    shop.add("paid")
    shop.session.commit()
    shop.add("other")
    shop.session.flush()
    shop.session.rollback()
    shop.session.scalars(sa.select(model)).all()

    assert not shop.dispatch("A")


@pytest.mark.parametrize("expire", [True, False])
def test_expire_on_commit_is_respected(make_shop, expire):
    shop = make_shop(expire_on_commit=expire)
    with shop.context():
        order = shop.add("paid")
        shop.dispatch("A")
        states = []
        shop.outbox.on_after_commit = lambda: states.append(sa.inspect(order).expired)

        shop.session.commit()

        assert states == [expire]
        assert order.state == "paid"


def test_push_failure_after_commit_keeps_the_data_and_a_usable_session(shop):
    shop.add("paid")
    shop.dispatch("A")
    shop.outbox.error_after = not_stored("A")

    with pytest.raises(PushFailed, match="A is not stored"):
        shop.session.commit()

    assert shop.orders == ["paid"]
    shop.add("next")
    shop.session.commit()
    assert shop.orders == ["paid", "next"]


def test_push_failure_after_a_begin_block_leaves_the_session_usable(shop):
    def pay():
        with shop.session.begin():
            shop.add("paid")
            shop.dispatch("A")

    shop.outbox.error_after = not_stored("A")
    with pytest.raises(PushFailed):
        pay()

    with shop.session.begin():
        shop.add("next")
    assert shop.orders == ["paid", "next"]


def test_push_failure_after_a_sessionmaker_block_keeps_the_data(make_shop, model, make_outbox):
    shop = make_shop("sessionmaker")
    outbox = make_outbox()
    outbox.error_after = not_stored("A")

    def pay():
        with shop.factory.begin() as session:
            session.add(model(state="paid"))
            transactions.defer(session, outbox, ["A"])

    with pytest.raises(PushFailed):
        pay()

    assert shop.orders == ["paid"]


def test_all_handlers_run_and_their_failures_are_combined(shop, make_outbox):
    first, second, third = make_outbox(), make_outbox(), make_outbox()
    first.error_after = not_stored("A")
    second.error_after = not_stored("B")
    shop.add("paid")
    for job, outbox in (("A", first), ("B", second), ("C", third)):
        shop.dispatch(job, to=outbox)

    with pytest.raises(PushFailed, match=r"A is not stored\. B is not stored\.") as caught:
        shop.session.commit()

    assert caught.value.ids == ("A", "B")
    assert third.log == [("after", ["C"])]


def test_interrupted_push_reports_the_remaining_jobs_as_discarded(shop, make_outbox):
    first, second = make_outbox(), make_outbox()
    first.error_after = KeyboardInterrupt()
    shop.add("paid")
    shop.dispatch("A", to=first)
    shop.dispatch("B", to=second)

    with pytest.raises(KeyboardInterrupt):
        shop.session.commit()

    assert second.log == [("discarded", ["B"])]
    assert second.reasons == [Reason.CUT_SHORT]


def test_a_failed_commit_discards_the_jobs(shop):
    shop.add("paid")
    shop.session.commit()
    shop.add("paid")
    shop.dispatch("A")

    with pytest.raises(IntegrityError):
        shop.session.commit()
    shop.session.rollback()

    assert shop.outbox.log == [("discarded", ["A"])]


def test_dispatch_after_a_failed_flush_is_not_deferred(shop):
    shop.add("paid")
    shop.session.commit()
    shop.add("paid")
    with pytest.raises(IntegrityError):
        shop.session.flush()

    assert not shop.dispatch("tell the operator")
    assert not shop.dispatch("tell the operator", after_commit=True)
    shop.add("too late")
    assert not shop.dispatch("tell the operator")


def test_deferring_block_applies_before_a_transaction_begins(shop):
    with transactions.deferring(shop.outbox):
        assert shop.dispatch("A")
        shop.add("paid")
        assert shop.dispatch("B")
    assert shop.outbox.log == []

    shop.session.commit()

    assert shop.outbox.log == [("after", ["A", "B"])]


def test_deferring_block_overrides_the_default_but_not_an_explicit_argument(shop):
    with transactions.deferring(shop.outbox):
        assert transactions.must_wait(shop.session, shop.outbox, call=None, default=False)
        assert not transactions.must_wait(shop.session, shop.outbox, call=False, default=True)
    assert not transactions.must_wait(shop.session, shop.outbox, call=None, default=True)


def test_deferring_block_applies_only_to_its_own_handler(shop, make_outbox):
    with transactions.deferring(make_outbox()):
        assert not shop.dispatch("A")


def test_deferring_blocks_can_be_nested(shop):
    with transactions.deferring(shop.outbox):
        with transactions.deferring(shop.outbox):
            assert shop.dispatch("A")
        assert shop.dispatch("B")


def test_jobs_from_a_deferring_block_are_discarded_without_a_commit(shop):
    with transactions.deferring(shop.outbox):
        shop.dispatch("A")

    shop.end()

    assert shop.outbox.log == [("discarded", ["A"])]
    assert shop.outbox.reasons == [Reason.CLOSED]


def test_failing_after_commit_listener_does_not_discard_jobs(shop):
    @sa.event.listens_for(shop.session, "after_commit")
    def fail(session):
        raise ZeroDivisionError

    shop.add("paid")
    shop.dispatch("A")
    with pytest.raises(ZeroDivisionError):
        shop.session.commit()
    shop.session.close()

    assert shop.outbox.log == [("after", ["A"])]


@pytest.mark.parametrize("name", ["before_commit", "after_flush", "after_flush_postexec", "after_commit"])
def test_job_dispatched_by_a_commit_listener_is_not_lost(shop, name):
    shop.add("paid")
    shop.session.flush()
    shop.add("more")
    sa.event.listen(shop.session, name, lambda session, *_: shop.dispatch("A"), once=True)

    shop.session.commit()

    assert shop.outbox.log == [("after", ["A"])]
