"""Habits: ways in which jobs and views use the session. To add one, write a function and decorate it with `@habit`."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import wraps

import sqlalchemy as sa
from sqlalchemy.exc import DBAPIError, IntegrityError, InvalidRequestError, OperationalError, PendingRollbackError
from sqlalchemy.orm import Session

from tests.habits.application import ACCOUNT_IDS, Account, Entry
from tests.support.stores import SETTINGS


class Works(Enum):
    """Where a habit must succeed. Elsewhere it may also fail visibly."""

    EVERYWHERE = auto()
    UNLESS_ATOMIC = auto()
    UNLESS_LIBRARY_COMMITS = auto()
    NOWHERE = auto()


@dataclass(frozen=True)
class Habit:
    """A function and its effects: labels of rows, or of jobs if they begin with "mail". No other effect may remain.

    `committed`: the function commits them through `db.session`.
    `pending`: they wait for the next commit when it returns.
    `lost`: it meant to keep them, but their transaction ended without a commit or an explicit rollback.
    `independent`: it commits them outside `db.session`, which atomic jobs do not cover.
    `raises`: the errors of SQLAlchemy that count as a visible failure, in addition to `JobsError`.
    `outlives_rollback`: a rollback does not undo all of it, such as a listener or a replaced session.
    `needs_commit`: it has no effect, but sends a write, so a job that follows it is stored only by a commit.
    `only` and `unless` name a database or a kind of session.
    """

    function: Callable
    committed: str = ""
    pending: str = ""
    lost: str = ""
    independent: str = ""
    works: Works = Works.EVERYWHERE
    raises: tuple[type[Exception], ...] = ()
    outlives_rollback: bool = False
    needs_commit: bool = False
    only: str = ""
    unless: str = ""

    @property
    def has_effects(self):
        return any((self.committed, self.pending, self.lost, self.independent))

    def applies_to(self, setup):
        return self.only in ("", setup.database, setup.session) and self.unless not in (setup.database, setup.session)

    def __str__(self):
        return self.function.__name__


HABITS = []


def habit(**description):
    def register(function):
        HABITS.append(Habit(function, **description))
        return function

    return register


INSERT = "INSERT INTO entries (label) VALUES ('a')"
DUPLICATE = "INSERT INTO accounts (id, notes) VALUES (2, '')"


def read(app):
    assert len(app.session.scalars(sa.select(Account)).all()) == len(ACCOUNT_IDS)


def flush_duplicate(app):
    app.session.add(Account(id=2))
    app.session.flush()


# Reads and settings


@habit()
def select(app):
    read(app)


@habit()
def select_for_update(app):
    app.session.scalars(sa.select(Account).with_for_update()).all()


@habit()
def select_with_textual_cte(app):
    app.execute("WITH known AS (SELECT id FROM accounts) SELECT count(*) FROM known").all()


@habit()
def change_setting(app):
    app.execute(SETTINGS[app.setup.database])


@habit()
def read_second_bind(app):
    app.session.execute(sa.text("WITH one AS (SELECT 1) SELECT * FROM one"), bind_arguments={"bind": app.other_engine})


@habit()
def break_out_of_stream(app):
    for _ in app.session.query(Account).yield_per(1):
        break


@habit()
def read_part_of_stream(app):
    with app.session.execute(sa.select(Account.id).execution_options(stream_results=True)) as rows:
        next(rows)


@habit(needs_commit=True)
def update_and_delete_no_rows(app):
    assert not app.session.query(Account).filter_by(id=99).update({"notes": "a"})
    with app.session.begin_nested():
        app.execute("DELETE FROM entries WHERE id < 0")


@habit(pending="a")
def roll_back_after_matching_no_rows(app):
    if not app.session.execute(sa.update(Account).filter_by(id=99).values(notes="b")).rowcount:
        app.session.rollback()
    app.add("a")


# Writes


@habit(pending="a mail")
def add_and_dispatch(app):
    app.add("a")
    app.dispatch("mail")


@habit(pending="a")
def update_row_argument(app):
    app.account.notes += " a"


@habit(pending="a")
def update_streamed_rows(app):
    for account in app.session.scalars(sa.select(Account).execution_options(yield_per=1)):
        if account.id == 2:
            account.notes += " a"


@habit(pending="deletion")
def delete_row(app):
    app.delete()


@habit(pending="a b c")
def write_in_bulk(app):
    app.session.execute(sa.insert(Entry), [{"label": "a"}])
    app.session.bulk_save_objects([Entry(label="b")])
    app.session.query(Account).filter_by(id=2).update({"notes": Account.notes + " c"})


@habit(pending="a mail")
def insert_with_text(app):
    app.execute(f"/* import */ {INSERT}")
    app.dispatch("mail")


@habit(pending="a")
def insert_with_driver_sql(app):
    app.session.connection().exec_driver_sql(INSERT)


@habit(pending="a", outlives_rollback=True, only="sqlite")  # sqlite3 begins no transaction for WITH
@habit(pending="a", only="postgresql")
def insert_with_textual_cte(app):
    app.execute("WITH new AS (SELECT 'a' AS label) INSERT INTO entries (label) SELECT label FROM new")


@habit(pending="a", only="postgresql")
def insert_inside_textual_cte(app):
    app.execute(f"WITH new AS ({INSERT} RETURNING id) SELECT id FROM new").all()


@habit(pending="a", unless="sqlite")  # on SQLite, a dispatch waits for the lock of a write that the library cannot see
def insert_with_dbapi_cursor(app):
    with closing(app.session.connection().connection.cursor()) as cursor:
        cursor.execute(INSERT)


@habit(pending="a", works=Works.UNLESS_ATOMIC)
def write_second_bind(app):
    app.session.execute(sa.text(INSERT), bind_arguments={"bind": app.other_engine})


@habit(independent="a mail", pending="b")
def commit_second_session(app):
    with Session(app.engine) as session, session.begin():
        session.add(Entry(label="a"))
        app.dispatch("mail", session=session)
    app.add("b")


# Ending the transaction


@habit(committed="a mail", pending="b", works=Works.UNLESS_ATOMIC)
def commit_midway(app):
    add_and_dispatch(app)
    app.session.commit()
    app.add("b")


@habit(committed="a mail", works=Works.UNLESS_ATOMIC, raises=(InvalidRequestError,))
def begin_block(app):
    with app.session.begin():
        add_and_dispatch(app)


@habit(pending="b", works=Works.UNLESS_ATOMIC)
def roll_back(app):
    app.write("a")
    app.dispatch("mail")
    app.session.rollback()
    app.add("b")


@habit(committed="deletion", works=Works.UNLESS_ATOMIC)
def commit_after_delete(app):
    app.delete()
    app.session.commit()


@habit(pending="a", works=Works.UNLESS_ATOMIC)
def roll_back_after_delete(app):
    app.delete()
    app.session.rollback()
    app.add("a")


@habit(lost="deletion", works=Works.UNLESS_LIBRARY_COMMITS)
def close_after_delete(app):
    app.delete()
    app.session.close()


@habit(lost="deletion", works=Works.UNLESS_LIBRARY_COMMITS)
def expunge_all_after_delete(app):
    app.delete()
    app.session.expunge_all()


@habit(pending="a")
def close_after_read(app):
    read(app)
    app.session.close()
    app.add("a")


@habit(committed="a", works=Works.UNLESS_ATOMIC, unless="flask_sqlalchemy_lite")
def remove_after_commit(app):
    app.add("a")
    app.session.commit()
    app.scoped.remove()


@habit(lost="a", works=Works.UNLESS_LIBRARY_COMMITS)
def close_after_add(app):
    app.add("a")
    app.session.close()


@habit(lost="a", works=Works.UNLESS_LIBRARY_COMMITS)
def close_after_changing_row(app):
    update_row_argument(app)
    app.session.close()


@habit(lost="a", works=Works.UNLESS_LIBRARY_COMMITS)
def change_row_after_close(app):
    account = app.account
    app.session.close()
    account.notes += " a"


@habit(pending="a")
def merge_row_after_close(app):
    account = app.account
    app.session.close()
    account.notes += " a"
    app.session.merge(account)


@habit(pending="a b")
def add_rows_again_after_close(app):
    account, entry = app.account, app.add("b")
    with app.session.no_autoflush:
        account.notes += " a"
    app.session.close()
    app.session.add_all([account, entry])


@habit(pending="a")
def save_expunged_row_in_bulk(app):
    account = app.account
    app.session.expunge_all()
    account.notes += " a"
    app.session.bulk_save_objects(row for row in [account])


@habit(pending="a")
def update_closed_row_explicitly(app):
    account = app.account
    app.session.close()
    account.notes += " a"
    app.session.query(Account).filter_by(id=1).update({"notes": account.notes})


@habit(independent="a")
def merge_row_into_second_session(app):
    account = app.account
    app.session.close()
    account.notes += "" if "a" in account.notes.split() else " a"
    with Session(app.engine) as session, session.begin():
        session.merge(account)


@habit()
def close_after_assigning_same_value(app):
    app.account.notes = app.account.notes
    app.session.close()


@habit(lost="a", works=Works.UNLESS_LIBRARY_COMMITS, only="postgresql")
def close_after_function_call(app):
    app.session.scalar(sa.select(sa.func.add_entry("a")))
    app.session.close()


@habit(lost="a mail", pending="b", works=Works.UNLESS_LIBRARY_COMMITS)
def close_after_dispatch(app):
    insert_with_text(app)
    app.session.close()
    app.add("b")


@habit(
    lost="a", pending="b", works=Works.UNLESS_LIBRARY_COMMITS, outlives_rollback=True, unless="flask_sqlalchemy_lite"
)
def remove_after_flush(app):
    app.write("a")
    app.scoped.remove()
    app.add("b")


# Savepoints and caught errors


@habit(pending="a mail")
def release_savepoint(app):
    with app.session.begin_nested():
        add_and_dispatch(app)


@habit(pending="b")
def roll_back_savepoint(app):
    app.add("b")
    savepoint = app.session.begin_nested()
    insert_with_text(app)
    savepoint.rollback()


@habit(pending="a mail b")
def catch_flush_error_in_savepoint(app):
    add_and_dispatch(app)
    with suppress(IntegrityError), app.session.begin_nested():
        flush_duplicate(app)
    app.add("b")


@habit(pending="a b")
def catch_core_error_in_savepoint(app):
    app.add("a")
    with suppress(IntegrityError), app.session.begin_nested():
        app.execute(DUPLICATE)
    app.add("b")


@habit(lost="a", pending="b", works=Works.UNLESS_LIBRARY_COMMITS)
def roll_back_after_flush_of_two_rows(app):
    app.add("a")
    try:
        flush_duplicate(app)
    except IntegrityError:
        app.session.rollback()
    app.add("b")


@habit(lost="a", pending="b", works=Works.UNLESS_LIBRARY_COMMITS)
def roll_back_after_error_in_savepoint(app):
    app.write("a")
    try:
        with app.session.begin_nested():
            flush_duplicate(app)
    except IntegrityError:
        app.session.rollback()
    app.add("b")


@habit(lost="a", pending="b", works=Works.UNLESS_LIBRARY_COMMITS)
def roll_back_after_bulk_error(app):
    try:
        app.session.execute(sa.insert(Account), [{"id": 9, "notes": "a"}, {"id": 2, "notes": ""}])
    except IntegrityError:
        app.session.rollback()
    app.add("b")


@habit(lost="a", works=Works.UNLESS_LIBRARY_COMMITS)
def roll_back_after_error_in_values_list(app):
    try:
        app.execute("INSERT INTO accounts (id, notes) VALUES (9, 'a'), (2, '')")
    except IntegrityError:
        app.session.rollback()


@habit(pending="a")
def roll_back_after_flush_error(app):
    try:
        flush_duplicate(app)
    except IntegrityError:
        app.session.rollback()
    app.add("a")


@habit(lost="a", pending="b", works=Works.UNLESS_LIBRARY_COMMITS)
def roll_back_after_core_error(app):
    app.write("a")
    try:
        app.execute(DUPLICATE)
    except IntegrityError:
        app.session.rollback()
    app.add("b")


@habit(lost="a", works=Works.NOWHERE, raises=(PendingRollbackError,))
def swallow_flush_error(app):
    app.write("a")
    with suppress(IntegrityError):
        flush_duplicate(app)


@habit(pending="a", unless="postgresql")
@habit(lost="a", works=Works.NOWHERE, raises=(DBAPIError,), only="postgresql")
def swallow_core_error(app):
    app.write("a")
    with suppress(IntegrityError):
        app.execute(DUPLICATE)


@habit(lost="a", pending="b", works=Works.NOWHERE, only="sqlite")
def swallow_conflict_that_rolls_back(app):
    app.write("a")
    with suppress(IntegrityError):
        app.execute(DUPLICATE.replace("INSERT", "INSERT OR ROLLBACK"))
    app.write("b")


@habit(lost="a", pending="b", works=Works.NOWHERE, only="mariadb")
def swallow_deadlock(app):
    lock, has_locked = "SELECT id FROM accounts WHERE id = {} FOR UPDATE".format, threading.Event()

    def compete():
        with app.engine.connect() as connection:  # the server rolls back the transaction that has written less
            connection.execute(sa.insert(Entry), [{"label": "competitor"}] * 50)
            connection.exec_driver_sql(lock(3))
            has_locked.set()
            connection.exec_driver_sql(lock(2))

    app.write("a")
    app.execute(lock(2))
    with ThreadPoolExecutor() as pool:
        competitor = pool.submit(compete)
        assert has_locked.wait(60)
        with suppress(OperationalError):
            app.execute(lock(3))
        competitor.result()
    app.write("b")


# Nested contexts


@habit(lost="a", works=Works.UNLESS_LIBRARY_COMMITS)
def add_in_app_context(app):
    with app.flask.app_context():
        app.add("a")


@habit(lost="a mail", works=Works.UNLESS_LIBRARY_COMMITS)
def dispatch_in_app_context(app):
    with app.flask.app_context():
        insert_with_text(app)


@habit(committed="a mail", works=Works.UNLESS_ATOMIC)
def commit_in_app_context(app):
    with app.flask.app_context():
        add_and_dispatch(app)
        app.session.commit()


@habit(lost="a", works=Works.UNLESS_LIBRARY_COMMITS)
def change_row_of_app_context(app):
    with app.flask.app_context():
        account = app.session.get(Account, 2)
    account.notes += " a"


@habit(pending="a b", unless="scoped_session")
@habit(lost="a", pending="b", works=Works.UNLESS_LIBRARY_COMMITS, only="scoped_session")  # the teardown removes it
def read_in_app_context(app):
    app.write("a")
    with app.flask.app_context():
        read(app)
    app.add("b")


@habit(pending="a mail")
def write_in_request_context(app):
    with app.flask.test_request_context():  # shares the app context that is already active
        add_and_dispatch(app)


# Listeners


@habit(pending="a b", outlives_rollback=True)
def write_before_flush(app):
    sa.event.listen(app.session, "before_flush", lambda *_: app.add("b"), once=True)
    app.add("a")


@habit(pending="b a mail")
def write_and_dispatch_after_insert(app):
    app.add("b").after_insert = lambda connection: (connection.exec_driver_sql(INSERT), app.dispatch("mail"))


@habit(pending="b a mail", outlives_rollback=True)
def write_and_dispatch_before_commit(app):
    sa.event.listen(app.session, "before_commit", lambda _: add_and_dispatch(app), once=True)
    app.add("b")


@habit(pending="a mail", outlives_rollback=True)
def dispatch_after_commit(app):
    sa.event.listen(app.session, "after_commit", lambda _: app.dispatch("mail"), once=True)
    app.add("a")


@habit(committed="a", works=Works.UNLESS_ATOMIC)
def change_setting_after_begin(app):
    setting = SETTINGS[app.setup.database]
    sa.event.listen(app.session, "after_begin", lambda _, __, connection: connection.exec_driver_sql(setting))
    entry = app.add("a")
    app.session.commit()
    assert entry.id  # reloads the row in a new transaction


# Threads, event loops and decorators


@habit(independent="a mail", pending="b")
def commit_in_thread(app):
    with ThreadPoolExecutor() as pool:
        pool.submit(commit_in_app_context, app).result()
    app.add("b")


@habit(pending="a mail", unless="scoped_session")  # its sessions belong to threads
def write_in_asyncio_thread(app):
    asyncio.run(asyncio.to_thread(insert_with_text, app))


def synchronous(function):
    @wraps(function)
    def call(app):
        return asyncio.run(function(app))

    return call


@habit(pending="a mail")
@synchronous
async def wrap_async_function(app):
    await asyncio.sleep(0)
    add_and_dispatch(app)


def transactional_with_retry(function):
    @wraps(function)
    def call(app):
        for attempt in range(2):
            try:
                function(app, attempt)
                return app.session.commit()
            except IntegrityError:
                app.session.rollback()
            finally:
                app.session.close()
        raise AssertionError("The second attempt failed too.")

    return call


@habit(committed="a mail", works=Works.UNLESS_ATOMIC)
@transactional_with_retry
def retry_transaction(app, attempt):
    insert_with_text(app)
    if attempt == 0:
        flush_duplicate(app)
