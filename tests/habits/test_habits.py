"""Runs every habit in every kind of job and view. Its effects must occur as often as promised, or it must fail
visibly.
"""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import cache

import pytest
import sqlalchemy as sa
from flask import g

from flask_jobs import CheckpointError, JobsError, current_job
from tests.habits import kinds
from tests.habits.application import MAIL_JOB, Account, Setup, open_application
from tests.habits.habits import HABITS, Works, write_in_request_context
from tests.habits.kinds import KINDS, RESULT, VIEWS, Kind, Script
from tests.support.flask_versions import HAS_MERGED_CONTEXTS
from tests.support.pairwise import choose_pairwise
from tests.support.prefetching import is_read_directly

MAIN = Setup("sqlite")
OTHER_SESSIONS = [Setup("sqlite", "flask_sqlalchemy_lite"), Setup("sqlite", "scoped_session")]
ON_SERVERS = [Setup("postgresql"), Setup("mariadb"), Setup("redis")]
SETUPS = [MAIN, *OTHER_SESSIONS, *ON_SERVERS]
KINDS_FOR_OTHER_SESSIONS = ("plain", "step", "atomic", "forget_commit")


def case(setup, *values, marks=None):
    if marks is None:
        marks = [] if setup == MAIN else [pytest.mark.ci]
    return pytest.param(setup, *values, marks=marks, id="-".join(str(value) for value in (setup, *values) if value))


def list_factors(setup, habit, kind, disruption):
    """The habit, what ends its transaction, and its circumstances."""
    ending = kind.name if kind in VIEWS else (kind.has_checkpoints, kind.is_atomic, kind.waits)
    return str(habit), ending, (str(setup), disruption)


def cross(containers):
    """Return all combinations.

    `make test` runs each habit in the first kind, and each kind with the first habit. CI runs every combination on the
    first store that supports it, and a pairwise selection on the others.
    """
    combinations = [
        (setup, habit, kind, disruption)
        for setup in SETUPS
        for habit in HABITS
        for kind in containers
        for disruption in (None, *kind.disruptions)
        if habit.applies_to(setup) and kind.runs_on(setup) and kind.accepts(habit)
        if setup not in OTHER_SESSIONS or (kind.name in KINDS_FOR_OTHER_SESSIONS and disruption is None)
    ]
    first_setups = {}
    for setup, habit, kind, disruption in combinations:
        first_setups.setdefault((habit, kind, disruption), setup)
    pairwise = choose_pairwise({values: list_factors(*values) for values in combinations if values[0] in ON_SERVERS})

    def choose_marks(setup, habit, kind, disruption):
        if setup == MAIN and (habit == HABITS[0] or (kind == containers[0] and disruption is None)):
            return []
        is_repetition = setup in ON_SERVERS and setup != first_setups[habit, kind, disruption]
        if is_repetition and (setup, habit, kind, disruption) not in pairwise:
            return [pytest.mark.release]
        return [pytest.mark.ci]

    return [case(*values, marks=choose_marks(*values)) for values in combinations]


@pytest.fixture(scope="module")
def find_app(tmp_path_factory):
    """Share one app per setup, because creating it takes longer than a test."""
    with ExitStack() as stack:
        yield cache(lambda setup: stack.enter_context(open_application(setup, tmp_path_factory.mktemp("habits"))))


@dataclass(frozen=True)
class Observation:
    """How a job or request ended. `is_reported`: an ERROR record names the mail job."""

    runner: str
    error: BaseException | None
    dispatched: set[str]
    effects: Counter[str]
    is_reported: bool

    @property
    def summary(self):
        """What all runners must agree on. Counts are left out, because they depend on the timing of a crash."""
        return "failed" if self.error else (sorted(self.effects), self.is_reported)


def observe(app, caplog, *, runner, error):
    messages = [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]
    caplog.clear()
    is_reported = any(MAIL_JOB in message for message in messages)
    return Observation(runner, error, set(app.dispatched), app.take_effects(), is_reported)


def run_job(kind, script, *, runner, caplog):
    with script.app.flask.app_context():
        try:
            result = runner(kind, script)
        finally:
            seen = observe(script.app, caplog, runner=runner.__name__, error=None)
        if result.error is not None:
            result.assert_failed()
            return replace(seen, error=result.error)
        result.assert_done()
        assert not kind.keeps_result or result.value == RESULT
    return seen


def labels(*texts):
    return set(" ".join(texts).split())


def mails(effects):
    return {label for label in effects if label.startswith("mail")}


def must_succeed(habit, kind):
    return {
        Works.EVERYWHERE: True,
        Works.UNLESS_ATOMIC: not kind.is_atomic,
        Works.UNLESS_LIBRARY_COMMITS: not kind.has_checkpoints,
        Works.NOWHERE: False,
    }[habit.works]


def find_promised(habit, kind):
    """Return the effects that a success promises."""
    promised, pending = labels(habit.committed, habit.independent), labels(habit.pending, kind.effects)
    if kind.is_locked:
        promised.add("previous_holder")
    if kind.body is kinds.run_in_unmet_check:
        return promised | labels(kind.effects)
    if kind.has_checkpoints:
        return promised | pending | labels(habit.lost)
    has_only_read = pending == mails(pending) and not habit.lost and not habit.needs_commit
    if kind.body is kinds.commit or (kind.body is kinds.forget_commit and has_only_read):
        return promised | pending
    return promised


def check(seen, habit, kind, disruption):
    """Assert that the run kept its promises, or failed visibly where the habit may fail."""
    if seen.error is None:
        check_success(seen, habit, kind, disruption)
        return
    if must_succeed(habit, kind) or not isinstance(seen.error, (JobsError, *habit.raises)):
        raise AssertionError(f"Unexpected failure: {seen}") from seen.error
    if kind.is_atomic:
        assert set(seen.effects) <= labels(habit.independent), f"Partial writes: {seen}"


def check_success(seen, habit, kind, disruption):
    present, promised = set(seen.effects), find_promised(habit, kind)
    is_discarded = kind.body is kinds.run_in_unmet_check
    intended = promised if is_discarded else promised | labels(habit.pending, habit.lost, kind.effects)
    repeatable = set() if disruption != "crash" else labels(habit.independent) if kind.is_atomic else intended
    repeated = {label for label, count in seen.effects.items() if count > (2 if label in repeatable else 1)}
    rolled_back = labels(habit.pending, kind.effects) if kind.body is kinds.roll_back else set()
    dropped = (seen.dispatched & intended) - present - rolled_back

    assert not promised - present, f"Success with missing effects: {seen}"
    assert not present - intended, f"Discarded effects are present: {seen}"
    assert not repeated, f"Repeated effects: {seen}"
    assert seen.is_reported or not dropped, f"A job was dropped without an ERROR: {seen}"
    is_lost = is_discarded and mails(labels(habit.lost))
    assert dropped or is_lost or not seen.is_reported, f"An ERROR although no job was dropped: {seen}"


def check_all(observations, habit, kind, disruption):
    worker, *others = observations
    for seen in observations:
        check(seen, habit, kind, disruption)
    for seen in others:
        assert seen.summary == worker.summary, f"Disagreement: {seen} and {worker}"


def choose_runners(kind, disruption):
    if disruption is None:
        prefetching = [] if kind.is_atomic else [kinds.run_with_prefetched_rows]
        return [kinds.run_in_worker, *prefetching, kinds.run_in_fake, kinds.run_directly]
    if kind.body in (kinds.run_in_step, kinds.run_in_page) or kind.waits:  # `jobs.run` only disrupts at checkpoints
        return [kinds.run_in_worker, kinds.run_directly]
    return [kinds.run_in_worker]


@pytest.mark.parametrize(("setup", "habit", "kind", "disruption"), cross(KINDS))
def test_job_either_applies_all_side_effects_or_fails_visibly(find_app, caplog, setup, habit, kind, disruption):
    observations = [
        run_job(kind, Script(find_app(setup), habit.function, disruption), runner=runner, caplog=caplog)
        for runner in choose_runners(kind, disruption)
    ]

    check_all(observations, habit, kind, disruption)


@pytest.mark.parametrize(("setup", "habit", "kind", "disruption"), cross(VIEWS))
def test_a_request_stores_its_jobs_or_reports_their_loss(find_app, caplog, setup, habit, kind, disruption):
    if HAS_MERGED_CONTEXTS and habit.function is write_in_request_context:
        pytest.skip("From Flask 3.2 on, a request context within a view does not share the view's session.")
    app = find_app(setup)
    observations = [
        observe(app, caplog, runner=runner, error=kinds.post(kind, Script(app, habit.function), fake=runner == "fake"))
        for runner in ("worker", "fake")
    ]

    check_all(observations, habit, kind, disruption)


@pytest.mark.parametrize("setup", SETUPS, ids=str)
def test_the_runners_cover_both_ways_to_load_a_row(find_app, caplog, setup):
    seen = []
    for runner in (kinds.run_in_worker, kinds.run_in_fake):
        script = Script(find_app(setup), lambda app: seen.append(is_read_directly(g.account)))
        run_job(KINDS[0], script, runner=runner, caplog=caplog)

    assert seen == [True, False]


def checkpoint_while_streaming(script):
    cursor = current_job.cursor("accounts", start=0)
    for account in script.app.session.scalars(sa.select(Account).execution_options(yield_per=1)):
        script.function(cursor, account.id)


CHECKPOINTS = {
    "cursor": lambda cursor, number: cursor.commit(number),
    "step": lambda cursor, number: current_job.step(f"account {number}", int),
}
STREAMING = [
    Kind("streaming", checkpoint_while_streaming),
    Kind("atomic_streaming", checkpoint_while_streaming, is_atomic=True),
]


@pytest.mark.parametrize("checkpoint", CHECKPOINTS)
@pytest.mark.parametrize(
    ("setup", "kind"),
    [case(setup, kind) for setup in SETUPS for kind in STREAMING if kind.runs_on(setup)],
)
def test_a_checkpoint_is_rejected_while_a_streamed_result_is_open(find_app, caplog, setup, kind, checkpoint):
    errors = [
        run_job(kind, Script(find_app(setup), CHECKPOINTS[checkpoint]), runner=runner, caplog=caplog).error
        for runner in choose_runners(kind, None)
    ]

    assert {type(error) for error in errors} == {CheckpointError}
