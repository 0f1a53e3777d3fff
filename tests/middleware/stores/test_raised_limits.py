"""The backlog of a rate limit: how it is listed, and what happens when the limit changes."""

from __future__ import annotations

import json

import pytest

from flask_jobs import Limit, RateLimited, WithoutOverlapping
from flask_jobs.app_state import BoundConnection
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.locks import Holder
from flask_jobs.operations.rate_limits import RaisedLimitWatch
from flask_jobs.supervisor.leader import LeaderTasks
from tests.support.apps import note
from tests.support.processes import wait_until
from tests.support.stores import STORES
from tests.support.tiers import first_then

# A rate limit window, in seconds, that does not roll over during a test.
WINDOW = 20_000_000

on_each_store = pytest.mark.parametrize("store", first_then(pytest.mark.release, STORES))


def build_backlog(shop, limits, **options):
    """Dispatch seven jobs, and run those that `limits` allow. The caller may change the list later."""
    shop.jobs.limiter("sms", lambda job: limits)

    @shop.jobs.task("sms.send", middleware=[RateLimited("sms", **options)], max_attempts=2)
    def send(number):
        note(str(number))

    shop.jobs.dispatch_many(map(send, range(7)))
    shop.work()


def connection(shop):
    return BoundConnection(shop.state, shop.state.connections.settings(None), shop.driver())


def command(shop, *words):
    return shop.app.test_cli_runner().invoke(jobs_cli, words)


@on_each_store
def test_a_raised_limit_moves_the_backlog_forward_at_startup_without_using_attempts(shop, monkeypatch):
    monkeypatch.setattr("flask_jobs.supervisor.leader.ROUND_EVERY", 3_600)
    limits = [Limit.every(WINDOW, 1).by("a, b")]
    build_backlog(shop, limits, spend_attempt=True)
    first_turn = min(job.due for job in shop.driver().jobs("default"))

    limits[0] = Limit.every(WINDOW, 4).by("a, b")
    with LeaderTasks(connection(shop)).join_election():
        wait_until(lambda: shop.driver().size("default").ready == 6, what="the woken backlog")
    shop.work()

    waiting = shop.driver().jobs("default")
    assert len(shop.noted) == 4
    assert [job.due for job in waiting] == pytest.approx([first_turn] * 3, abs=600)
    assert [job.counters.attempts for job in waiting] == [1, 1, 1]


@pytest.mark.parametrize(
    ("changed", "woken", "started"),
    [
        pytest.param([Limit.every(WINDOW, 2), Limit.per_hour(50)], 0, 2, id="unchanged"),
        pytest.param([Limit.every(WINDOW, 1), Limit.per_hour(50)], 0, 2, id="lowered"),
        pytest.param([Limit.every(WINDOW, 2), Limit.per_hour(60)], 5, 2, id="other limit raised"),
        pytest.param([Limit.per_hour(50)], 5, 7, id="one removed"),
        pytest.param([], 5, 7, id="all removed"),
        pytest.param(["not a limit"], 0, 2, id="broken limiter"),
    ],
)
@on_each_store
def test_a_backlog_is_woken_once_and_only_if_a_limit_was_relaxed(shop, monkeypatch, changed, woken, started):
    monkeypatch.setattr("flask_jobs.operations.rate_limits._WORK_FOR", 600)
    limits = [Limit.every(WINDOW, 2), Limit.per_hour(50)]
    build_backlog(shop, limits)

    limits[:] = changed
    RaisedLimitWatch(connection(shop))()
    ready = shop.driver().size("default").ready
    shop.work()
    RaisedLimitWatch(connection(shop))()

    assert (ready, len(shop.noted)) == (woken, started)
    assert shop.driver().size("default").ready == 0
    assert len({turn.job_id for turn in shop.driver().store.turns()}) == 7 - started


def test_a_backlog_in_the_shared_store_is_woken_over_several_rounds(open_store, monkeypatch):
    monkeypatch.setattr("flask_jobs.operations.rate_limits._WORK_FOR", 0)
    shop, limits = open_store(JOBS_STORE="other"), [Limit.every(WINDOW, 1).rolling()]
    with shop.context():
        build_backlog(shop, limits)
        limits[0] = Limit.every(WINDOW, 100).rolling()
        watch = RaisedLimitWatch(connection(shop))
        watch()  # reads the turns of the supervisor's own store
        watch()  # and those of the shared store

        for count in range(2, 8):
            watch()
            shop.work()
            assert len(shop.noted) == count


@on_each_store
def test_locks_shows_one_row_per_limiter_and_says_what_it_omits(shop, monkeypatch):
    monkeypatch.setattr("flask_jobs.drivers.redis.lock_backend._TURN_CHUNK_SIZE", 2)
    build_backlog(shop, [Limit.every(WINDOW, 1).by("a hashed key"), Limit.per_hour(50)])
    last = max(shop.driver().jobs("default"), key=lambda job: job.due).envelope.id
    for key in "ab":
        shop.driver().store.acquire(key, Holder(last, key), seconds=600)

    document = json.loads(command(shop, "locks", "--limit=1", "--json").stdout)

    assert [(row["limiter"], row["backlog"], row["last_job"]) for row in document["limiters"]] == [("sms", 6, last)]
    assert document["truncated"] == ["locks", "waiting"]
    assert "There are more locks than the 1 listed." in command(shop, "locks", "--limit=1").stdout
    assert "There are more" not in command(shop, "locks", "--limit=2").stdout


@on_each_store
def test_run_now_wakes_all_matching_jobs_and_the_limit_still_applies(shop, travel):
    build_backlog(shop, [Limit.every(WINDOW, 1)])
    travel(1)

    filters = (["--name=other"], ["--queue=other"], ["--search=queue:other"], ["--search=number=6"], [])
    counts = [json.loads(command(shop, "run-now", "--all", "--json", *each).stdout)["promoted"] for each in filters]
    shop.work()

    assert counts == [0, 0, 0, 1, 5]
    assert len(shop.noted) == 1
    assert {command(shop, "run-now", *words).exit_code for words in ([], ["--all", "x"], ["--name=a", "x"])} == {2}


@on_each_store
def test_removing_the_middleware_frees_its_backlog(shop, monkeypatch):
    monkeypatch.setattr("flask_jobs.operations.rate_limits._WORK_FOR", 600)
    layers = [RateLimited("sms")]
    shop.jobs.limiter("sms", lambda job: Limit.every(WINDOW, 1))
    send = shop.jobs.task("sms.send", middleware=lambda: layers)(lambda: note("sent"))
    shop.jobs.dispatch_many(send() for _ in range(3))
    shop.work()

    layers.clear()
    RaisedLimitWatch(connection(shop))()
    shop.work()

    assert len(shop.noted) == 3
    assert shop.driver().store.turns() == []


@on_each_store
def test_a_woken_job_that_meets_a_lock_first_still_gets_an_earlier_turn(shop):
    limits = [Limit.every(WINDOW, 1)]
    shop.jobs.limiter("sms", lambda job: limits)
    layers = [WithoutOverlapping("key", release_after=600), RateLimited("sms")]
    send = shop.jobs.task("sms.send", middleware=layers)(lambda: note("sent"))
    _, delayed = shop.jobs.dispatch_many([send(), send()])
    shop.work()

    limits[0] = Limit.every(WINDOW, 9)
    store, lock = shop.driver().store, ("overlap/sms.send/key", Holder("other", "receipt"))
    store.acquire(*lock, seconds=600)
    shop.jobs.run_now(delayed.id)
    shop.work()
    assert len(shop.noted) == 1
    store.release(*lock)
    shop.jobs.run_now(delayed.id)
    shop.work()

    assert len(shop.noted) == 2


@on_each_store
def test_run_now_frees_a_backlog_after_only_its_key_has_changed(shop, travel):
    limits = [Limit.every(WINDOW, 2)]
    build_backlog(shop, limits)
    travel(1)

    limits[0] = Limit.every(WINDOW, 2).by("tenant")
    command(shop, "run-now", "--all", "--name", "sms.send")
    shop.work()

    assert len(shop.noted) == 4


@on_each_store
def test_a_new_supervisor_wakes_an_exempted_job_in_the_middle_of_a_backlog(shop, monkeypatch):
    monkeypatch.setattr("flask_jobs.operations.rate_limits._WORK_FOR", 600)
    exempt = set()
    shop.jobs.limiter("sms", lambda job: None if job.arguments["to"] in exempt else Limit.every(WINDOW, 1))
    send = shop.jobs.task("sms.send", middleware=[RateLimited("sms")])(lambda to: note(to))
    shop.jobs.dispatch_many(map(send, "abcd"))
    shop.work()

    exempt.add("c")
    RaisedLimitWatch(connection(shop))()
    shop.work()

    assert shop.noted == ["a", "c"]
