"""Jobs belong to the savepoint in which they were dispatched. Only the outermost commit pushes them."""

import threading

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import IntegrityError

from flask_jobs.sessions.commit_queue import Reason


def dispatch_tree(shop):
    """Dispatch A in the outer transaction, B in a released savepoint, D nested inside it, and C in a rolled back
    one.
    """
    shop.add("outer")
    shop.dispatch("A")
    with shop.session.begin_nested():
        shop.add("released")
        shop.dispatch("B")
        with shop.session.begin_nested():
            shop.add("inner")
            shop.dispatch("D")
    savepoint = shop.session.begin_nested()
    shop.add("undone")
    shop.dispatch("C")
    savepoint.rollback()


@pytest.fixture(params=["elsewhere", "in the app's database"])
def stored(request, shop):
    """The test app, storing jobs either in a separate store or in its own transaction."""
    if request.param == "in the app's database":
        shop.share()
    return shop


def pushed_jobs(shop):
    return [job for event in ("within", "after") for jobs in shop.outbox.calls(event) for job in jobs]


def test_commit_pushes_jobs_in_order_and_omits_jobs_from_a_rolled_back_savepoint(stored):
    dispatch_tree(stored)
    assert pushed_jobs(stored) == []
    assert (stored.orders, stored.jobs) == ([], [])

    stored.session.commit()

    assert pushed_jobs(stored) == ["A", "B", "D"]
    assert stored.orders == ["outer", "released", "inner"]
    assert stored.outbox.calls("discarded") == [["C"]]
    assert stored.outbox.reasons == [Reason.SAVEPOINT]


def test_rollback_discards_all_jobs_in_one_call(stored):
    dispatch_tree(stored)

    stored.session.rollback()

    assert [set(jobs) for jobs in stored.outbox.calls("discarded")] == [{"A", "B", "C", "D"}]
    assert pushed_jobs(stored) == []
    assert (stored.orders, stored.jobs) == ([], [])


def test_exception_discards_all_jobs_in_one_call(stored):
    def fail():
        with stored.session.begin():
            dispatch_tree(stored)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()

    assert [set(jobs) for jobs in stored.outbox.calls("discarded")] == [{"A", "B", "C", "D"}]
    assert (stored.orders, stored.jobs) == ([], [])


def test_request_teardown_discards_each_job_once_with_its_own_reason(stored):
    dispatch_tree(stored)

    stored.end()

    assert stored.outbox.calls("discarded") == [["C"], ["A", "B", "D"]]
    assert stored.outbox.reasons == [Reason.SAVEPOINT, Reason.CLOSED]
    assert (stored.orders, stored.jobs) == ([], [])


def test_jobs_are_pushed_after_commit_if_a_second_engine_was_written_to(shop, old_model):
    shop.share()
    dispatch_tree(shop)
    shop.session.add(old_model())

    shop.session.commit()

    assert shop.outbox.calls("after") == [["A", "B", "D"]]
    assert shop.jobs == []


def test_rollback_with_a_second_engine_discards_all_jobs(shop, old_model):
    shop.share()
    shop.session.add(old_model())
    dispatch_tree(shop)

    shop.session.rollback()

    assert [set(jobs) for jobs in shop.outbox.calls("discarded")] == [{"A", "B", "C", "D"}]


def test_rolled_back_write_to_a_second_engine_is_ignored(shop, old_model):
    shop.share()
    shop.add("paid")
    shop.dispatch("A")
    savepoint = shop.session.begin_nested()
    shop.session.add(old_model())
    shop.session.flush()
    savepoint.rollback()

    shop.session.commit()

    assert shop.outbox.calls("within") == [["A"]]


@pytest.mark.parametrize("kind", ["flask_sqlalchemy", "flask_sqlalchemy_lite", "scoped_session"])
def test_each_thread_has_its_own_transaction(make_shop, make_outbox, kind):
    shop = make_shop(kind)
    outboxes = {"commit": make_outbox(), "rollback": make_outbox()}
    both_have_dispatched = threading.Barrier(2, timeout=20)

    def work(ending):
        with shop.context():
            # Not flushed until both threads reach the barrier, because SQLite allows one writer at a time.
            shop.add(ending)
            shop.dispatch(ending, to=outboxes[ending])
            both_have_dispatched.wait()
            getattr(shop.session, ending)()

    threads = [threading.Thread(target=work, args=(ending,)) for ending in outboxes]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)

    assert outboxes["commit"].log == [("after", ["commit"])]
    assert outboxes["rollback"].log == [("discarded", ["rollback"])]
    assert shop.orders == ["commit"]


def test_commit_includes_jobs_from_open_savepoints(stored):
    stored.add("outer")
    stored.dispatch("A")
    stored.session.begin_nested()
    stored.dispatch("B")
    stored.session.begin_nested()
    stored.add("inner")
    stored.dispatch("C")

    stored.session.commit()

    assert pushed_jobs(stored) == ["A", "B", "C"]
    assert stored.orders == ["outer", "inner"]


def test_exiting_a_begin_block_commits_open_savepoints(stored):
    with stored.session.begin():
        stored.add("outer")
        stored.dispatch("A")
        stored.session.begin_nested()
        stored.add("inner")
        stored.dispatch("B")

    assert pushed_jobs(stored) == ["A", "B"]
    assert stored.orders == ["outer", "inner"]


def test_savepoint_rollback_discards_jobs_of_nested_savepoints(shop):
    shop.add("outer")
    shop.dispatch("A")
    outer = shop.session.begin_nested()
    shop.dispatch("B")
    with shop.session.begin_nested():
        shop.dispatch("C")
    shop.session.begin_nested()
    shop.dispatch("D")
    outer.rollback()
    shop.dispatch("E")

    shop.session.commit()

    assert shop.outbox.calls("after") == [["A", "E"]]
    assert [set(jobs) for jobs in shop.outbox.calls("discarded")] == [{"B", "C", "D"}]


def test_closing_a_savepoint_discards_its_jobs(shop):
    shop.add("outer")
    savepoint = shop.session.begin_nested()
    shop.dispatch("A")
    savepoint.close()
    shop.session.commit()

    assert shop.outbox.log == [("discarded", ["A"])]


def test_write_in_a_rolled_back_savepoint_does_not_defer_a_dispatch(shop):
    savepoint = shop.session.begin_nested()
    shop.add("undone")
    shop.session.flush()
    savepoint.rollback()

    assert not shop.dispatch("A")


def test_write_in_a_released_savepoint_defers_a_dispatch(shop):
    with shop.session.begin_nested():
        shop.add("kept")

    assert shop.dispatch("A")


def test_job_dispatched_after_a_savepoint_fails_waits_for_the_outer_commit(shop):
    shop.add("paid")
    shop.session.flush()
    savepoint = shop.session.begin_nested()
    shop.dispatch("lost")
    shop.add("paid")
    with pytest.raises(IntegrityError):
        shop.session.flush()
    assert shop.dispatch("kept")
    savepoint.rollback()

    shop.session.commit()

    assert shop.outbox.calls("after") == [["kept"]]
    assert shop.outbox.calls("discarded") == [["lost"]]


def test_failed_savepoint_in_a_read_only_transaction_does_not_defer_a_dispatch(shop, model):
    shop.add("paid")
    shop.session.commit()
    shop.session.scalars(sa.select(model)).all()
    shop.session.begin_nested()
    shop.add("paid")
    with pytest.raises(IntegrityError):
        shop.session.flush()

    assert not shop.dispatch("tell the operator")
