"""Operators see a large rate-limited backlog, and maintenance reads only a part of it."""

import json
import time

import pytest

from flask_jobs import Limit, RateLimited, clock
from flask_jobs.app_state import BoundConnection
from flask_jobs.driver.locks import BookedTurn
from flask_jobs.operations.rate_limits import RaisedLimitWatch
from tests.support.stores import DAY, STORES, command, drain, on


@pytest.fixture
def small_samples(monkeypatch):
    monkeypatch.setattr("flask_jobs.operations.rate_limits._FIRST_TURNS", 4)
    monkeypatch.setattr("flask_jobs.operations.rate_limits._LAST_JOBS", 2)
    monkeypatch.setattr("flask_jobs.drivers.database.booked_turns.PORTION", 7)
    monkeypatch.setattr("flask_jobs.drivers.redis.lock_backend._TURN_CHUNK_SIZE", 7)


@pytest.fixture(autouse=True)
def _midnight(travel, monkeypatch):
    travel(DAY - time.time() % DAY)
    monkeypatch.setattr(clock, "monotonic", time.time)


def build_backlog(jobs, name, limits, size):
    jobs.limiter(name, lambda job: limits)
    send = jobs.task(name, middleware=[RateLimited(name)])(lambda: None)
    jobs.dispatch_many(send() for _ in range(size))
    drain(jobs)


def start_watch(shop):
    watch = RaisedLimitWatch(BoundConnection(shop.state, shop.state.connections.settings(None), shop.driver()))
    watch()
    return watch


@on(*STORES)
def test_status_names_the_limit_and_when_its_last_job_starts(shop, jobs):
    build_backlog(jobs, "mail", [Limit.per_hour(3).by("ada@example.com"), Limit.per_day(100)], 12)

    (limiter,) = json.loads(command(shop, "status", "--json"))["limiters"]

    assert "The rate limit 'mail' (3 per hour) delays 9 jobs. The last starts in 3 h." in command(shop, "status")
    assert (limiter["backlog"], limiter["limit"], limiter["is_partial"]) == (9, "3 per hour", False)
    assert "T03:00:00" in limiter["last_start"]


def test_status_shows_a_backlog_in_the_shared_store_under_the_connection_of_its_jobs(open_store):
    shop = open_store(JOBS_STORE="other")
    build_backlog(shop.jobs, "mail", [Limit.per_hour(1)], 2)

    assert "delays 1 job." in command(shop, "status", "--connection=main")
    assert "delays" not in command(shop, "status", "--connection=other")


@on(*STORES)
def test_a_large_backlog_is_shown_from_its_first_and_last_turns(shop, jobs, small_samples):
    build_backlog(jobs, "mail", [Limit.per_hour(1)], 21)

    sampled, whole = (json.loads(command(shop, "locks", "--json", f"--limit={limit}")) for limit in (1, 50))

    assert "delays at least 6 jobs. The last starts in 20 h or later." in command(shop, "status")
    assert (sampled["limiters"][0]["backlog"], sampled["truncated"]) == (6, ["waiting", "limiters"])
    assert (whole["limiters"][0]["backlog"], whole["truncated"]) == (20, [])


@on(*STORES)
def test_the_supervisor_reads_a_sample_until_a_limit_is_raised(shop, jobs, travel, small_samples, monkeypatch):
    limits, read, create = [Limit.per_hour(1)], [], BookedTurn.__init__
    build_backlog(jobs, "mail", limits, 21)
    watch = start_watch(shop)
    monkeypatch.setattr(BookedTurn, "__init__", lambda *values: read.append(create(*values)))

    travel(61)
    watch()
    read_in_a_pass = len(read)
    limits[0] = Limit.per_hour(100)
    travel(61)
    watch()

    assert read_in_a_pass == 6
    assert jobs.driver().size("default").ready == 20


@on(*STORES)
def test_a_raised_limit_outside_the_sample_is_found_by_a_later_scan(shop, jobs, travel, small_samples):
    limits = [Limit.every(6 * 3_600)]
    build_backlog(jobs, "mail", [Limit.per_hour(1)], 21)
    build_backlog(jobs, "sms", limits, 2)
    watch = start_watch(shop)

    limits[0] = Limit.every(6 * 3_600, 2)
    travel(6 * 60)
    watch()

    assert [result.name for result in drain(jobs)] == ["sms"]
