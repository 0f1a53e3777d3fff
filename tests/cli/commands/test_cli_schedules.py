from __future__ import annotations

import datetime as dt
import json
from collections.abc import Iterator
from typing import Any

import pytest
import time_machine

from tests.support.processes import wait_until


@pytest.fixture
def clock() -> Iterator[time_machine.Traveller]:
    """A Monday in March, 7:30 in Berlin."""
    with time_machine.travel(dt.datetime(2026, 3, 2, 6, 30, tzinfo=dt.UTC), tick=False) as clock:
        yield clock


@pytest.fixture
def scheduled(shop: Any, clock: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """The shop with a note scheduled on weekdays at 8:00 Berlin time."""
    shop.config["JOBS_CONNECTIONS"] = {"database": {"clock": "local"}}
    jobs = shop.module.jobs
    monkeypatch.setattr(jobs.registry.schedules, "by_name", {})
    jobs.schedule("0 8 * * mon-fri", job=shop.module.Note("daily"), name="daily", timezone="Europe/Berlin")
    return shop


def fire_schedules(shop: Any) -> None:
    """Fire the schedules that are due, as a supervisor does."""
    with shop.app.app_context():
        state = shop.module.jobs.state
        driver, schedules = shop.module.jobs.driver("database"), state.schedules("database")
        keeper = state.schedule_keeper("database", driver, schedules, report=lambda push, dispatched: None)
        keeper.fire()
        keeper.fire()


def test_schedules_are_described_with_their_next_and_last_runs(scheduled: Any, clock: Any) -> None:
    new = scheduled.invoke("schedules").stdout
    fire_schedules(scheduled)
    clock.shift(dt.timedelta(hours=1))
    fire_schedules(scheduled)

    fired = scheduled.invoke("schedules").stdout

    assert new.splitlines() == [
        "daily: At 08:00 on Monday through Friday, Europe/Berlin",
        "  next: Mon 2 Mar 08:00, Tue 3 Mar 08:00, Wed 4 Mar 08:00",
    ]
    assert fired.splitlines()[1:] == [
        "  next: Tue 3 Mar 08:00, Wed 4 Mar 08:00, Thu 5 Mar 08:00",
        "  last: Mon 2 Mar 08:00 queued",
    ]


def test_running_a_schedule_now_does_not_move_its_next_run(scheduled: Any) -> None:
    job_id = scheduled.json("schedules", "run", "daily")["id"]

    (schedule,) = scheduled.json("schedules")["schedules"]

    assert schedule["next"][0] == "2026-03-02T07:00:00.000Z"
    assert schedule["last"] == [
        {"at": "2026-03-02T06:30:00.000Z", "result": "run-now", "id": job_id, "outcome": "waiting"}
    ]
    assert "by the schedule daily" in scheduled.invoke("explain", job_id).stdout
    assert scheduled.json("show", job_id)["scheduled_for"] == "2026-03-02T06:30:00.000Z"


def test_paused_schedule_does_not_fire_or_catch_up(scheduled: Any, clock: Any) -> None:
    assert "is paused until" in scheduled.invoke("schedules", "pause", "daily").stdout
    assert "is paused already" in scheduled.invoke("schedules", "pause", "daily").stdout
    clock.shift(dt.timedelta(days=1))

    paused = scheduled.invoke("explain", "daily").stdout
    assert "is resumed" in scheduled.invoke("schedules", "resume", "daily").stdout
    fire_schedules(scheduled)

    assert "paused until it is resumed" in paused
    assert scheduled.json("list")["jobs"] == []
    assert [tick["outcome"] for tick in scheduled.json("explain", "daily")["last"]] == ["paused"]


def test_explain_suggests_a_name_for_a_misspelt_schedule(scheduled: Any) -> None:
    assert "Did you mean the schedule 'daily'?" in scheduled.invoke("explain", "dayly").stderr


def test_status_reports_an_overdue_schedule(scheduled: Any, clock: Any) -> None:
    fire_schedules(scheduled)
    clock.shift(dt.timedelta(hours=2))

    status = scheduled.invoke("status", "--check")

    assert status.exit_code == 1
    assert "It has been due for 90 min, but no worker has dispatched it." in status.stdout


def test_group_options_apply_to_the_subcommand(scheduled: Any) -> None:
    paused = scheduled.invoke("schedules", "--json", "pause", "daily")
    elsewhere = scheduled.invoke("schedules", "--connection", "nowhere", "resume", "daily")

    assert json.loads(paused.stdout)["paused"] is True
    assert (elsewhere.exit_code, "There is no connection 'nowhere'" in elsewhere.stderr) == (2, True)


@pytest.mark.parametrize("command", ["run", "pause", "resume"])
def test_the_error_for_an_unknown_schedule_suggests_a_similar_name(scheduled: Any, command: str) -> None:
    result = scheduled.invoke("schedules", command, "dayly")

    assert result.exit_code == 1
    assert "Did you mean 'daily'?" in result.stderr


def test_schedules_of_a_connection_without_workers_are_reported(
    scheduled: Any, caplog: pytest.LogCaptureFixture
) -> None:
    scheduled.config.update(JOBS_DEFAULT="sync", TESTING=False)

    for _ in range(2):
        scheduled.app.test_client().get("/")

    assert [record.getMessage() for record in caplog.records if "cannot fire: daily" in record.getMessage()] != []
    assert len([record for record in caplog.records if "cannot fire" in record.getMessage()]) == 1
    assert "cannot fire: daily" in scheduled.invoke("check", "--no-store").stdout
    assert "cannot fire: daily" in scheduled.invoke("schedules").stdout


def test_run_now_makes_a_delayed_job_due(shop: Any) -> None:
    delayed = shop.dispatch(shop.module.Note("x"), delay=3_600)

    assert shop.json("run-now", delayed)["due"] == [delayed]

    (reservation,) = shop.reserve()
    assert reservation.envelope.id == delayed
    assert shop.json("run-now", delayed, exit_code=1)["running"] == [delayed]
    assert shop.json("run-now", "0" * 32, exit_code=1)["unknown"] != []


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_stop_when_empty_option_fires_due_schedules_before_exiting(shop: Any) -> None:
    shop.config["NOTE_EVERY"] = 1

    shop.flask("work", "--in-process", "--stop-when-empty")
    (schedule,) = json.loads(shop.flask("schedules", "--json").stdout)["schedules"]
    tick = dt.datetime.fromisoformat(schedule["next"][0])
    wait_until(lambda: dt.datetime.now(dt.UTC) > tick, what="the next tick")
    shop.flask("work", "--in-process", "--stop-when-empty")

    assert "scheduled" in shop.notes


def test_a_scheduled_run_is_still_shown_as_failed_after_its_job_is_deleted(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shop.module.jobs.registry.schedules, "by_name", {})
    for name, job in (("bad", shop.module.Boom()), ("good", shop.module.Note("x"))):
        shop.module.jobs.schedule("@yearly", job=job, name=name)
        shop.invoke("schedules", "run", name)
    shop.work("--tries", "1")

    shop.invoke("flush", "--force")

    assert [each["last"][0]["outcome"] for each in shop.json("schedules")["schedules"]] == ["failed", "ended"]
