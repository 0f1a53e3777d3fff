"""What happens to a deferred job when its transaction ends without a commit."""

import logging
from contextlib import suppress
from contextvars import Context

import click
import pytest
import sqlalchemy as sa
from flask import abort, redirect

from flask_jobs import StoreRefused, current_job
from tests.support.apps import KINDS, Note, Order
from tests.support.stores import EVERYWHERE, SETTINGS, add, committed, drain, on


def dispatch_after_setting(shop, **options):
    shop.session.execute(sa.text(SETTINGS[shop.engine.dialect.name]))
    assert shop.jobs.dispatch(Note("mail"), **options).status.value == "deferred"


def request(shop, view, *, status=200):
    """Send a request in a new app context, run the stored jobs, and return the status code."""
    shop.app.testing = False
    shop.app.post("/")(lambda: (view(), ("", status))[1])
    response = Context().run(shop.app.test_client().post, "/")
    drain(shop.jobs)
    return response.status_code


def levels(caplog):
    return [record.levelno for record in caplog.records if record.getMessage().startswith("discarded")]


@on(*EVERYWHERE)
@pytest.mark.parametrize("kind", KINDS)
def test_a_request_that_changed_nothing_stores_its_job(open_store, caplog, kind):
    shop = open_store(kind)

    assert request(shop, lambda: dispatch_after_setting(shop)) == 200
    assert (shop.noted, levels(caplog)) == (["mail"], [])


@pytest.mark.parametrize("has_written", [False, True])
@pytest.mark.parametrize(
    "ending",
    [lambda: 1 / 0, lambda: abort(409), lambda: abort(403), None],
    ids=["error", "abort", "redirect", "rollback"],
)
def test_a_request_that_fails_discards_its_job_with_a_warning(shop, caplog, has_written, ending):
    shop.app.register_error_handler(403, lambda error: redirect("/login"))

    def view():
        dispatch_after_setting(shop)
        has_written and add(shop, "lost")
        (ending or shop.session.rollback)()

    request(shop, view)

    assert (shop.noted, levels(caplog)) == ([], [logging.WARNING])


def insert_duplicate(shop):
    with suppress(sa.exc.IntegrityError):
        shop.session.execute(sa.insert(Order), {"id": 1})


def query_missing_table(shop):
    with suppress(sa.exc.OperationalError):
        shop.session.execute(sa.text("SELECT * FROM missing"))


@pytest.mark.parametrize("status", [400, 422])
def test_a_response_with_an_error_status_discards_the_job(shop, caplog, status):
    request(shop, lambda: dispatch_after_setting(shop), status=status)

    assert (shop.noted, levels(caplog)) == ([], [logging.WARNING])


LATER_WORK = {
    "add": lambda shop: add(shop, "lost"),
    "change": lambda shop: setattr(shop.session.get(Order, 1), "state", "lost"),
    "delete": lambda shop: shop.session.delete(shop.session.get(Order, 1)),
    "update": lambda shop: shop.session.execute(sa.update(Order).values(state="lost")),
    "update of no row": lambda shop: shop.session.execute(sa.update(Order).where(Order.id < 0).values(state="lost")),
    "open savepoint": lambda shop: (shop.session.begin_nested(), shop.session.execute(sa.delete(Order))),
    "caught error": insert_duplicate,
    "caught error in a query": query_missing_table,
    "after_commit": lambda shop: dispatch_after_setting(shop, after_commit=True),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("work", LATER_WORK)
def test_a_missing_commit_is_an_error_that_names_the_job(open_store, caplog, kind, work):
    shop = open_store(kind)
    shop.add_order()

    request(shop, lambda: (dispatch_after_setting(shop), LATER_WORK[work](shop)))

    assert (shop.noted, committed(shop), levels(caplog)) == ([], ["new"], [logging.ERROR])
    assert "note" in caplog.text
    assert "Call commit()" in caplog.text


def insert_or_ignore(shop):
    existing = "INTO orders (id, state) SELECT id, state FROM orders WHERE id > 0"
    is_mysql = shop.engine.dialect.name in ("mysql", "mariadb")
    statement = f"INSERT IGNORE {existing}" if is_mysql else f"INSERT {existing} ON CONFLICT DO NOTHING"
    return shop.session.execute(sa.text(statement))


def delete_nothing_in_a_savepoint(shop):
    with shop.session.begin_nested():
        return shop.session.execute(sa.delete(Order).where(Order.id < 0))


WRITES_TO_NO_ROW = {
    "insert": insert_or_ignore,
    "update": lambda shop: shop.session.execute(sa.update(Order).where(Order.id < 0).values(state="lost")),
    "delete": lambda shop: shop.session.execute(sa.text("DELETE FROM orders WHERE id < 0")),
    "savepoint": delete_nothing_in_a_savepoint,
}


@on(*EVERYWHERE)
@pytest.mark.parametrize("write", WRITES_TO_NO_ROW)
def test_a_dispatch_needs_the_commit_even_if_the_write_matched_no_row(shop, jobs, write):
    shop.add_order()
    shop.session.rollback()

    for label in ("uncommitted", "committed"):
        with shop.context():
            assert WRITES_TO_NO_ROW[write](shop).rowcount == 0
            jobs.dispatch(Note(label))
            if label == "committed":
                shop.session.commit()
    drain(jobs)

    assert shop.noted == ["committed"]


def test_a_write_that_commits_itself_needs_no_second_commit(open_store):
    shop = open_store(SQLALCHEMY_ENGINE_OPTIONS={"isolation_level": "AUTOCOMMIT"})

    request(shop, lambda: (shop.session.execute(sa.insert(Order)), shop.jobs.dispatch(Note("mail"))))

    assert (shop.noted, committed(shop)) == (["mail"], ["new"])


@on("postgresql")
def test_write_inside_a_sql_function_also_requires_a_commit(shop, caplog):
    request(shop, lambda: (dispatch_after_setting(shop), shop.session.execute(sa.text("SELECT lo_create(0)"))))

    assert (shop.noted, levels(caplog)) == ([], [logging.ERROR])


def test_a_cancellation_without_a_commit_is_an_error(shop, caplog):
    sent = shop.jobs.dispatch(Note("mail"))

    request(shop, lambda: (add(shop, "lost"), shop.jobs.cancel(sent)))

    assert shop.noted == ["mail"]
    assert ("flask_jobs.dispatch.dispatcher", logging.ERROR) in [each[:2] for each in caplog.record_tuples]
    assert f"Job {sent.id} is not cancelled" in caplog.text


@pytest.mark.parametrize("code", [None, 0, 1])
def test_a_command_stores_its_job_if_it_succeeds(shop, code):
    @click.command()
    @click.pass_context
    def notify(context):
        context.with_resource(shop.context())
        dispatch_after_setting(shop)
        if code is not None:
            raise SystemExit(code)

    shop.app.test_cli_runner().invoke(notify)
    drain(shop.jobs)

    assert shop.noted == ([] if code else ["mail"])


def test_an_error_handler_can_dispatch(shop):
    try:
        abort(500)
    except Exception:  # the error that the handler reports must not count as a failure of its dispatch
        with shop.context():
            dispatch_after_setting(shop)
    drain(shop.jobs)

    assert shop.noted == ["mail"]


ENDINGS = {"return": int, "delete": lambda: current_job.delete(), "raise": lambda: 1 / 0}


@pytest.mark.parametrize("ending", ENDINGS)
def test_follow_up_job_is_stored_unless_the_parent_job_raises(shop, jobs, ending):
    @jobs.task("first", max_attempts=1)
    def first():
        dispatch_after_setting(shop)
        ENDINGS[ending]()

    jobs.dispatch(first())
    drain(jobs)

    assert shop.noted == ([] if ending == "raise" else ["mail"])


@pytest.mark.parametrize(("store", "insert"), [("postgresql", "INSERT"), ("sqlite", "INSERT OR ROLLBACK")])
@pytest.mark.parametrize("connection", ["database", "sync"])
def test_a_commit_raises_if_the_database_already_rolled_back_the_transaction(shop, jobs, insert, connection):
    key = shop.add_order().id
    add(shop, "lost")
    shop.session.flush()
    jobs.dispatch(Note("mail"), connection=connection)
    with suppress(sa.exc.IntegrityError):
        shop.session.execute(sa.text(f"{insert} INTO orders (id, state) VALUES ({key}, 'duplicate')"))

    with pytest.raises(StoreRefused, match="rolled back this transaction after IntegrityError"):
        shop.session.commit()
    shop.session.rollback()

    assert (drain(jobs), shop.noted) == ([], [])


@on("sqlite", "postgresql", "mariadb")
def test_a_commit_raises_if_a_rollback_statement_has_undone_the_data_of_its_jobs(shop, jobs):
    add(shop, "lost")
    shop.session.flush()
    jobs.dispatch(Note("mail"))
    shop.session.execute(sa.text("ROLLBACK"))

    with pytest.raises(StoreRefused, match="after a ROLLBACK statement"):
        shop.session.commit()
    shop.session.rollback()

    assert (drain(jobs), shop.noted) == ([], [])


def test_store_does_not_store_a_job_after_a_rollback_statement(open_store):
    shop = open_store(JOBS_ON_MISSING_COMMIT="store")
    add(shop, "lost")
    shop.session.flush()
    shop.jobs.dispatch(Note("mail"))
    shop.session.execute(sa.text("ROLLBACK"))
    shop.session.close()

    assert drain(shop.jobs) == []
