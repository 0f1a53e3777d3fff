"""Run one scenario on every connection and compare the results. The differences listed here are documented."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import make_transient_to_detached

from flask_jobs import (
    Job,
    current_job,
    job_discarded,
    job_dispatched,
    job_failed,
    job_processed,
    job_processing,
    job_released,
)
from tests.support.apps import Draft, InProcessShop, Note, Order, Ship, Tidy, note
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.servers import own_prefix, required_redis

SERVERS = {"postgresql": POSTGRESQL, "mariadb": MARIADB}
SIGNALS = (job_discarded, job_dispatched, job_failed, job_processed, job_processing, job_released)


class Write(Job):
    """Writes a row, then raises in its first `failures` attempts."""

    backoff = 0

    def __init__(self, state: str, failures: int = 0) -> None:
        self.state = state
        self.failures = failures

    def handle(self) -> None:
        note(f"{self.state} {current_job.attempt}")
        order = Order(state=f"{self.state} {current_job.attempt}")
        session = SESSIONS[-1]
        session.add(order)
        session.flush()
        if current_job.attempt <= self.failures:
            raise ValueError(self.state)
        session.commit()

    def failed(self, error: BaseException) -> None:
        note(f"{self.state} failed with {type(error).__name__}")


class ReleasesOnce(Job):
    """Releases itself once."""

    def handle(self) -> None:
        note(f"again {current_job.attempt}")
        if current_job.attempt == 1:
            current_job.release()


class UniqueWord(Job):
    """Is unique by `word`."""

    unique = True

    def __init__(self, word: str) -> None:
        self.word = word

    def unique_id(self) -> str:
        return self.word

    def handle(self) -> None:
        note(f"alone {self.word}")


SESSIONS: list[Any] = []


@dataclass(frozen=True)
class Send:
    """Dispatches to one connection."""

    shop: InProcessShop
    connection: str

    def __call__(self, *jobs: Job) -> None:
        self.shop.jobs.dispatch_many(jobs, connection=self.connection)

    def chain(self, jobs: Sequence[Job], **options: Any) -> None:
        self.shop.jobs.chain(jobs, connection=self.connection, **options)

    def batch(self, jobs: Sequence[Job], **options: Any) -> None:
        self.shop.jobs.batch(jobs, connection=self.connection, **options)


@dataclass(frozen=True)
class Outcome:
    """The observable effects of one step."""

    ledger: tuple[str, ...]
    signals: tuple[tuple[str, str, int], ...]
    rows: tuple[str, ...]
    error: str | None

    def without_error(self) -> tuple[object, ...]:
        return self.ledger, self.signals, self.rows


def detached(cls: type[Any]) -> Any:
    """Return a detached instance whose row does not exist."""
    row = cls(id=4_711)
    make_transient_to_detached(row)
    return row


def commit(shop: InProcessShop, send: Send) -> None:
    shop.session.add(Order(state="route"))
    send(Write("first"), Write("second"))
    shop.session.commit()


def rollback(shop: InProcessShop, send: Send) -> None:
    shop.session.add(Order(state="route"))
    send(Write("first"), Write("second"))
    shop.session.rollback()


def failure(shop: InProcessShop, send: Send) -> None:
    job = Write("bad", failures=1)
    job.max_attempts = 1
    send(Write("before"), job, Write("behind"))


def failure_after_commit(shop: InProcessShop, send: Send) -> None:
    job = Write("bad", failures=1)
    job.max_attempts = 1
    shop.session.add(Order(state="route"))
    send(job, Write("behind"))
    shop.session.commit()


def missing(shop: InProcessShop, send: Send) -> None:
    send(Ship(detached(Order)))


def missing_quietly(shop: InProcessShop, send: Send) -> None:
    send(Tidy(detached(Draft)))


def model(shop: InProcessShop, send: Send) -> None:
    send(Ship(shop.add_order("fresh")))


def retries(shop: InProcessShop, send: Send) -> None:
    send(Write("flaky", failures=2))


def exhausted(shop: InProcessShop, send: Send) -> None:
    send(Write("hopeless", failures=9))


def release(shop: InProcessShop, send: Send) -> None:
    send(ReleasesOnce())


def chain(shop: InProcessShop, send: Send) -> None:
    send.chain([Write("1"), Write("2"), once(Write("3", failures=1)), Write("4")], catch=Note("sorry"))


def chain_to_the_end(shop: InProcessShop, send: Send) -> None:
    shop.session.add(Order(state="route"))
    send.chain([Write("1"), Ship(shop.add_order("fresh")), Note("3")], catch=Note("sorry"))
    shop.session.commit()


def batch(shop: InProcessShop, send: Send) -> None:
    members = [Write("1"), once(Write("2", failures=1)), Write("3"), Write("4"), Write("5")]
    send.batch(members, then=Note("then"), catch=Note("catch"), finally_=Note("finally"))


def batch_with_failures(shop: InProcessShop, send: Send) -> None:
    members = [Write("1"), once(Write("2", failures=1)), Write("3"), Tidy(detached(Draft)), Write("5")]
    send.batch(members, allow_failures=True, then=Note("then"), catch=Note("catch"), finally_=Note("finally"))


def unique(shop: InProcessShop, send: Send) -> None:
    send(UniqueWord("a"), UniqueWord("a"), UniqueWord("b"))


def once(job: Write) -> Write:
    """Limit the job to a single attempt."""
    job.max_attempts = 1
    return job


def note_only(shop: InProcessShop, send: Send) -> None:
    send(Note("child"))


SCENARIO = (
    commit,
    rollback,
    failure,
    failure_after_commit,
    missing,
    missing_quietly,
    model,
    retries,
    exhausted,
    release,
    note_only,
    chain,
    chain_to_the_end,
    batch,
    batch_with_failures,
    unique,
)
ERRORS = {
    "failure": "ValueError",
    "failure_after_commit": "ValueError",
    "missing": "ModelNotFound",
    "retries": "ValueError",
    "exhausted": "ValueError",
    "chain": "ValueError",
    "batch": "ValueError",
    "batch_with_failures": "ValueError",
}
"""Steps whose error propagates to the caller of a sync dispatch. No other connection propagates errors."""

NOT_RETRIED = {
    "retries": (("flaky 1", "flaky failed with ValueError"), ("job-dispatched", "job-processing", "job-failed")),
    "exhausted": (
        ("hopeless 1", "hopeless failed with ValueError"),
        ("job-dispatched", "job-processing", "job-failed"),
    ),
    "release": (("again 1",), ("job-dispatched", "job-processing", "job-released")),
}
"""Steps that would retry a job, and the expected result with sync, which runs each job only once."""


def run_steps(shop: InProcessShop, connection: str) -> Mapping[str, Outcome]:
    """Run each step of the scenario on a connection, and return the outcomes."""
    for name, cls in {"write": Write, "again": ReleasesOnce, "alone": UniqueWord}.items():
        shop.jobs.register(name)(cls)
    return {step.__name__: run_step(shop, connection, step) for step in SCENARIO}


def run_step(shop: InProcessShop, connection: str, step: Callable[..., None]) -> Outcome:
    received: list[tuple[str, str, int]] = []
    error: str | None = None
    before = len(shop.noted), len(rows(shop))
    with ExitStack() as stack:
        for signal in SIGNALS:
            stack.enter_context(signal.connected_to(receiver(received, signal.name), shop.app))
        stack.enter_context(shop.context())
        SESSIONS.append(shop.session)
        stack.callback(SESSIONS.pop)
        queue = stack.enter_context(shop.jobs.fake()) if connection == "fake" else None
        target = "database" if connection == "fake" else connection
        try:
            step(shop, Send(shop, target))
        except Exception as raised:  # recorded in the outcome
            error = type(raised).__name__
        if queue is not None:
            queue.drain()
        elif connection != "sync":
            shop.work(connection)
    return Outcome(tuple(shop.noted[before[0] :]), tuple(received), tuple(rows(shop)[before[1] :]), error)


def receiver(received: list[tuple[str, str, int]], name: str) -> Callable[..., None]:
    return lambda sender, **fields: received.append((name, fields["job_name"], fields["attempt"]))


def rows(shop: InProcessShop) -> list[str]:
    with shop.engine.connect() as connection:
        return list(connection.execute(sa.text("SELECT state FROM orders ORDER BY id")).scalars())


@pytest.fixture
def run_scenario(
    open_shop: Callable[..., InProcessShop], request: pytest.FixtureRequest
) -> Iterator[Callable[[str], Mapping[str, Outcome]]]:
    with ExitStack() as stack:

        def run_on(target: str) -> Mapping[str, Outcome]:
            if target in SERVERS:
                url = request.getfixturevalue("databases").url(SERVERS[target]).render_as_string(False)
                shop = open_shop(url=url)
                return run_steps(shop, "database")
            if target == "redis":
                prefix = stack.enter_context(own_prefix(required_redis()))
                return run_steps(
                    open_shop(JOBS_CONNECTIONS={"redis": {"url": required_redis(), "prefix": prefix}}), "redis"
                )
            return run_steps(open_shop(), target)

        yield run_on


def test_the_database_driver_produces_the_expected_outcomes(
    run_scenario: Callable[[str], Mapping[str, Outcome]],
) -> None:
    outcomes = run_scenario("database")

    assert outcomes["commit"].ledger == ("first 1", "second 1")
    assert outcomes["commit"].rows == ("route", "first 1", "second 1")
    assert outcomes["rollback"].rows == outcomes["rollback"].ledger == ()
    assert outcomes["failure"].ledger == ("before 1", "bad 1", "bad failed with ValueError", "behind 1")
    assert outcomes["failure"].rows == ("before 1", "behind 1")
    assert outcomes["missing"].signals == (("job-dispatched", "ship", 0), ("job-failed", "ship", 1))
    assert outcomes["missing_quietly"].signals == (("job-dispatched", "tidy", 0), ("job-processed", "tidy", 1))
    assert outcomes["model"].ledger == ("ship fresh",)
    assert outcomes["retries"].ledger == ("flaky 1", "flaky 2", "flaky 3")
    assert outcomes["exhausted"].ledger[-1] == "hopeless failed with ValueError"
    assert outcomes["release"].ledger == ("again 1", "again 2")
    assert outcomes["chain"].ledger == ("1 1", "2 1", "3 1", "3 failed with ValueError", "sorry")
    assert outcomes["chain"].rows == ("1 1", "2 1")
    assert outcomes["chain_to_the_end"].ledger == ("1 1", "ship fresh", "3")
    assert outcomes["batch"].ledger == ("1 1", "2 1", "2 failed with ValueError", "catch", "finally")
    assert outcomes["batch_with_failures"].rows == ("1 1", "3 1", "5 1")
    assert outcomes["batch_with_failures"].ledger[-2:] == ("catch", "finally")
    assert outcomes["unique"].ledger == ("alone a", "alone b")
    assert {step.error for step in outcomes.values()} == {None}


@pytest.mark.parametrize("target", ["redis", "postgresql", "mariadb"])
def test_every_store_behaves_like_the_database_driver(
    run_scenario: Callable[[str], Mapping[str, Outcome]], target: str
) -> None:
    actual, expected = run_scenario(target), run_scenario("database")

    for name, step in expected.items():
        assert actual[name] == step, name


def test_the_drained_fake_behaves_like_the_database_driver(
    run_scenario: Callable[[str], Mapping[str, Outcome]],
) -> None:
    assert run_scenario("fake") == run_scenario("database")


def test_the_sync_driver_behaves_like_the_database_except_for_errors_and_retries(
    run_scenario: Callable[[str], Mapping[str, Outcome]],
) -> None:
    sync, database = run_scenario("sync"), run_scenario("database")

    assert {name: step.error for name, step in sync.items() if step.error} == ERRORS
    for name, step in sync.items():
        if name in NOT_RETRIED:
            ledger, signals = NOT_RETRIED[name]
            assert (step.ledger, tuple(signal for signal, *_ in step.signals)) == (ledger, signals)
        else:
            assert step.without_error() == database[name].without_error(), name
