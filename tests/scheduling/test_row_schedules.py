"""Schedules with `for_each` dispatch one job per row and tick."""

import datetime as dt
import random
from zoneinfo import ZoneInfo

import pytest
import sqlalchemy as sa
import time_machine
from flask import g
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from flask_jobs import Cursor, InvalidArgument, JobInterrupted, current_job
from flask_jobs.app_state import row_queries
from tests.support.apps import Note
from tests.support.brokers import own_queues
from tests.support.stores import STORES, command, drain, on, warnings_in

MINUTE, HOUR = dt.timedelta(minutes=1), dt.timedelta(hours=1)
START = dt.datetime(2030, 1, 7, 7, 59, 1, tzinfo=dt.UTC)


class Base(DeclarativeBase):
    pass


class Report(Base):
    __tablename__ = "scheduled_reports"
    team: Mapped[str] = mapped_column(sa.String(10), primary_key=True)
    number: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    cron: Mapped[str | None] = mapped_column(sa.String(300))
    zone: Mapped[str | None] = mapped_column(sa.String(60))
    is_active: Mapped[bool] = mapped_column(default=True)


class Delivery(Base):
    __tablename__ = "scheduled_deliveries"
    number: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    cron: Mapped[str] = mapped_column(sa.String(30), primary_key=True)


class Office:
    """An app with a schedule for each report, and two supervisors that poll when the clock is moved."""

    def __init__(self, shop, clock):
        self.shop, self.jobs, self.session, self.clock, self.runs = shop, shop.jobs, shop.session, clock, []
        self.jobs.model("report")(Report)

    def declare(self, job_options=None, **options):
        @self.jobs.task("send", **(job_options or {}))
        def send(report):
            self.runs.append((report.number, current_job.scheduled_for))

        self.send = send
        defaults = {"cron": Report.cron, "timezone": Report.zone, "for_each": sa.select(Report).where(Report.is_active)}
        self.jobs.schedule(job=send, **{**defaults, **options})
        state, name = self.shop.state, self.shop.state.config.default
        arguments = name, self.jobs.driver(), state.schedules(name)
        self.keepers = [state.schedule_keeper(*arguments, report=lambda *_: None, read_every=0) for _ in range(2)]
        self.fire(0)

    def add(self, number, cron="* * * * *", zone=None):
        self.session.add(report := Report(team="ab"[number % 2], number=number, cron=cron, zone=zone))
        self.session.commit()
        return report

    def fire(self, after=MINUTE):
        self.clock.shift(after)
        for keeper in self.keepers:
            keeper.fire()

    def run(self, after=MINUTE):
        """Move the clock and work. Return the number and local tick of each report that was sent."""
        self.runs.clear()
        self.fire(after)
        for result in drain(self.jobs):
            assert not result.error, result
        return sorted(f"{number} {tick:%H:%M}" for number, tick in self.runs)


@pytest.fixture
def office(shop):
    Base.metadata.create_all(shop.engine)
    with time_machine.travel(START, tick=False) as clock:
        yield Office(shop, clock)
    shop.session.close()
    Base.metadata.drop_all(shop.engine)


def test_a_joined_row_fires_for_all_its_timings_even_if_a_page_ends_among_them(office, monkeypatch):
    monkeypatch.setattr(row_queries, "PAGE_SIZE", 2)
    office.declare(cron=Delivery.cron, for_each=sa.select(Report).join(Delivery, Delivery.number == Report.number))
    for number in (1, 2):
        office.session.add_all(Delivery(number=number, cron=f"{minute} 8 * * *") for minute in range(3))
        office.add(number)

    assert office.run(3 * MINUTE) == ["1 08:00", "1 08:01", "1 08:02", "2 08:00", "2 08:01", "2 08:02"]


@pytest.mark.parametrize("is_function", [False, True])
def test_a_legacy_query_selects_the_rows(office, monkeypatch, is_function):
    def active():
        return office.session.query(Report).filter_by(is_active=True).order_by(Report.cron)

    monkeypatch.setattr(row_queries, "PAGE_SIZE", 2)
    office.declare(for_each=active if is_function else active())
    office.add(0).is_active = False
    for number in (1, 2, 3):
        office.add(number)

    assert office.run() == ["1 08:00", "2 08:00", "3 08:00"]


def test_a_legacy_query_with_a_limit_is_rejected(office):
    with pytest.raises(InvalidArgument, match="read in pages"):
        office.declare(for_each=office.session.query(Report).limit(1))


@on("postgresql")
def test_rows_fire_after_a_migration_has_widened_a_column(office):
    sa.event.listen(office.shop.engine, "checkout", lambda raw, *_: setattr(raw, "prepare_threshold", 0))
    office.declare()
    office.add(1)
    office.run()
    with sa.create_engine(office.shop.url, poolclass=sa.NullPool).begin() as owner:
        owner.exec_driver_sql("ALTER TABLE scheduled_reports ALTER cron TYPE text")

    assert office.run() == ["1 08:01"]


@on(*STORES)
def test_rows_fire_at_their_local_times_and_follow_edits(office, caplog):
    office.declare()
    office.add(1, " 0 9 * * MON ", "europe/berlin")
    edited, deleted, inactive, restored = (office.add(number, "@Hourly") for number in range(2, 6))
    office.add(6, None)
    office.add(7, "", "nowhere")
    assert office.run() == ["1 09:00", "2 08:00", "3 08:00", "4 08:00", "5 08:00"]

    edited.cron, inactive.is_active = "30 8 * * *", False
    office.session.delete(deleted)
    office.session.commit()
    restored.cron = None
    office.session.rollback()

    assert office.run(3 * HOUR) == ["2 08:30", "5 11:00"]
    assert warnings_in(caplog) == []
    assert "missed" not in command(office.shop, "schedules")


@on(*STORES)
def test_a_repeated_page_dispatches_nothing_twice(office, monkeypatch):
    commit, crashes = Cursor.commit, iter([False, True])

    def commit_or_crash(cursor, value):
        if next(crashes, False):
            raise JobInterrupted("killed between pages")
        commit(cursor, value)

    monkeypatch.setattr(row_queries, "PAGE_SIZE", 2)
    monkeypatch.setattr(Cursor, "commit", commit_or_crash)
    office.declare()
    for number in range(7):
        office.add(number)
    office.fire()

    assert [result.name for result in drain(office.jobs)].count("schedule:send") == 2
    assert sorted(number for number, _ in office.runs) == list(range(7))
    assert "08:00 dispatched 7 jobs\n" in command(office.shop, "schedules")


@on(*STORES)
def test_paused_ticks_are_not_made_up_and_a_manual_run_reaches_every_row(office):
    office.declare()
    office.add(1, "30 8 * * *")
    command(office.shop, "schedules", "pause", "send")
    office.clock.shift(HOUR)
    command(office.shop, "schedules", "resume", "send")
    assert office.run() == []

    assert "for every row" in command(office.shop, "schedules", "run", "send")
    assert office.run(0) == ["1 09:00"]
    assert "send: For each Report: Report.cron, Report.zone" in command(office.shop, "schedules")


@on(*STORES)
@pytest.mark.parametrize(("cron", "zone"), [("\x1b[2J<b>", None), ("@hourly", "Mars"), ("@hourly", "Asia/Tokyo")])
def test_a_bad_row_delays_no_other_and_is_reported_until_it_is_corrected(office, cron, zone):
    office.declare({"tags": lambda report: [str(1 / (report.zone != "Asia/Tokyo"))]})
    bad = office.add(2, cron, zone)
    office.add(3, "@hourly")
    assert (office.run(), office.run()) == (["3 08:00"], [])
    status = command(office.shop, "status")
    assert "Schedule send skips rows\n  One is 'report#a,2'" in status
    assert "\x1b" not in status

    bad.cron, bad.zone = "@hourly", None
    office.session.commit()

    assert office.run() == []
    assert "skips rows" not in command(office.shop, "status")


def test_each_kind_of_invalid_row_is_listed(office):
    office.declare()
    office.add(1, "0 25 * * *")
    office.run()
    office.add(2, "@hourly", "Tokio")
    office.add(3, "never")
    office.run()

    assert command(office.shop, "schedules").count("  invalid row ") == 3


def test_a_column_type_may_convert_its_values(office):
    class Macro(sa.TypeDecorator):
        impl, cache_ok = sa.String, True

        def process_result_value(self, value, dialect):
            return f"@{value}"

    office.declare(cron=sa.type_coerce(Report.cron, Macro))
    office.add(1, "hourly")

    assert office.run() == ["1 08:00"]


def test_a_minute_with_nothing_due_costs_one_query(office):
    office.declare()
    office.add(1, "@daily")
    statements = []
    sa.event.listen(office.shop.engine, "before_cursor_execute", lambda *call: statements.append(call[2]))

    assert office.run() == []
    assert sum(Report.__tablename__ in statement for statement in statements) == 1


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"missed": "all"}, ["1 08:00", "1 09:00"]),
        ({"missed": "none"}, []),
        ({"grace": 600}, []),
        ({"cron": "15 * * * *", "timezone": None}, ["1 09:15"]),
        ({"cron": None, "every": Report.number * 1200}, ["1 09:20"]),
    ],
)
def test_downtime_follows_the_options_of_the_schedule(office, options, expected):
    office.declare(**options)
    office.add(1, "@hourly")

    assert office.run(90 * MINUTE) == expected


def test_a_unique_job_whose_rows_would_share_one_key_is_refused(office):
    with pytest.raises(InvalidArgument, match="would run for only one row"):
        office.declare({"unique": True})


@pytest.mark.parametrize("unique", [True, False])
def test_status_reports_a_row_whose_failing_unique_job_drops_its_later_runs(office, unique):
    options = {"unique": unique, "unique_id": lambda report: report.number, "backoff": 3_000}
    office.declare(options, cron="*/10 * * * *", timezone=None)
    office.add(1)
    office.runs = None  # makes the job raise
    for after in (MINUTE, 10 * MINUTE):
        office.fire(after)
        drain(office.jobs)

    assert ("New runs are dropped" in command(office.shop, "status")) is unique


def test_a_unique_job_drops_only_the_tick_of_its_own_row(office):
    office.declare({"unique": True, "unique_id": lambda report: report.number})
    office.jobs.dispatch(office.send(office.add(1)), delay=HOUR)
    office.add(2)

    assert office.run() == ["2 08:00"]


@pytest.mark.parametrize(("delete_when_missing", "outcome"), [(False, "failed"), (True, "skipped")])
def test_a_row_that_is_deleted_after_its_tick_is_a_missing_row(office, delete_when_missing, outcome):
    office.declare({"delete_when_missing": delete_when_missing})
    report = office.add(1)
    office.fire()
    office.jobs.work_one().assert_done()
    office.session.delete(report)
    office.session.commit()
    drain(office.jobs)

    assert [job.outcome for job in office.jobs.find_jobs(report)] == [outcome]


def test_the_jobs_carry_no_tenant(office):
    restored = []
    office.jobs.carry("tenant", lambda: g.get("tenant"), restored.append, scope=True)
    office.declare()
    office.add(1)
    g.tenant = "acme"

    assert (office.run(), restored) == (["1 08:00"], [])


def test_the_jobs_bypass_a_broker(open_store):
    with own_queues() as queues, time_machine.travel(START, tick=False) as clock:
        queues.transport().depth("default")  # so that the queue is deleted afterwards
        broker = {
            "driver": "rabbitmq",
            "url": queues.url_with_port(queues.port),
            "prefix": queues.prefix,
            "store": "database",
        }
        office = Office(open_store(JOBS_DEFAULT="broker", JOBS_CONNECTIONS={"broker": broker}), clock)
        Base.metadata.create_all(office.shop.engine)
        office.declare()
        report = office.add(1)
        office.fire()
        office.jobs.work_one().assert_done()

        assert [job.state for job in office.jobs.find_jobs(report)] == ["waiting"]


@pytest.mark.volume
@on(*STORES)
def test_a_hundred_thousand_rows_complete_under_the_default_timeout(office):
    office.declare()
    rows = [{"team": "a", "number": number, "cron": "@hourly"} for number in range(100_000)]
    office.session.execute(sa.insert(Report), rows)
    office.session.commit()
    office.fire()

    while (result := office.jobs.work_one()).name == "send" or office.jobs.find_job(result.id).outcome is None:
        assert not result.error

    result.assert_done()
    assert office.jobs.driver().size("default").ready + len(office.runs) == len(rows)


def test_the_fake_records_the_jobs_with_the_queue_and_expiry_of_their_schedule(office):
    office.declare(queue="reports", expires=HOUR)
    office.jobs.schedule("0 8 * * *", job=Note("plain"), queue="notes", expires=HOUR)
    office.add(1, "@hourly")

    with office.jobs.fake() as queue:
        queue.travel(2 * HOUR)
        pushed = queue.pushed()
        queue.drain()
        outcomes = [(job.queue, office.jobs.find_job(job.id).outcome) for job in pushed]

    assert outcomes == [("notes", "expired"), ("reports", "expired"), ("reports", "succeeded")]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"for_each": None}, "only with for_each"),
        ({"for_each": sa.select(Report).limit(5)}, "limit"),
        ({"for_each": [1]}, "a model or a select"),
        ({"job": Note("instance")}, "not an instance"),
        ({"timezone": sa.column("settings", sa.JSON)["zone"]}, "as_string"),
        ({"job": None}, "its only argument"),
    ],
)
def test_a_mistake_is_refused_at_the_declaration(jobs, options, message):
    with pytest.raises(InvalidArgument, match=message):
        jobs.schedule(Report.cron, **{"job": Note, "for_each": Report, **options})(jobs.task("none")(lambda: None))


def test_next_runs_validates_what_a_user_has_typed(jobs):
    runs = jobs.next_runs(" @DAILY ", timezone="america/new york", after=START, count=2)

    assert [run.isoformat() for run in runs] == ["2030-01-08T00:00:00-05:00", "2030-01-09T00:00:00-05:00"]
    assert (jobs.next_runs(""), jobs.next_runs(every="1H", after=START)[0].hour) == ([], 8)
    for invalid in [{"cron": "1," * 200}, {"cron": "0 0 31 2 *"}, {"every": "5"}, {"every": 60, "timezone": "../x"}]:
        with pytest.raises(InvalidArgument):
            jobs.next_runs(**invalid)


def is_due(report, moment):
    """The reference: an hourly time follows the wall clock, and a daily time fires when the clock first reaches it."""
    minute, hour, *_ = report.cron.split()
    local = moment.astimezone(ZoneInfo(report.zone))
    if hour == "*":
        return local.minute == int(minute)
    before = (moment - MINUTE).astimezone(local.tzinfo)
    return not local.fold and before < local.replace(hour=int(hour), minute=int(minute)) <= local


@on("fake")
@pytest.mark.parametrize("missed", ["latest", "all"])
@pytest.mark.parametrize("night", ["2030-03-30", "2030-10-26"])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(1, 6))])
@pytest.mark.ci
def test_the_jobs_match_a_minute_by_minute_reference(office, seed, night, missed):
    choose = random.Random(f"{seed} {night} {missed}").choice
    zones = ["Europe/Berlin", "Europe/London", "Asia/Kathmandu", "UTC"]
    crons = [f"{minute} {hour} * * *" for minute in (0, 30, 59) for hour in (1, 2, 3, "*")]
    now = dt.datetime.fromisoformat(f"{night}T23:00Z")
    office.clock.move_to(now + dt.timedelta(seconds=1))
    office.declare(missed=missed)
    reports = [office.add(number, choose(crons), choose(zones)) for number in range(15)]

    for _ in range(25):
        edited = choose(reports)
        edited.cron, edited.zone, edited.is_active = choose(crons), choose(zones), choose([True, True, False])
        office.session.commit()
        minutes = [now + (index + 1) * MINUTE for index in range(choose([1, 1, 1, 7, 29, 70]))]
        now = minutes[-1]
        due = {each.number: [at for at in minutes if is_due(each, at)] for each in reports if each.is_active}
        expected = [(number, at) for number, ticks in due.items() for at in (ticks if missed == "all" else ticks[-1:])]

        office.run(len(minutes) * MINUTE)

        assert sorted((number, tick.astimezone(dt.UTC)) for number, tick in office.runs) == expected


def test_a_function_builds_the_query_for_each_run(office):
    office.add(0)
    office.add(1)
    office.declare(for_each=lambda: sa.select(Report).filter_by(number=dt.datetime.now(dt.UTC).minute))

    assert [office.run(), office.run(), office.run()] == [["0 08:00"], ["1 08:01"], []]


def test_a_run_after_downtime_is_listed_with_its_jobs_and_their_failures(office):
    office.declare({"max_attempts": 1})
    office.add(1, "30 8 * * *")
    office.add(2, "40 8 * * *")
    office.runs = None  # makes the job raise
    office.fire(HOUR)
    assert "check for due rows: Mon 7 Jan 08:59 " in command(office.shop, "schedules")

    drain(office.jobs)

    assert "last: Mon 7 Jan 08:59 failed for 2 rows (2 jobs dispatched)\n" in command(office.shop, "schedules")


def test_a_run_does_not_count_the_jobs_that_were_dropped_as_duplicates(office):
    office.declare({"unique": True, "unique_id": lambda report: report.number}, cron="0 8 * * *", timezone=None)
    office.jobs.dispatch(office.send(office.add(1)), delay=HOUR)
    office.add(2)

    assert office.run() == ["2 08:00"]
    assert "08:00 dispatched 1 job\n" in command(office.shop, "schedules")
