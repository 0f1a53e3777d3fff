"""A state machine that combines job features with transactions and operator commands, on every store.

After each step the store must hold exactly the jobs that the model predicts. So no job is lost or in two states, and
each link and callback is stored once, when it is due. Every pop must return a job that the model allows to run.
"""

import itertools
from collections import Counter
from contextlib import ExitStack, closing

import pytest
import time_machine
from hypothesis import HealthCheck, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from flask_jobs import Job, Limit, RateLimited, Status, clock, current_job
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import Ack
from flask_jobs.driver.stored import State
from flask_jobs.execution.inline import InlineWorker
from flask_jobs.execution.processor import HeldJob
from flask_jobs.execution.runtime import WorkerRuntime
from flask_jobs.registry.options import WorkerDefaults
from flask_jobs.testing.contract.support import pop
from tests.contract.model import Model, ModelBatch, Traits
from tests.support.apps import Order
from tests.support.databases import MARIADB, POSTGRESQL, empty
from tests.support.servers import delete_keys, own_prefix, plain_client, required_redis

QUEUES = ("default", "callbacks")
LEASE, WINDOW, DELAY = 90, 100, 5

traits = st.builds(
    Traits,
    unique=st.sampled_from([None, None, "until_finished", "until_processing"]),
    partition=st.sampled_from(["a", None, "b"]),
    stops=st.booleans(),
    is_limited=st.sampled_from([False, False, True]),
)
outcomes = st.sampled_from(["done", "failed", "released"])
delays = st.sampled_from([0, DELAY])
picks = st.integers(0, 7)


class Probe(Job):
    """Takes its outcome from `script`, which is empty afterwards if `handle()` ran."""

    max_attempts = 1_000

    def __init__(self, number, partition, is_limited):
        self.number, self.partition, self.is_limited = number, partition, is_limited

    def partition_key(self):
        return self.partition

    def middleware(self):
        return [RateLimited("probe")] if self.is_limited else []

    def handle(self):
        match script.pop():
            case "failed":
                current_job.fail("as scripted")
            case "released":
                current_job.release(DELAY)


class UntilFinished(Probe):
    unique = "until_finished"


class UntilProcessing(Probe):
    unique = "until_processing"


CLASSES = {None: Probe, "until_finished": UntilFinished, "until_processing": UntilProcessing}
script = []


def build_job(job):
    probe = CLASSES[job.traits.unique](job.number, job.traits.partition, job.traits.is_limited)
    probe.queue, probe.partition_stops = job.queue, job.traits.stops
    return probe


def choose(options, pick):
    return options[pick % len(options)]


class FeaturesMachine(RuleBasedStateMachine):
    def __init__(self, shop, clear_store, advance):
        super().__init__()
        shop.jobs.close()  # a driver remembers whether ready or delayed jobs are next, which would change a replay
        clear_store()
        advance(WINDOW - clock.now() % WINDOW)
        self.shop, self.jobs, self.driver, self.advance = shop, shop.jobs, shop.driver(), advance
        name = shop.state.connections.settings(None).name
        self.worker = InlineWorker(WorkerRuntime(self.driver, WorkerDefaults(timeout=None)), shop.state.executor(name))
        self.model = Model()
        self.ids, self.reservations, self.expired = {}, {}, {}
        self.batches, self.on_commit, self.deferred_keys = [], [], set()
        self.limited_starts = Counter()
        self.jobs_by_id, self.checked_outcomes = {}, {}

    def teardown(self):
        self.shop.session.rollback()

    def job_of(self, stored):
        return self.model.jobs[self.shop.state.serializer.decode(stored.envelope).number]

    def command(self, line, exit_codes=(0,)):
        result = self.shop.app.test_cli_runner().invoke(jobs_cli, line, catch_exceptions=False)
        assert result.exit_code in exit_codes, result.output

    def options(self, deferred):
        if deferred:
            self.shop.session.add(Order())  # not flushed, so that other connections can still write on SQLite
        return {"after_commit": deferred}

    def apply(self, change, deferred):
        if deferred:
            self.on_commit.append(change)
        else:
            change()

    def expect_push(self, job, result, delay, deferred):
        def push():
            assert result.status is (Status.PUSHED if self.model.push(job, delay) else Status.DUPLICATE)

        key = job.traits.unique
        if deferred and not result:
            assert key in self.deferred_keys or (key == "until_finished" and key in self.model.holders)
            return
        if deferred and key:
            self.deferred_keys.add(key)
        self.apply(push, deferred)

    @initialize(backlog=st.lists(traits, min_size=3, max_size=5), outcome=outcomes)
    def start_with_a_backlog(self, backlog, outcome):
        for each in backlog:
            self.dispatch(each, 0, False)
        self.work([outcome])

    @rule(traits=traits, delay=delays, deferred=st.booleans())
    def dispatch(self, traits, delay, deferred):
        job, delay = self.model.plan(traits), 0 if traits.partition else delay
        self.expect_push(
            job, self.jobs.dispatch(build_job(job), delay=delay, **self.options(deferred)), delay, deferred
        )

    @rule(all_traits=st.lists(traits, min_size=1, max_size=3), deferred=st.booleans())
    def chain(self, all_traits, deferred):
        links, catch = [self.model.plan(each) for each in all_traits], self.model.plan_callback()
        for link, following in itertools.pairwise([*links, None]):
            link.next_link, link.catch = following, catch
        result = self.jobs.chain(list(map(build_job, links)), catch=build_job(catch), **self.options(deferred))
        self.expect_push(links[0], result, 0, deferred)

    @rule(all_traits=st.lists(traits, max_size=3), allow_failures=st.booleans(), deferred=st.booleans())
    def batch(self, all_traits, allow_failures, deferred):
        then, catch, finally_ = (self.model.plan_callback() for _ in range(3))
        batch = ModelBatch([self.model.plan(each) for each in all_traits], then, finally_, allow_failures)
        for job in batch.members:
            job.batch, job.catch = batch, catch
        options = {
            "then": build_job(then),
            "catch": build_job(catch),
            "finally_": build_job(finally_),
            **self.options(deferred),
        }
        result = self.jobs.batch(map(build_job, batch.members), allow_failures=allow_failures, **options)
        self.apply(lambda: self.model.push_batch(batch), deferred)
        self.apply(lambda: self.batches.append((batch, result)), deferred)

    @precondition(lambda self: self.on_commit)
    @rule(commits=st.sampled_from([True, True, False]))
    def end_transaction(self, commits):
        if commits:
            self.shop.session.commit()
            for change in self.on_commit:
                change()
        else:
            self.shop.session.rollback()
        self.on_commit, self.deferred_keys = [], set()

    @rule()
    def reserve(self):
        runnable, reservations = self.model.runnable(), pop(self.driver, *QUEUES).reservations
        assert bool(reservations) == bool(runnable)
        for reservation in reservations:
            job = self.job_of(reservation)
            assert job in runnable
            self.jobs_by_id[reservation.envelope.id] = job
            job.state, self.reservations[job] = "running", reservation
            if job in self.expired:
                assert self.driver.settle([Ack(self.expired.pop(job))]).stale

    @precondition(lambda self: self.reservations)
    @rule(pick=picks, outcome=outcomes)
    def run(self, pick, outcome):
        job, script[:] = choose(list(self.reservations), pick), [outcome]
        reservation = self.reservations.pop(job)
        assert not self.worker.settle(self.worker.processor.run(HeldJob(reservation))).stale
        if not script:
            self.expect_outcome(job, outcome)
        elif blocked := self.driver.find(reservation.envelope.id):
            assert job.traits.is_limited
            job.state, job.due = "queued", blocked.due
        else:
            assert job.batch.is_cancelled
            self.model.end(job, "removed", "skipped")

    def expect_outcome(self, job, outcome):
        self.limited_starts[clock.now() // WINDOW] += job.traits.is_limited
        assert max(self.limited_starts.values()) <= 1
        if job.traits.unique == "until_processing":
            self.model.release_key(job)
        if outcome == "released":
            job.state, job.due = "queued", clock.now() + DELAY
        else:
            self.model.end(job, outcome, "succeeded" if outcome == "done" else "failed")

    @rule(outcomes=st.lists(outcomes, min_size=1, max_size=4))
    def work(self, outcomes):
        for outcome in outcomes:
            self.reserve()
            if self.reservations:
                self.run(-1, outcome)

    @rule(seconds=st.sampled_from([DELAY + 2, LEASE + 17]))
    def pass_time(self, seconds):
        self.advance(seconds)
        for job, reservation in list(self.reservations.items()):
            if reservation.now + LEASE <= clock.now():
                job.state, self.expired[job] = "queued", self.reservations.pop(job)

    @precondition(lambda self: self.model.in_state("queued", "running"))
    @rule(pick=picks, deferred=st.booleans())
    def cancel(self, pick, deferred):
        def remove():
            assert bool(result) == (job.state == "queued" and self.ids[job] == result.id)
            if result:
                self.model.end(job, "removed", "cancelled")

        job = choose(self.model.in_state("queued", "running"), pick)
        # Whether a key that is freed later in the transaction admits an `until_processing` job depends on the store.
        deferred = deferred and "until_processing" not in self.deferred_keys
        result = self.jobs.cancel(self.ids[job], **self.options(deferred))
        self.apply(remove, deferred and bool(result))

    @precondition(lambda self: self.batches)
    @rule(pick=picks)
    def cancel_batch(self, pick):
        batch, stored = choose(self.batches, pick)
        assert stored.cancel() == (not batch.is_finished and not batch.is_cancelled)
        batch.is_cancelled |= not batch.is_finished

    @precondition(lambda self: self.model.failed)
    @rule(pick=picks)
    def retry(self, pick):
        job = choose(self.model.failed, pick)
        self.command(f"retry {self.ids[job]}", exit_codes=[0 if self.model.push(job) else 1])

    @precondition(lambda self: self.model.failed)
    @rule()
    def retry_all(self):
        self.command("retry --all", exit_codes=(0, 1))
        for job in list(self.model.failed):
            self.model.push(job)

    @precondition(lambda self: self.model.failed)
    @rule(pick=picks, everything=st.booleans())
    def forget(self, pick, everything):
        job = choose(self.model.failed, pick)
        self.command("flush --force" if everything else f"forget {self.ids[job]} --force")
        for forgotten in list(self.model.failed) if everything else [job]:
            self.model.end(forgotten, "flushed" if everything else "removed", "forgotten")

    @rule()
    def prune(self):
        self.command("prune --hours 0 --force")
        for job in list(self.model.failed):
            if not self.model.stops_partition(job):
                self.model.end(job, "flushed", "forgotten")

    @rule(paused=st.booleans())
    def pause_or_resume(self, paused):
        self.model.is_paused = paused and not self.model.is_paused
        self.command("pause default" if self.model.is_paused else "resume default", exit_codes=(0, 1))

    @precondition(lambda self: len(self.model.in_state("queued")) > 4)
    @rule()
    def clear(self):
        self.command("clear default --force")
        for job in self.model.in_state("queued"):
            if job.queue == "default":
                self.model.end(job, "removed", "cancelled")

    @invariant()
    def each_job_is_in_exactly_the_predicted_state(self):
        listed = [job for queue in QUEUES for job in self.driver.jobs(queue, limit=500)]
        found = [(job, "running" if job.state is State.RESERVED else "queued") for job in listed]
        found += [(job, "failed") for job in self.driver.failed(limit=500)]
        states = []
        for stored, state in found:
            job = self.job_of(stored)
            self.ids[job] = stored.envelope.id
            self.jobs_by_id[stored.envelope.id] = job
            states.append((job.number, state))
        assert sorted(states) == [(job.number, job.state) for job in self.model.in_state("queued", "running", "failed")]

    @invariant()
    def each_id_of_a_job_has_the_predicted_outcome(self):
        for job_id, job in self.jobs_by_id.items():
            if self.checked_outcomes.get(job_id) != (job.state, job.outcome):
                assert self.jobs.find_job(job_id).outcome == job.outcome
                self.checked_outcomes[job_id] = job.state, job.outcome


VARIANTS = [pytest.param(name, marks=pytest.mark.ci) for name in ("sqlite", "redis")]
SLOW = [pytest.param(name, marks=pytest.mark.release) for name in ("postgresql", "mariadb")]


@pytest.fixture(params=["memory", *VARIANTS, *SLOW])
def store(request, open_shop):
    """A shop whose default connection is the store and uses the local clock, and a function that empties the store."""
    with ExitStack() as stack:
        if request.param == "memory":
            shop = open_shop(TESTING=True, JOBS_DEFAULT="fake")
            yield shop, lambda: shop.driver().reset()
        elif request.param == "redis":
            url = required_redis()
            prefix, client = stack.enter_context(own_prefix(url)), stack.enter_context(closing(plain_client(url)))
            connections = {"redis": {"url": url, "prefix": prefix}}
            shop = open_shop(TESTING=True, JOBS_DEFAULT="redis", JOBS_CONNECTIONS=connections)
            yield shop, lambda: delete_keys(client, prefix)
        else:
            server = {"postgresql": POSTGRESQL, "mariadb": MARIADB}.get(request.param)
            url = server and request.getfixturevalue("databases").url(server).render_as_string(False)
            shop = open_shop(TESTING=True, url=url)
            yield shop, lambda: empty(shop.driver().engine)


@pytest.mark.parametrize("examples", [15, pytest.param(200, marks=pytest.mark.volume)])
@pytest.mark.timeout(1800)
def test_the_guarantees_hold_when_features_are_combined(store, examples, pytestconfig):
    shop, clear_store = store
    shop.jobs.limiter("probe", lambda job: Limit.every(WINDOW))
    for name, cls in CLASSES.items():
        shop.jobs.register(name or "probe")(cls)

    with shop.context(), time_machine.travel(int(clock.now()), tick=False) as traveller:

        @seed(int(pytestconfig.getoption("--hypothesis-seed") or 0))
        def machine():
            return FeaturesMachine(shop, clear_store, traveller.shift)

        limits = settings(max_examples=examples, stateful_step_count=40, suppress_health_check=list(HealthCheck))
        run_state_machine_as_test(machine, settings=limits)
