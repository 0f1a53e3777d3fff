"""`JOBS_ON_MISSING_COMMIT`: a request, job or command ends normally with neither a commit nor a rollback."""

import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context

import pytest
import sqlalchemy as sa
from flask import Flask, abort
from flask.cli import with_appcontext
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from flask_jobs import ConfigurationError, Jobs, MissingCommit, Status, current_job
from tests.support.apps import KINDS, Note, Order, Ship
from tests.support.stores import EVERYWHERE, SETTINGS, add, committed, drain, on

VALUES = ["discard", "store", "raise"]


@pytest.fixture
def open_with(open_store):
    def open_(value, kind="flask_sqlalchemy"):
        shop = open_store(kind, JOBS_ON_MISSING_COMMIT=value, PROPAGATE_EXCEPTIONS=False)
        shop.add_order()
        shop.session.rollback()
        return shop

    return open_


def first_order(shop):
    return shop.session.scalars(sa.select(Order)).first()


def assign_and_dispatch(shop, **options):
    first_order(shop).state = "secret greeting"
    return shop.jobs.dispatch(Note("mail"), **options)


def post(shop, view, *, status=204):
    """Send a request in a new app context, run the stored jobs, and return the status code."""
    shop.app.add_url_rule("/", "send_card", lambda: (view(), ("", status))[1], methods=["POST"])
    response = Context().run(shop.app.test_client().post, "/")
    drain(shop.jobs)
    return response.status_code


def errors(caplog):
    return "\n".join(caplog.handler.format(record) for record in caplog.records if record.levelno >= logging.ERROR)


@on(*EVERYWHERE)
@pytest.mark.parametrize(
    ("value", "status", "noted"), [("discard", 204, []), ("store", 204, ["mail"]), ("raise", 500, [])]
)
def test_the_setting_decides_about_the_job_of_a_request(open_with, value, status, noted):
    shop = open_with(value)

    assert post(shop, lambda: assign_and_dispatch(shop)) == status
    assert (shop.noted, committed(shop)) == (noted, ["new"])


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("value", "status", "noted"), [("store", 204, ["mail"]), ("raise", 500, [])])
def test_flushed_changes_are_a_missing_commit_in_every_kind_of_session(open_with, kind, value, status, noted):
    shop = open_with(value, kind)

    assert post(shop, lambda: (assign_and_dispatch(shop), shop.session.flush())) == status
    assert (shop.noted, committed(shop)) == (noted, ["new"])


def insert_duplicate(shop):
    with suppress(sa.exc.IntegrityError):
        shop.session.execute(sa.insert(Order), {"id": 1})


CHANGES = {
    "Order.state": lambda shop: setattr(first_order(shop), "state", "secret greeting"),
    "a new Order": lambda shop: add(shop, "secret greeting"),
    "a deleted Order": lambda shop: shop.session.delete(first_order(shop)),
    "INSERT INTO orders": lambda shop: (add(shop, "secret greeting"), shop.session.flush()),
    "UPDATE orders": lambda shop: shop.session.execute(sa.text("update orders set state = 'secret greeting' where 0")),
    "IntegrityError": insert_duplicate,
}


@pytest.mark.parametrize("value", ["discard", "raise"])
@pytest.mark.parametrize("change", CHANGES)
def test_the_error_names_the_endpoint_the_change_and_the_ways_out(open_with, caplog, value, change):
    shop = open_with(value)

    post(shop, lambda: (CHANGES[change](shop), shop.jobs.dispatch(Note("mail"))))

    for part in ("'send_card'", change, "JOBS_ON_MISSING_COMMIT", "after_commit=False", "rollback()"):
        assert part in errors(caplog)
    assert "secret" not in errors(caplog)


@on("postgresql")
def test_raise_notices_a_write_inside_a_sql_function(open_with, caplog):
    shop = open_with("raise")

    def view():
        shop.session.execute(sa.text(SETTINGS["postgresql"]))
        shop.session.execute(sa.text("SELECT lo_create(0)"))
        shop.jobs.dispatch(Note("mail"))

    assert (post(shop, view), shop.noted) == (500, [])
    assert "SQL function" in errors(caplog)


@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize("ending", ["rollback", "abort", "error", "status"])
def test_a_rollback_or_a_failure_discards_the_job_with_any_value(open_with, caplog, value, ending):
    shop = open_with(value)
    endings = {"rollback": shop.session.rollback, "abort": lambda: abort(409), "error": lambda: 1 / 0, "status": int}

    status = post(
        shop, lambda: (assign_and_dispatch(shop), endings[ending]()), status=422 if ending == "status" else 204
    )

    assert (status, shop.noted) == ({"rollback": 204, "abort": 409, "error": 500, "status": 422}[ending], [])
    assert "JOBS_ON_MISSING_COMMIT" not in errors(caplog)


@pytest.mark.parametrize("value", VALUES)
def test_the_job_of_a_rolled_back_savepoint_is_not_a_missing_commit(open_with, caplog, value):
    shop = open_with(value)

    def view():
        add(shop, "never saved")
        savepoint = shop.session.begin_nested()
        shop.jobs.dispatch(Note("mail"))
        savepoint.rollback()

    assert (post(shop, view), shop.noted, errors(caplog)) == (204, [], "")


def test_store_keeps_the_order_of_jobs_in_open_savepoints(open_with):
    shop = open_with("store")

    def view():
        for number in range(3):
            add(shop, "never saved")
            shop.jobs.dispatch(Note(number))
            shop.session.begin_nested()

    assert (post(shop, view), shop.noted, committed(shop)) == (204, [0, 1, 2], ["new"])


def test_store_discards_only_the_jobs_that_explicitly_wait_for_the_commit(open_with, caplog):
    shop = open_with("store")

    def view():
        assign_and_dispatch(shop)
        shop.jobs.dispatch(Note("by argument"), after_commit=True)
        with shop.jobs.after_commit():
            shop.jobs.dispatch(Note("by block"))

    post(shop, view)

    assert shop.noted == ["mail"]
    assert "deferred with after_commit" in errors(caplog)


@pytest.mark.parametrize("connection", ["database", "sync"])
@pytest.mark.parametrize(("value", "status"), [("store", 204), ("raise", 500)])
@pytest.mark.ci
def test_no_job_is_stored_after_a_failed_commit(open_with, caplog, connection, value, status):
    shop = open_with(value)
    with shop.engine.begin() as setup:
        setup.exec_driver_sql("CREATE TABLE items (parent REFERENCES orders DEFERRABLE INITIALLY DEFERRED)")

    def view():
        shop.session.execute(sa.text("PRAGMA foreign_keys = ON"))
        shop.session.execute(sa.text("INSERT INTO items VALUES (99)"))
        shop.jobs.dispatch(Note("mail"), connection=connection)
        with pytest.raises(sa.exc.IntegrityError):
            shop.session.commit()

    assert (post(shop, view), shop.noted) == (status, [])
    assert "commit(), which failed" in errors(caplog)


def insert_by_flush(session):
    session.add(order := Order())
    session.flush()
    return order


def insert_in_savepoint(session):
    with session.begin_nested():
        return session.merge(Order())


def insert_returning(session):
    return session.scalar(sa.insert(Order).returning(Order))


def insert_by_text(session):
    statement = "/* into x */ with new as (select 'into y') insert into main.[Orders] (state) select * from new"
    return session.get(Order, session.execute(sa.text(statement)).lastrowid)


def insert_in_bulk(session):
    session.bulk_save_objects([Order()])
    insert_by_flush(session)
    return session.get(Order, 2)


def insert_mappings(session):
    session.execute(sa.insert(Order), [{"state": "new"}, {"state": "new"}])
    return session.get(Order, 2)


USES_OF_A_ROW = {
    "argument": lambda jobs, order: jobs.dispatch(Ship(order)),
    "nested": lambda jobs, order: jobs.dispatch(Note({"orders": [order]})),
    "metadata": lambda jobs, order: jobs.dispatch(Note("first"), meta={"order": order}),
    "link": lambda jobs, order: jobs.chain([Note("first"), Ship(order)]),
    "callback": lambda jobs, order: jobs.batch([Note("first")], then=Ship(order)),
}

INSERTS = [insert_by_flush, insert_in_savepoint, insert_returning, insert_by_text, insert_in_bulk, insert_mappings]


@pytest.mark.parametrize(
    ("insert", "use"),
    [*((insert, "argument") for insert in INSERTS[1:]), *((insert_by_flush, use) for use in USES_OF_A_ROW)],
)
def test_store_discards_a_job_whose_row_id_sqlite_would_reuse(open_with, caplog, insert, use):
    shop = open_with("store")
    first_order(shop).state = "never saved"
    shop.session.flush()  # sqlite3 would commit a savepoint or WITH … INSERT that begins the transaction
    order = insert(shop.session)
    USES_OF_A_ROW[use](shop.jobs, order)
    shop.jobs.dispatch(Note("unrelated"))
    shop.session.close()

    assert insert_by_flush(shop.session).id == order.id
    shop.session.commit()
    drain(shop.jobs)

    assert shop.noted == ["unrelated"]
    assert "SQLite gives its id to the next row" in errors(caplog)


def test_store_keeps_the_job_of_a_saved_row_and_warns_about_reused_ids(open_with, caplog):
    shop = open_with("store")

    post(shop, lambda: (insert_by_flush(shop.session), shop.jobs.dispatch(Ship(first_order(shop)))))

    assert (shop.noted, errors(caplog)) == (["ship new"], "")
    assert [record.levelname for record in caplog.records if "reuses the ids" in record.message] == ["WARNING"]


@pytest.mark.parametrize("insert", [insert_returning, insert_by_text, insert_mappings])
def test_store_keeps_the_job_of_a_row_that_was_loaded_before_an_insert(open_with, caplog, insert):
    shop = open_with("store")

    def view():
        insert_by_flush(shop.session)
        order = first_order(shop)
        insert(shop.session)
        shop.jobs.dispatch(Ship(order))

    post(shop, view)

    assert (shop.noted, errors(caplog)) == (["ship new"], "")


def test_store_keeps_the_job_of_an_unsaved_row_whose_key_sqlite_did_not_generate(open_with, caplog):
    class Base(DeclarativeBase):
        pass

    class Coupon(Base):
        __tablename__ = "coupons"
        code: Mapped[str] = mapped_column(primary_key=True)

    shop = open_with("store")
    shop.jobs.model("coupon")(Coupon)
    Base.metadata.create_all(shop.session.get_bind())
    shop.session.add(coupon := Coupon(code="spring"))
    shop.session.flush()
    sent = shop.jobs.dispatch(Note(coupon))
    shop.session.close()

    assert (sent.status, errors(caplog)) == (Status.PUSHED, "")


def test_a_string_literal_is_not_mistaken_for_an_insert(open_with, caplog):
    shop = open_with("store")
    update = sa.text("update orders set state = 'merged into orders'")

    post(shop, lambda: (shop.session.execute(update), shop.jobs.dispatch(Ship(first_order(shop)))))

    assert (shop.noted, errors(caplog)) == (["ship new"], "")


@on("sqlite", "redis", "fake")
@pytest.mark.parametrize("value", ["discard", "store"])
def test_the_next_row_does_not_inherit_the_history_of_an_unsaved_row(open_with, value):
    shop = open_with(value)
    shop.jobs.dispatch(Note("opens the store"))
    lost = shop.jobs.dispatch(Ship(insert_by_flush(shop.session)))
    shop.session.close()

    successor = insert_by_flush(shop.session)
    shop.session.commit()

    assert shop.jobs.find_job(lost.id).outcome == "discarded"
    assert list(shop.jobs.find_jobs(successor)) == []


def test_store_applies_a_deferred_cancellation(open_with):
    shop = open_with("store")
    sent = shop.jobs.dispatch(Note("mail"))

    post(shop, lambda: (add(shop, "never saved"), shop.jobs.cancel(sent)))

    assert shop.noted == []


def test_raise_accepts_a_commit_in_an_after_request_function(open_with):
    shop = open_with("raise")
    shop.app.after_request(lambda response: shop.session.commit() or response)

    assert (post(shop, lambda: assign_and_dispatch(shop)), shop.noted) == (204, ["mail"])


def test_raise_accepts_a_request_that_has_only_taken_a_lock(open_with):
    shop = open_with("raise")

    def view():
        shop.session.scalars(sa.select(Order).with_for_update()).all()
        assert shop.jobs.dispatch(Note("mail")).status.value == "deferred"

    assert (post(shop, view), shop.noted) == (204, ["mail"])


@pytest.mark.parametrize("closes", [False, True])
def test_raise_covers_a_session_that_was_passed_to_the_dispatch(open_with, closes):
    shop = open_with("raise")
    session = Session(shop.engine)

    def view():
        session.add(Order())
        shop.jobs.dispatch(Note("mail"), session=session)
        if closes:
            session.close()

    status = post(shop, view)
    session.close()

    assert (status, shop.noted) == (500, [])


def test_raise_reaches_the_error_handler_of_the_app(open_with):
    shop, seen = open_with("raise"), []
    shop.app.register_error_handler(500, lambda error: (seen.append(type(error.original_exception)) or "", 503))

    assert (post(shop, lambda: assign_and_dispatch(shop)), seen) == (503, [MissingCommit])


@pytest.mark.parametrize("closes", [False, True])
@pytest.mark.parametrize("value", VALUES)
def test_the_setting_decides_about_the_follow_up_of_a_job(open_with, caplog, value, closes):
    shop = open_with(value)

    @shop.jobs.task("forgetful", max_attempts=3, backoff=0)
    def forgetful():
        assign_and_dispatch(shop)
        if closes:
            shop.session.close()

    shop.jobs.dispatch(forgetful())
    first = drain(shop.jobs)[0]

    first.assert_failed_with(MissingCommit) if value == "raise" else first.assert_done()
    assert (shop.noted, committed(shop)) == (["mail"] if value == "store" else [], ["new"])
    assert ("The job 'forgetful'" in errors(caplog)) is (value != "store")


@pytest.mark.parametrize("value", VALUES)
def test_a_job_that_releases_itself_dispatches_its_follow_up_once(open_with, value):
    shop = open_with(value)

    @shop.jobs.task("patient", max_attempts=3)
    def patient():
        assign_and_dispatch(shop)
        if current_job.attempt < 3:
            current_job.release(0)
        shop.session.commit()

    shop.jobs.dispatch(patient())
    drain(shop.jobs)

    assert shop.noted == ["mail"]


def test_store_discards_the_job_if_an_after_request_function_sets_an_error_status(open_with):
    shop = open_with("store")
    shop.app.after_request(lambda response: shop.app.make_response(("", 409)))

    assert (post(shop, lambda: assign_and_dispatch(shop)), shop.noted) == (409, [])


def test_store_does_not_store_the_follow_up_of_a_failed_job(open_with):
    shop = open_with("store")

    shop.jobs.dispatch(shop.jobs.task("failing", max_attempts=1)(lambda: (assign_and_dispatch(shop), 1 / 0))())
    drain(shop.jobs)

    assert shop.noted == []


@pytest.mark.parametrize(
    ("value", "exit_code", "noted"), [("discard", 0, []), ("store", 0, ["mail"]), ("raise", 1, [])]
)
def test_the_setting_decides_about_the_job_of_a_command(open_shop, value, exit_code, noted):
    shop = open_shop(JOBS_ON_MISSING_COMMIT=value)

    @shop.app.cli.command("notify")
    @with_appcontext
    def notify():
        add(shop, "never saved")
        shop.jobs.dispatch(Note("mail"))

    # If a teardown raises, click leaves its context on the thread's stack, where later tests would find it.
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(shop.app.test_cli_runner().invoke, args=["notify"]).result()
    with shop.context():
        drain(shop.jobs)

    assert (result.exit_code, shop.noted) == (exit_code, noted)


@pytest.mark.parametrize(("text", "noted"), [(" Store ", ["mail"]), ("", [])])
def test_the_value_is_normalized(open_with, text, noted):
    shop = open_with(text)

    assert (post(shop, lambda: assign_and_dispatch(shop)), shop.noted) == (204, noted)


@pytest.mark.parametrize("value", ["commit", True, ["store"]])
def test_an_unknown_value_is_rejected(value):
    app = Flask("shop")
    app.config["JOBS_ON_MISSING_COMMIT"] = value

    with pytest.raises(ConfigurationError, match='JOBS_ON_MISSING_COMMIT must be "discard", "store" or "raise"'):
        Jobs(app)


def test_a_misspelled_key_is_only_a_warning(open_shop, caplog):
    shop = open_shop(JOBS_MISSING_COMMIT="store")

    shop.app.test_client().get("/")

    assert "Did you mean JOBS_ON_MISSING_COMMIT?" in caplog.text
