"""The kinds of job that contain a habit, and the ways to run them. To add a kind, add an entry to `KINDS`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import wraps
from itertools import islice

import sqlalchemy as sa
from flask import g
from sqlalchemy.orm import make_transient_to_detached

from flask_jobs import Job, JobInterrupted, WithoutOverlapping, current_job
from tests.habits.application import Account
from tests.support.prefetching import PrefetchingWorker, prefetching_worker

RECEIPT = "mail_receipt"
RESULT = "the result"
CHECKPOINT = "habit"


class Script:
    """What one job or request does: `function`, and at most one "crash" or "yield".

    If `may_wait` is true, the job's next wait ends the attempt.
    """

    def __init__(self, app, function, disruption=None):
        self.app = app
        self.disruption = disruption
        self.function = function
        self.may_wait = True

    def disrupt(self, moment):
        """End the attempt if the disruption is due. The job restarts immediately, without using an attempt."""
        if self.disruption == moment:
            self.disruption = None
            raise JobInterrupted(moment)


def commit(script):
    forget_commit(script)
    script.app.session.commit()
    script.disrupt("crash")


def forget_commit(script):
    script.function(script.app)
    script.app.dispatch(RECEIPT)


def roll_back(script):
    forget_commit(script)
    script.app.session.rollback()


def leave_commit_to_library(script):
    script.function(script.app)
    script.disrupt("crash")


def run_in_step(script):
    # With `wraps`, step() sees the decorators of the habit.
    current_job.step(CHECKPOINT, wraps(script.function)(lambda: leave_commit_to_library(script)))
    script.disrupt("yield")
    current_job.step("last", script.app.write, "last")


def run_before_step(script):
    script.function(script.app)
    current_job.step("last", script.app.write, "last")


def run_in_check(script):
    def check():
        if script.may_wait:
            script.may_wait = False
            return False
        leave_commit_to_library(script)
        return True

    assert current_job.wait_until(CHECKPOINT, check, timeout=3600)
    script.disrupt("yield")
    current_job.step("last", script.app.write, "last")


def run_in_unmet_check(script):
    """Run the habit in the first check, which is rolled back. The job then yields, or else its wait times out."""

    def check():
        if script.function is None:
            return True
        function, script.function = script.function, None
        function(script.app)
        return False

    current_job.wait_until(CHECKPOINT, check, timeout=3600 if script.may_wait else 0)
    current_job.step("last", script.app.write, "last")


def run_after_wait(script):
    is_met, script.may_wait = not script.may_wait, False
    script.app.session.expire_on_commit = False  # some habits detach the job's row, and then read it
    assert current_job.wait_until("wait", lambda: is_met, timeout=3600)
    script.app.session.expire_on_commit = True
    run_in_step(script)


def run_in_page(script):
    cursor = current_job.cursor(CHECKPOINT, start=0)
    if cursor.value == 0:
        leave_commit_to_library(script)
        cursor.commit(1)
        script.disrupt("yield")
    if cursor.value == 1:
        script.app.write("last")
        cursor.commit(2)


@dataclass(frozen=True)
class Kind:
    """A job or view around a habit. `effects` are the labels that it adds to those of the habit."""

    name: str
    body: Callable
    effects: str = ""
    disruptions: tuple[str, ...] = ()
    is_atomic: bool = False
    is_locked: bool = False
    keeps_result: bool = False

    @property
    def has_checkpoints(self):
        return self.body not in (commit, forget_commit, roll_back)

    @property
    def waits(self):
        return self.body in (run_in_check, run_in_unmet_check, run_after_wait)

    def runs_on(self, setup):
        return not (self.is_atomic and setup.store == "redis")

    def accepts(self, habit):
        if self.body is run_in_unmet_check:
            return not habit.outlives_rollback
        return not (self.body is run_before_step and habit.has_effects)

    def __str__(self):
        return self.name


KINDS = [
    Kind("plain", commit, RECEIPT, ("crash",)),
    Kind("plain_without_commit", forget_commit, RECEIPT),
    Kind("locked", commit, RECEIPT, ("crash",), is_locked=True),
    Kind("result", commit, RECEIPT, ("crash",), keeps_result=True),
    Kind("step", run_in_step, "last", ("crash", "yield")),
    Kind("before_step", run_before_step, "last"),
    Kind("page", run_in_page, "last", ("crash", "yield")),
    Kind("atomic", leave_commit_to_library, "", ("crash",), is_atomic=True),
    Kind("atomic_step", run_in_step, "last", ("crash", "yield"), is_atomic=True),
    Kind("check", run_in_check, "last", ("crash", "yield")),
    Kind("unmet_check", run_in_unmet_check, "last"),
    Kind("after_wait", run_after_wait, "last", ("crash", "yield")),
    Kind("atomic_check", run_in_check, "last", ("crash", "yield"), is_atomic=True),
    Kind("atomic_unmet_check", run_in_unmet_check, "last", is_atomic=True),
    Kind("atomic_after_wait", run_after_wait, "last", ("crash", "yield"), is_atomic=True),
]
VIEWS = [Kind(body.__name__, body, RECEIPT) for body in (commit, forget_commit, roll_back)]


class PreviousHolder:
    """Middleware that changes the job's row after it was loaded, as the previous holder of its lock does."""

    def __init__(self, app):
        self._app = app

    def handle(self, job, call_next):
        with self._app.engine.begin() as connection:
            connection.execute(sa.update(Account).filter_by(id=1, notes="").values(notes="previous_holder"))
        call_next()


def build_job(kind, script):
    """Register a job class for the script in place of the previous one, and return an instance."""
    app = script.app

    @app.jobs.register(f"habits.{kind}")
    class HabitJob(Job):
        atomic = kind.is_atomic
        keep_result = 60 if kind.keeps_result else None
        max_attempts = 1

        def __init__(self, account):
            self.account = account

        def middleware(self):
            return [PreviousHolder(app), WithoutOverlapping(self.account.id)] if kind.is_locked else []

        def handle(self):
            g.account = self.account
            kind.body(script)
            return RESULT

    account = Account(id=1)
    make_transient_to_detached(account)  # a reference to the row, without a query
    return HabitJob(account)


def work(app):
    """Run the stored jobs, and return the result of each attempt."""
    worker = PrefetchingWorker(app.flask.extensions["flask_jobs"])
    return list(islice(iter(worker.work_one, None), 20))


def finish(kind, app, sent, earlier=()):
    """Run the stored jobs, wake the job if it waits, and return the result of its last attempt."""
    results = [*earlier, *work(app)]
    if kind.waits and app.jobs.run_now(sent):
        results += work(app)
    return [result for result in results if result.id == sent.id][-1]


def run_in_worker(kind, script):
    sent = script.app.jobs.dispatch(build_job(kind, script))
    return finish(kind, script.app, sent)


def run_with_prefetched_rows(kind, script):
    """Run the job behind one that loads its row for it. The first job's own row does not exist."""
    app = script.app

    @app.jobs.register("habits.first_of_fetch")
    class FirstOfFetch(Job):
        delete_when_missing = True

        def __init__(self, account):
            self.account = account

        def handle(self):
            raise AssertionError("the row does not exist")

    missing = Account(id=404)
    make_transient_to_detached(missing)
    _, sent = app.jobs.dispatch_many([FirstOfFetch(missing), build_job(kind, script)])
    with prefetching_worker(app.flask) as worker:
        results = worker.run_all()
    return finish(kind, app, sent, results)


def run_in_fake(kind, script):
    with script.app.jobs.fake() as queue:
        sent = script.app.jobs.dispatch(build_job(kind, script))
        return [result for result in queue.drain(travel=kind.waits) if result.id == sent.id][-1]


def run_directly(kind, script):
    """Use `jobs.run`, with its own simulation of the disruption. It cannot resume a job that waits."""
    script.may_wait = False
    disruption, script.disruption = script.disruption, None
    crash_at = CHECKPOINT if disruption == "crash" else None
    with script.app.jobs.fake() as queue:
        result = script.app.jobs.run(build_job(kind, script), resume=disruption == "yield", crash_at=crash_at)
        queue.drain()
    return result


def post(kind, script, *, fake):
    """Send a request to the view and run its jobs. Return the error that ended the request, or None."""
    app, error = script.app, None
    app.view = lambda: (kind.body(script) or "", 202)
    with ExitStack() as stack:
        with app.flask.app_context():  # ends before the request, which would otherwise share it and its session
            queue = stack.enter_context(app.jobs.fake()) if fake else None
        try:
            assert app.flask.test_client().post("/").status_code == 202
        except Exception as raised:  # the test decides which errors are acceptable
            error = raised
        with app.flask.app_context():
            queue.drain() if fake else work(app)
    return error
