from __future__ import annotations

import datetime as dt
from dataclasses import replace

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from flask_jobs.control import JobTimeout
from flask_jobs.driver import history
from flask_jobs.driver.envelope import (
    Ack,
    After,
    Counters,
    Entry,
    Event,
    Fail,
    Release,
    Reservation,
    Settlement,
    instant,
)
from flask_jobs.errors import MalformedEnvelope, MaxAttemptsExceeded, NewerVersion, UnknownJob, WorkerDied
from flask_jobs.execution import policy
from flask_jobs.execution.outcome import (
    Died,
    Done,
    Interrupted,
    NewerThanWorker,
    Outcome,
    Raised,
    Refused,
    Released,
    Skipped,
    TimedOut,
    UnknownJobName,
    Unretryable,
)
from flask_jobs.registry.options import JobOptions
from tests.support.in_memory.values import NOW, entries, options, reservation

BOOM = ValueError("boom")


def decide(
    held: Reservation, outcome: Outcome, job_options: JobOptions | None = None, *, now: float = NOW, jitter: float = 1.0
) -> Settlement:
    return policy.decide(held, outcome, job_options or options(), now=now, jitter=jitter)


def released(settlement: Settlement) -> Release:
    assert isinstance(settlement, Release)
    return settlement


def failed(settlement: Settlement) -> Fail:
    assert isinstance(settlement, Fail)
    return settlement


# Success


@pytest.mark.parametrize("outcome", [Done(), Skipped("by a middleware")])
def test_successful_or_skipped_job_is_acked(outcome: Outcome):
    held = reservation()

    assert decide(held, outcome) == Ack(held, skipped=isinstance(outcome, Skipped))


# Worker deaths

DIED = Died(WorkerDied("The worker process was ended by signal 9 (SIGKILL) while the job ran."))


def test_a_job_is_retried_immediately_after_one_worker_death_and_with_backoff_after_two():
    job_options = options(max_attempts=5, backoff=(30.0,))

    first = released(decide(reservation(attempts=1), DIED, job_options))
    second = released(decide(reservation(attempts=2, history=(first.entry,)), DIED, job_options))
    after_an_error = released(decide(reservation(attempts=2, history=entries(Event.ERROR, 1)), DIED, job_options))

    assert (first.due, first.counters.attempts) == (After(0), 1)
    assert second.due == After(30)
    assert after_an_error.due == After(0)


def test_a_job_is_retried_with_backoff_if_a_worker_death_follows_an_expired_lease():
    history = (Entry(Event.LEASE_EXPIRED, NOW, 1, "the lease expired"),)

    again = released(decide(reservation(attempts=2, history=history), DIED, options(backoff=(30.0,))))

    assert again.due == After(30)


DIED_WITH_OTHERS = replace(DIED, was_alone=False)


def test_a_death_among_other_jobs_is_refunded_only_once():
    first = released(decide(reservation(attempts=2), DIED_WITH_OTHERS, options(max_attempts=2)))
    second = decide(reservation(attempts=2, history=(first.entry,)), DIED_WITH_OTHERS, options(max_attempts=2))

    assert first.counters == Counters(attempts=1, interruptions=1)
    assert history.has_crashed([first.entry])
    assert isinstance(second, Fail)


def test_a_death_beyond_max_interruptions_uses_an_attempt():
    result = released(decide(reservation(attempts=1), DIED_WITH_OTHERS, options(max_interruptions=0)))

    assert result.counters == Counters(attempts=1)


@pytest.mark.parametrize(
    ("outcome", "is_suspect"),
    [
        (Raised(BOOM), False),
        (Released(0, "by itself", started=True), False),
        (Released(0, "by middleware", started=False), True),
        (Interrupted("shutdown"), True),
        (DIED, True),
    ],
)
def test_a_job_is_a_suspect_until_it_completes_an_attempt(outcome: Outcome, is_suspect: bool):
    held = reservation(attempts=1, history=entries(Event.WORKER_DIED, 1))

    result = released(policy.decide(held, outcome, options(), now=NOW, jitter=1, seconds=1))

    assert policy.is_suspect(replace(held, history=(*held.history, result.entry))) is is_suspect


def test_a_postponement_preserves_the_crash_once_the_history_is_trimmed():
    trimmed = (policy.postpone_suspect(reservation(attempts=1), delay=30, now=NOW).entry,)

    assert policy.is_suspect(reservation(history=trimmed))
    assert history.has_crashed(trimmed)


# Releases


def test_a_release_before_handle_counts_as_a_release_and_not_as_an_attempt():
    result = released(
        decide(reservation(attempts=1), Released(30, "rate limited", started=False), options(max_attempts=1))
    )

    assert result.counters == Counters(attempts=0, releases=1)
    assert result.due == After(30)
    assert result.entry == Entry(Event.RELEASED, NOW, 1, "rate limited", NOW + 30)


def test_release_from_handle_counts_as_an_attempt_and_not_as_a_release():
    result = released(decide(reservation(attempts=1), Released(30, "not yet", started=True)))

    assert result.counters == Counters(attempts=1, releases=0)


def test_release_from_handle_on_the_last_attempt_fails_the_job():
    result = failed(decide(reservation(attempts=3), Released(0, "not yet", started=True), options(max_attempts=3)))

    assert result.error.type.endswith("MaxAttemptsExceeded")
    assert "max_attempts is 3" in result.error.message
    assert result.entry == Entry(Event.RELEASED, NOW, 3, "not yet")


def test_a_release_can_be_configured_to_count_as_an_attempt_too():
    result = released(
        decide(reservation(attempts=1), Released(30, "busy", started=False, spends=True), options(max_attempts=2))
    )

    assert (result.counters.attempts, result.counters.releases) == (1, 1)


def test_release_that_uses_the_last_attempt_fails_the_job():
    result = failed(
        decide(reservation(attempts=2), Released(30, "busy", started=False, spends=True), options(max_attempts=2))
    )

    assert "it was released in its last attempt, and max_attempts is 2" in result.error.message


def test_exceeding_max_releases_fails_the_job_with_the_reason():
    job_options = options(max_releases=2)
    outcome = Released(1, "rate limited", started=False)

    within = decide(reservation(releases=1), outcome, job_options)
    beyond = failed(decide(reservation(releases=2), outcome, job_options))

    assert isinstance(within, Release)
    assert "released 3 times" in beyond.error.message
    assert "max_releases is 2" in beyond.error.message
    assert beyond.error.causes[-1] == "attempt 1 released: rate limited"


def test_release_counter_does_not_overflow_at_forty_thousand():
    result = released(decide(reservation(releases=40_000), Released(1, "rate limited", started=False)))

    assert result.counters.releases == 40_001


def test_a_release_that_would_end_after_the_deadline_fails_the_job():
    held = reservation(retry_until=NOW + 60)

    within = decide(held, Released(60, "rate limited", started=False))
    beyond = failed(decide(held, Released(61, "rate limited", started=False)))

    assert isinstance(within, Release)
    assert "deadline" in beyond.error.message


# Errors


def test_error_is_counted_recorded_and_retried():
    result = released(decide(reservation(), Raised(BOOM), options(backoff=(7.0,))))

    assert result.counters == Counters(attempts=1, errors=1)
    assert result.due == After(7)
    assert result.entry == Entry(Event.ERROR, NOW, 1, "ValueError: boom", NOW + 7)


def test_error_on_the_last_attempt_fails_the_job_with_the_original_error():
    result = failed(decide(reservation(attempts=3), Raised(BOOM), options(max_attempts=3)))

    assert (result.error.type, result.error.message) == ("ValueError", "boom")
    assert result.counters == Counters(attempts=3, errors=1)
    assert result.entry == Entry(Event.ERROR, NOW, 3, "ValueError: boom")


def test_max_exceptions_fails_the_job_before_its_attempts_are_exhausted():
    job_options = options(max_attempts=10, max_exceptions=2)

    assert isinstance(decide(reservation(attempts=5, errors=0), Raised(BOOM), job_options), Release)
    assert isinstance(decide(reservation(attempts=6, errors=1), Raised(BOOM), job_options), Fail)


def test_max_attempts_of_0_retries_forever():
    result = decide(reservation(attempts=5_000, errors=4_999), Raised(BOOM), options(max_attempts=0))

    assert isinstance(result, Release)


def test_deadline_and_explicit_max_attempts_both_apply():
    job_options = options(max_attempts=3, backoff=(1.0, 2.0, 4.0))
    deadline = NOW + 3600

    first = released(decide(reservation(attempts=1, retry_until=deadline), Raised(BOOM), job_options))
    second = released(decide(reservation(attempts=2, errors=1, retry_until=deadline), Raised(BOOM), job_options))
    third = failed(decide(reservation(attempts=3, errors=2, retry_until=deadline), Raised(BOOM), job_options))

    assert (first.due, second.due) == (After(1), After(2))
    assert third.error.type == "ValueError"


def test_a_deadline_without_max_attempts_overrides_the_default_attempt_limit():
    job_options = JobOptions(max_attempts=2, sets_attempts=False, backoff=(1.0,))

    result = decide(reservation(attempts=50, retry_until=NOW + 60), Raised(BOOM), job_options)

    assert isinstance(result, Release)


def test_a_job_fails_with_its_original_error_if_the_retry_would_start_after_the_deadline():
    job_options = options(max_attempts=10, backoff=(30.0,))

    within = decide(reservation(retry_until=NOW + 30), Raised(BOOM), job_options)
    beyond = failed(decide(reservation(retry_until=NOW + 29), Raised(BOOM), job_options))

    assert isinstance(within, Release)
    assert beyond.error.type == "ValueError"
    assert beyond.entry is not None
    assert "after the deadline" in beyond.entry.reason


def test_unprintable_error_still_fails_the_job():
    class Mute(Exception):
        def __str__(self) -> str:
            raise RuntimeError

    assert isinstance(decide(reservation(attempts=3), Raised(Mute())), Fail)


# Backoff


@pytest.mark.parametrize(("attempt", "pause"), [(1, 5), (2, 10), (3, 20), (4, 20), (99, 20)])
def test_backoff_list_is_indexed_by_attempt_and_repeats_its_last_value(attempt: int, pause: float):
    job_options = options(max_attempts=0, backoff=(5.0, 10.0, 20.0))

    assert released(decide(reservation(attempts=attempt), Raised(BOOM), job_options)).due == After(pause)


def test_fixed_backoff_has_no_jitter():
    job_options = options(backoff=(7200.0,))

    assert {released(decide(reservation(), Raised(BOOM), job_options, jitter=j / 10)).due for j in range(10)} == {
        After(7200)
    }


@pytest.mark.parametrize(("attempt", "longest"), [(1, 10), (2, 20), (3, 40), (6, 320), (7, 600), (5_000, 600)])
def test_default_backoff_doubles_up_to_its_cap_without_overflow(attempt: int, longest: float):
    assert policy.default_backoff(attempt, 1.0) == longest
    assert policy.default_backoff(attempt, 0.0) == longest / 4


def test_jitter_spreads_retries_over_more_than_half_the_interval():
    job_options = options()

    dues = [
        instant(released(decide(reservation(), Raised(BOOM), job_options, jitter=i / 200)).due, NOW) - NOW
        for i in range(200)
    ]

    assert max(dues) <= 10
    assert max(dues) - min(dues) > 5


def test_a_callable_backoff_receives_the_attempt_number():
    job_options = options(backoff=lambda attempt: attempt * 3)

    assert released(decide(reservation(attempts=2), Raised(BOOM), job_options)).due == After(6)


# Timeouts, interruptions and unretryable errors


def test_timeout_is_retried_like_an_error():
    result = released(decide(reservation(), TimedOut(1.5, JobTimeout()), options(backoff=(9.0,))))

    assert result.counters == Counters(attempts=1, errors=1)
    assert result.entry == Entry(Event.TIMED_OUT, NOW, 1, "reached its limit of 1.5 s", NOW + 9)


def test_a_timeout_fails_the_job_if_fail_on_timeout_is_set():
    result = failed(decide(reservation(), TimedOut(1, JobTimeout("slow")), options(fail_on_timeout=True)))

    assert result.error.type.endswith("JobTimeout")
    assert result.entry is not None
    assert result.entry.event is Event.TIMED_OUT


def test_an_interrupted_job_is_requeued_immediately_without_using_an_attempt():
    result = released(decide(reservation(attempts=3), Interrupted("a stop"), options(max_attempts=3)))

    assert result.counters == Counters(attempts=2, interruptions=1)
    assert result.due == After(0)
    assert result.entry.event is Event.INTERRUPTED


def test_a_job_fails_when_it_exceeds_max_interruptions():
    within = decide(reservation(interruptions=19), Interrupted("a stop"))
    beyond = failed(decide(reservation(interruptions=20), Interrupted("a stop")))

    assert isinstance(within, Release)
    assert "max_interruptions is 20" in beyond.error.message


def test_unretryable_error_fails_immediately():
    result = failed(decide(reservation(), Unretryable(MalformedEnvelope("cut"))))

    assert result.error.message == "cut"
    assert result.entry is not None
    assert result.entry.event is Event.ERROR


# Unknown jobs and newer versions


@pytest.mark.parametrize(
    ("outcome", "event", "pauses"),
    [
        (UnknownJobName(UnknownJob("no such job")), Event.UNKNOWN_JOB, policy.UNKNOWN_JOB_DELAYS),
        (NewerThanWorker(NewerVersion("version 3")), Event.NEWER_VERSION, policy.NEWER_VERSION_DELAYS),
    ],
)
def test_a_job_with_an_unknown_name_or_newer_version_is_released_with_growing_delays_then_fails(
    outcome: Outcome, event: Event, pauses: tuple[float, ...]
):
    before = entries(Event.ERROR, 2)
    for waited, pause in enumerate(pauses):
        result = released(decide(reservation(history=(*before, *entries(event, waited))), outcome))
        assert (result.due, result.counters.attempts, result.entry.event) == (After(pause), 0, event)

    last = failed(decide(reservation(history=(*before, *entries(event, len(pauses)))), outcome))

    assert last.error.message in {"no such job", "version 3"}
    assert last.entry is not None
    assert last.entry.event is event


def test_a_job_with_a_newer_version_is_retried_for_longer_than_a_job_with_an_unknown_name():
    assert sum(policy.NEWER_VERSION_DELAYS) > 3 * sum(policy.UNKNOWN_JOB_DELAYS)


def test_a_job_that_alternates_between_unknown_name_and_newer_version_errors_eventually_fails():
    lifecycle = Lifecycle(options(), None)
    outcomes = (UnknownJobName(UnknownJob("?")), NewerThanWorker(NewerVersion("!")))

    for turn in range(20):
        if lifecycle.end is None:
            lifecycle.deliver(outcomes[turn % 2])

    assert isinstance(lifecycle.end, Fail)


# Rejection before running


def test_max_attempts_error_lists_why_each_attempt_failed():
    expired = Entry(Event.LEASE_EXPIRED, NOW - 5, 3, "the worker fell silent")
    held = reservation(attempts=4, history=(*entries(Event.ERROR, 1), expired))

    refused = policy.refuse(held, options(max_attempts=3), NOW)

    assert refused is not None
    assert "attempted 3 times, and max_attempts is 3" in str(refused.error)
    result = failed(decide(held, refused, options(max_attempts=3)))
    assert result.error.type.endswith("MaxAttemptsExceeded")
    assert result.error.causes == ("attempt 1 error: as before", "attempt 3 lease-expired: the worker fell silent")
    assert result.counters.attempts == 3


@pytest.mark.parametrize(
    ("attempts", "retry_until", "is_refused"),
    [(1, NOW - 1, False), (2, NOW - 1, True), (2, NOW, False), (2, NOW + 1, False), (9, None, False)],
)
def test_only_the_first_attempt_may_start_after_the_deadline(
    attempts: int, retry_until: float | None, is_refused: bool
):
    refused = policy.refuse(reservation(attempts=attempts, retry_until=retry_until), options(max_attempts=0), NOW)

    assert (refused is not None) is is_refused


def test_final_error_is_the_error_that_failed_the_job():
    assert policy.final_error(Raised(BOOM), history.describe(BOOM)) is BOOM
    error = policy.final_error(
        Released(1, "", started=False), history.describe(MaxAttemptsExceeded("put back too often"))
    )
    assert isinstance(error, MaxAttemptsExceeded)
    assert str(error) == "put back too often"


# Properties of any sequence of outcomes

OUTCOMES = st.one_of(
    st.builds(Raised, st.just(BOOM)),
    st.builds(Released, st.floats(0, 100), st.just("wait"), st.booleans()),
    st.builds(TimedOut, st.just(1.0), st.just(JobTimeout())),
    st.builds(Interrupted, st.just("stop")),
    st.builds(UnknownJobName, st.just(UnknownJob("?"))),
    st.builds(NewerThanWorker, st.just(NewerVersion("!"))),
    st.just(None),  # the worker is killed in the body
)
LIMITS = st.builds(
    JobOptions,
    max_attempts=st.integers(1, 5),
    sets_attempts=st.just(True),
    max_exceptions=st.none() | st.integers(1, 5),
    max_releases=st.integers(0, 3),
    max_interruptions=st.integers(0, 3),
    fail_on_timeout=st.booleans(),
    backoff=st.none() | st.just((1.0, 2.0)),
)


class Lifecycle:
    """Simulates the store's successive deliveries of one job."""

    def __init__(self, limits: JobOptions, deadline: float | None) -> None:
        self.limits = limits
        self.held = reservation(attempts=0, retry_until=deadline)
        self.now = NOW
        self.bodies = 0
        self.end: Settlement | None = None

    def deliver(self, outcome: Outcome | None) -> None:
        counters = replace(self.held.counters, attempts=self.held.counters.attempts + 1)
        self.held = replace(self.held, counters=counters, now=self.now)
        refused = policy.refuse(self.held, self.limits, self.now)
        if refused is not None:
            outcome = refused
        elif not isinstance(outcome, UnknownJobName | NewerThanWorker) and getattr(outcome, "started", True):
            self.bodies += 1
        if outcome is None:
            self._expire()
            return
        settlement = decide(self.held, outcome, self.limits, now=self.now)
        if not isinstance(settlement, Release):
            self.end = settlement
            return
        self._check(settlement.counters)
        entry = settlement.entry
        self.held = replace(self.held, counters=settlement.counters, history=history.extended(self.held.history, entry))
        self.now = instant(settlement.due, self.now)

    def _expire(self) -> None:
        entry = Entry(Event.LEASE_EXPIRED, self.now, self.held.attempt)
        self.held = replace(self.held, history=history.extended(self.held.history, entry))
        self.now += 90

    def _check(self, after: Counters) -> None:
        before = self.held.counters
        assert after.attempts >= 0
        assert after.attempts in {before.attempts, before.attempts - 1}
        assert after.errors >= before.errors
        assert after.releases >= before.releases
        assert after.interruptions >= before.interruptions


@given(LIMITS, st.none() | st.floats(NOW, NOW + 500), st.lists(OUTCOMES, max_size=80))
def test_handle_never_runs_more_often_than_max_attempts_allows(limits, deadline, outcomes):
    lifecycle = Lifecycle(limits, deadline)
    for outcome in outcomes:
        if lifecycle.end is None:
            lifecycle.deliver(outcome)

    uncharged = lifecycle.held.counters.interruptions + (1 if isinstance(lifecycle.end, Fail) else 0)
    assert lifecycle.bodies <= limits.max_attempts + uncharged


@settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(LIMITS, st.none() | st.floats(NOW, NOW + 500), st.lists(OUTCOMES, min_size=200, max_size=200))
@pytest.mark.ci
def test_a_job_that_never_succeeds_eventually_fails_if_its_retries_are_limited(limits, deadline, outcomes):
    lifecycle = Lifecycle(limits, deadline)
    for outcome in outcomes:
        if lifecycle.end is None:
            lifecycle.deliver(outcome)

    assert isinstance(lifecycle.end, Fail)
    assert lifecycle.end.counters.attempts <= limits.max_attempts


@given(
    st.builds(Counters, st.integers(1, 9), st.integers(0, 9), st.integers(0, 9), st.integers(0, 50)),
    st.none() | st.floats(NOW - 100, NOW + 100),
    OUTCOMES.filter(bool)
    | st.sampled_from([Done(), Skipped(""), Unretryable(BOOM), Refused(MaxAttemptsExceeded("x"))]),
    LIMITS | st.just(JobOptions(max_attempts=0)),
    st.floats(0, 1),
)
def test_every_outcome_yields_a_settlement_for_the_same_reservation(counters, deadline, outcome, limits, jitter):
    held = replace(reservation(retry_until=deadline), counters=counters)

    result = policy.decide(held, outcome, limits, now=NOW, jitter=jitter)

    assert result.reservation is held
    if isinstance(result, Release):
        assert NOW <= instant(result.due, NOW) <= NOW + max(policy.LONGEST_DELAY, 100)
    if isinstance(result, Fail) and not isinstance(outcome, Refused):
        assert result.entry is not None


def test_deadlines_use_the_store_clock(monkeypatch: pytest.MonkeyPatch):
    # The host clock must not matter.
    monkeypatch.setattr("time.time", lambda: dt.datetime(1999, 1, 1, tzinfo=dt.UTC).timestamp())

    refused = policy.refuse(reservation(attempts=2, retry_until=NOW - 1), options(), NOW)

    assert refused is not None
