"""Programs that show what is stored: a statement and a dispatch, then an end of the transaction, in some context."""

import os
import sys
from contextlib import suppress
from functools import partial
from itertools import product

import sqlalchemy as sa
from application import Item, app, db, jobs
from flask import abort, after_this_request, g, redirect
from statements import CREATE_FUNCTION, STATEMENTS

from flask_jobs import current_job

session = db.session

ITEMS = [(1, 5)]


class AppError(Exception):
    pass


class LoginRequired(Exception):
    pass


@jobs.task("ship")
def ship():
    pass


@jobs.task("audit", after_commit=False)
def audit():
    pass


# When and how a program dispatches. Each function receives the statement to run.


def after_the_statement(statement):
    statement()
    return jobs.dispatch(ship())


def before_the_statement(statement):
    dispatched = jobs.dispatch(ship())
    statement()
    return dispatched


def with_after_commit_true(statement):
    statement()
    return jobs.dispatch(ship(), after_commit=True)


def with_after_commit_false(statement):
    statement()
    return jobs.dispatch(ship(), after_commit=False)


def with_the_job_option_false(statement):
    statement()
    return jobs.dispatch(audit())


def first_in_an_after_commit_block(statement):
    with jobs.after_commit():
        return before_the_statement(statement)


DISPATCHES = [
    after_the_statement,
    before_the_statement,
    with_after_commit_true,
    with_after_commit_false,
    with_the_job_option_false,
    first_in_an_after_commit_block,
]


# How a program ends its transaction. Each function receives the work to do, and may return a response.


def then(*steps):
    def end(work):
        work()
        for step in steps:
            step()

    return end


def in_a_savepoint(end_savepoint, *steps):
    def end(work):
        savepoint = session.begin_nested()
        work()
        getattr(savepoint, end_savepoint)()
        for step in steps:
            step()

    return end


def in_a_begin_block(work):
    with session.begin():
        work()


def with_an_error_response(work):
    work()
    return "", 409


def throw(error=AppError):
    raise error


def close_while_handling_an_error():
    try:
        throw()
    except AppError:
        session.close()


def commit_after_the_view():
    @after_this_request
    def commit(response):
        session.commit()
        return response


@app.teardown_appcontext
def commit_if_asked(error):
    if g.get("commits_on_teardown"):
        try:
            session.commit()
        finally:
            session.remove()  # an error skips the other teardown functions, and a later program would get this session


ENDINGS = {
    "commit": then(session.commit),
    "rollback": then(session.rollback),
    "close": then(session.close),
    "remove": then(session.remove),
    "nothing": then(),
    "exception": then(throw),
    "commit, exception": then(session.commit, throw),
    "rollback, commit": then(session.rollback, session.commit),
    "close, exception": then(session.close, throw),
    "caught exception, close": then(close_while_handling_an_error),
    "begin block": in_a_begin_block,
    "commit on teardown": then(lambda: g.setdefault("commits_on_teardown", True)),
    "savepoint released": in_a_savepoint("commit"),
    "savepoint released, commit": in_a_savepoint("commit", session.commit),
    "savepoint released, rollback": in_a_savepoint("commit", session.rollback),
    "savepoint rolled back, commit": in_a_savepoint("rollback", session.commit),
}

ENDINGS_BY_CONTEXT = {
    "request": {
        **ENDINGS,
        "error response": with_an_error_response,
        "abort": then(partial(abort, 403)),
        "handled exception": then(partial(throw, LoginRequired)),
        "commit after the view": then(commit_after_the_view),
    },
    "job": {
        **ENDINGS,
        "fail": then(lambda: current_job.fail("no")),
        "release": then(lambda: current_job.release(3_600)),
    },
    "command": {**ENDINGS, "exit with 0": then(partial(sys.exit, 0)), "exit with 1": then(partial(sys.exit, 1))},
    "app context": ENDINGS,
}


# Where a program runs. Each function returns how the context ended.

_running = []


def run_the_program():
    return _running[-1]() or ""


app.add_url_rule("/", view_func=run_the_program)
app.register_error_handler(LoginRequired, lambda error: redirect("/login"))
app.cli.command("program")(run_the_program)
program_job = jobs.task("program", queue="programs", max_attempts=2, backoff=3_600)(run_the_program)


def in_a_request():
    return app.test_client().get("/").status_code


def in_a_job():
    with app.app_context():
        jobs.dispatch(program_job())
        return type(jobs.work_one("programs").settlement).__name__


def in_a_command():
    return app.test_cli_runner().invoke(args="program").exit_code


def in_an_app_context():
    with app.app_context():
        run_the_program()
    return "returned"


CONTEXTS = {"request": in_a_request, "job": in_a_job, "command": in_a_command, "app context": in_an_app_context}


# The full product of the four tables takes too long. Each pair of tables is combined in full, with these values for the
# other two.
TYPICAL = {
    "context": ["request"],
    "dispatch": ["after_the_statement"],
    "statement": ["UPDATE", "SELECT FOR UPDATE"],
    "ending": ["commit", "nothing"],
}


def is_selected(program):
    return "JOBS_ALL_PROGRAMS" in os.environ or sum(name in TYPICAL[part] for part, name in program.items()) >= 2


def run_programs():
    """Yield each program and its result."""
    with app.app_context():
        engine, driver = db.engine, jobs.driver()
    if engine.name in CREATE_FUNCTION:
        with engine.begin() as connection:
            connection.exec_driver_sql(CREATE_FUNCTION[engine.name])
    restore_items(engine)
    statements = STATEMENTS[engine.name]
    for context, endings in ENDINGS_BY_CONTEXT.items():
        for dispatch, statement, ending in product(DISPATCHES, statements, endings):
            program = {"context": context, "dispatch": dispatch.__name__, "statement": statement, "ending": ending}
            if is_selected(program):
                result = run(CONTEXTS[context], partial(dispatch, statements[statement]), endings[ending])
                yield program, {**result, "jobs": driver.clear("default"), "is_changed": restore_items(engine)}


def run(context, dispatch, ending):
    """Return the status that the dispatch had at first, the error that the program saw, and how its context ended."""
    result = {"status": None, "error": None, "end": "raised"}

    def work():
        result["status"] = dispatch().status.value

    def program():
        try:
            return ending(work)
        except Exception as error:
            result["error"] = type(error).__name__
            raise

    _running[:] = [program]
    with suppress(Exception):  # an app context and its teardown functions pass errors on
        result["end"] = context()
    return result


def restore_items(engine):
    """Restore the table, and return whether it had changed."""
    with engine.begin() as connection:
        if connection.execute(sa.select(Item.id, Item.stock)).all() == ITEMS:
            return False
        connection.execute(sa.delete(Item))
        connection.execute(sa.insert(Item).values(ITEMS))
    return True
