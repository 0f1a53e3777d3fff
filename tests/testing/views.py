"""Ordinary views and jobs, each with the result that it has in production."""

from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal

import sqlalchemy as sa
from flask import abort, g, has_request_context

from flask_jobs import Skip, WithoutOverlapping, current_job
from tests.support.apps import Burst, Draft, Note, Order, Ship, Tidy, note


@dataclass
class View:
    """A view that takes these steps. `ran` is what its jobs note, and `differs` names a row of the manual's table."""

    steps: list
    ran: list
    status: int = 200
    config: dict = field(default_factory=dict)
    differs: dict = field(default_factory=dict)


def add(shop):
    g.order = Order()
    shop.session.add(g.order)


def flush(shop):
    shop.session.flush()


def commit(shop):
    shop.session.commit()


def rollback(shop):
    shop.session.rollback()


def close(shop):
    shop.session.close()


def read(shop):
    shop.session.scalars(sa.select(Order)).all()


def lock(shop):
    shop.session.scalars(sa.select(Order).with_for_update()).all()


def pay(shop):
    g.order.state = "paid"


def insert(shop):
    shop.session.execute(sa.text("INSERT INTO orders (state) VALUES ('raw')"))


def delete(shop):
    shop.session.delete(g.order)


def begin_savepoint(shop):
    g.savepoint = shop.session.begin_nested()


def undo_savepoint(shop):
    g.savepoint.rollback()


def reject(shop):
    abort(409)


def crash(shop):
    raise RuntimeError("crash")


def ship(shop):
    shop.jobs.dispatch(Ship(g.order))


def tidy_deleted_draft(shop):
    shop.session.add(draft := Draft())
    shop.session.flush()
    shop.jobs.dispatch(Tidy(draft))
    shop.session.delete(draft)


def cancel(shop):
    shop.jobs.cancel(g.sent)


def run_now(shop):
    shop.jobs.run_now(g.sent)


def send(word="a", **options):
    return dispatch(Note(word), **options)


def dispatch(job, **options):
    return lambda shop: setattr(g, "sent", shop.jobs.dispatch(job, **options))


def call(method, *jobs, **options):
    return lambda shop: getattr(shop.jobs, method)(jobs, **options)


def say(word):
    return lambda shop: note(word() if callable(word) else word)


def in_job(*steps, times=1, **options):
    """Dispatch a job that takes these steps."""

    def step(shop):
        task = shop.jobs.task("steps", **options)(lambda: [each(shop) for each in steps])
        for _ in range(times):
            shop.jobs.dispatch(task())

    return step


def echo(value):
    return lambda shop: shop.jobs.dispatch(shop.jobs.task("echo")(lambda value: note(repr(value)))(value))


def release_once(shop):
    if current_job.attempt == 1:
        current_job.release()


A, B, C = map(Note, "abc")
ID = "01900000-0000-7000-8000-000000000001"
FAILS = ["x", "x", "x", "x failed: ValueError"]
AT_ONCE, NO_RETRY = {"sync": "runs each job at once"}, {"sync": "makes one attempt"}
ONE_WRITER = dict.fromkeys(("redis", "sync"), "allows one writer")
STORE, RAISE = ({"JOBS_ON_MISSING_COMMIT": value} for value in ("store", "raise"))

VIEWS = {
    "one job": View([send()], ["a"]),
    "two jobs": View([send(), send("b")], ["a", "b"]),
    "many jobs": View([call("dispatch_many", A, B, C)], ["a", "b", "c"]),
    "after a read": View([read, send()], ["a"]),
    "after a lock": View([lock, send()], ["a"]),
    "before a write": View([send(), add, flush], ["a"]),
    "before the commit": View([add, flush, ship, commit], ["ship new"]),
    "after the commit": View([add, commit, ship], ["ship new"]),
    "change before the commit": View([add, flush, ship, pay, commit], ["ship paid"]),
    "change after the dispatch": View([add, commit, ship, pay, commit], ["ship paid"], differs=AT_ONCE),
    "row without a key": View([add, ship, commit], [], 500),
    "deleted row": View([add, commit, delete, commit, ship], [], 500),
    "optional row": View([tidy_deleted_draft, commit], []),
    "rollback": View([add, flush, ship, rollback], []),
    "second try": View([add, send(), rollback, add, send("b"), commit], ["b"]),
    "close": View([add, flush, ship, close], []),
    "savepoint": View([add, begin_savepoint, send(), commit], ["a"]),
    "undone savepoint": View([add, send(), begin_savepoint, send("b"), undo_savepoint, commit], ["a"]),
    "raw SQL": View([insert, send(), commit], ["a"]),
    "no commit": View([add, flush, ship], []),
    "no commit or flush": View([add, send()], []),
    "no commit after raw SQL": View([insert, send()], []),
    "no second commit": View([add, commit, pay, ship], []),
    "no commit for a chain": View([add, call("chain", A, B)], []),
    "no commit for a batch": View([add, call("batch", A, B)], []),
    "no commit for a cancellation": View([send(), add, cancel], ["a"]),
    "no commit, stored": View([add, commit, pay, ship], ["ship new"], config=STORE),
    "no commit, raised": View([add, send()], [], 500, config=RAISE),
    "no commit, deferred explicitly": View([read, send(after_commit=True)], []),
    "abort": View([add, flush, ship, reject], [], 409),
    "abort without changes": View([send(), reject], ["a"], 409),
    "crash": View([add, flush, ship, crash], [], 500),
    "crash after the commit": View([add, flush, ship, commit, crash], ["ship new"], 500),
    "immediate": View([add, send(after_commit=False), rollback], ["a"]),
    "immediate under the lock": View([add, flush, send(after_commit=False), commit], [], 500, differs=ONE_WRITER),
    "delay": View([send(delay=60)], [], differs=AT_ONCE),
    "run now": View([send(delay=60), run_now], ["a"]),
    "run now under the lock": View([send(delay=60), add, flush, run_now, commit], [], 500, differs=ONE_WRITER),
    "front": View([send(), send("b", front=True)], ["b", "a"], differs=AT_ONCE),
    "priority": View([send(), send("b", queue="high")], ["b", "a"], differs=AT_ONCE),
    "queue without a pool": View([send(queue="typo")], [], differs=AT_ONCE),
    "invalid queue": View([send(queue="a b")], [], 500),
    "cancel": View([send(), cancel], [], differs=AT_ONCE),
    "cancel before the commit": View([add, send(), cancel, commit], []),
    "same id": View([send(id=ID), send(id=ID)], ["a"], differs=AT_ONCE),
    "no secret key": View([send()], [], 500, config={"SECRET_KEY": None}, differs={"sync": "a missing `SECRET_KEY`"}),
    "typed arguments": View([echo((Decimal("1.50"), date.min))], ["(Decimal('1.50'), datetime.date(1, 1, 1))"]),
    "unsupported argument": View([send(object())], [], 500),
    "oversized argument": View([send("a" * 2**21)], [], 500),
    "chain": View([call("chain", A, B, C)], ["a", "b", "c"]),
    "failing chain": View([call("chain", Burst("x"), A, catch=C)], [*FAILS, "c"], differs=NO_RETRY),
    "batch": View([call("batch", A, B, then=C)], ["a", "b", "c"]),
    "empty batch": View([call("batch", then=C)], ["c"]),
    "retry": View([dispatch(Burst("x", times=1))], ["x", "x"], differs=NO_RETRY),
    "failure": View([dispatch(Burst("x"))], FAILS, differs=NO_RETRY),
    "release": View([in_job(release_once, say("a"))], ["a"], differs=NO_RETRY),
    "unique job": View([in_job(say("a"), unique=True, times=2)], ["a"], differs=AT_ONCE),
    "locked job": View([in_job(say("a"), middleware=[WithoutOverlapping()], times=2)], ["a", "a"]),
    "skipped job": View([in_job(say("a"), middleware=[Skip.when(True)])], []),
    "job that dispatches": View([in_job(add, flush, ship, commit)], ["ship new"]),
    "job without a commit": View([in_job(add, flush, ship)], []),
    "job that reads g": View([add, commit, in_job(say(lambda: "order" in g))], [False]),
    "job that reads the request": View([in_job(say(has_request_context))], [False]),
}
