"""The dashboard's counts, waits and schedule runs agree with a ledger that the jobs write."""

import datetime as dt
import json
import re
from collections import Counter
from typing import NamedTuple

import pytest
import sqlalchemy as sa
import time_machine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from flask_jobs import Access, ConcurrencyLimit, current_job, job_processing
from flask_jobs import clock as jobs_clock
from flask_jobs._internal.ids import new_id
from tests.dashboard.conftest import Browser
from tests.support.stores import STORES, command, drain, on

START = dt.datetime(2030, 1, 7, 7, 57, 1, tzinfo=dt.UTC)

KINDS = {
    "plain": {},
    "partition": {"partition_key": lambda number: f"customer:{number % 2}"},
    "line": {"middleware": lambda number: [ConcurrencyLimit("customer", 1)]},
}


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "ledger_customers"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    zone: Mapped[str] = mapped_column(sa.String(60))


class Line(NamedTuple):
    """What a job wrote when it started."""

    number: int
    waited: float
    has_failed: bool


@pytest.fixture
def clock(shop):
    with time_machine.travel(START, tick=False) as traveller:
        yield traveller


@pytest.fixture
def browser(shop):
    shop.app.register_blueprint(shop.jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    return Browser(shop.app, "/ops/")


@pytest.fixture
def customers(shop):
    Base.metadata.create_all(shop.engine)
    shop.jobs.model("customer")(Customer)
    zones = ["UTC", "UTC", "UTC", "Atlantic/Azores", "Asia/Tokyo", "<b>Mars</b>"]
    shop.session.add_all(Customer(id=number, zone=zone) for number, zone in enumerate(zones))
    shop.session.commit()
    yield
    shop.session.close()
    Base.metadata.drop_all(shop.engine)


def read_queue(browser):
    return browser.open("queues/default", headers={"Accept": "application/json"})


def read_figure(page, label):
    """Return a number, or a duration in seconds."""
    amount, unit = re.search(rf"{label} ([\d.]+)( ms| s| min|)\b", page.text).groups()
    return float(amount) * {" ms": 0.001, " min": 60}.get(unit, 1)


@on(*STORES)
@pytest.mark.parametrize("kind", KINDS)
def test_counts_and_waits_agree_with_the_ledger(shop, clock, browser, kind):
    ledger = []
    reported = []
    began = jobs_clock.now()

    @shop.jobs.task("work", max_attempts=1, **KINDS[kind])
    def work(number):
        ledger.append(Line(number, jobs_clock.now() - began, has_failed=number == 1))
        clock.shift(10)
        assert not ledger[-1].has_failed

    shop.jobs.dispatch_many(work(number) for number in range(8))
    with job_processing.connected_to(lambda sender, waited, **_: reported.append(waited)):
        command(shop, "work", "--max-jobs", "4")
        halfway = json.loads(read_queue(browser).html)
        halfway_page = browser.open("queues/default")
        started = len(ledger)
        command(shop, "work", "--stop-when-empty")
    page = browser.open("queues/default")

    assert halfway["ready"] + halfway["waiting"] == 8 - started
    assert halfway["latency_seconds"] == pytest.approx(ledger[started].waited, abs=1)
    assert read_figure(halfway_page, "Latency") == pytest.approx(ledger[started].waited, abs=1)
    assert reported == pytest.approx([line.waited for line in ledger], abs=1)
    assert read_figure(page, "Wait p95") == pytest.approx(ledger[-1].waited, rel=0.15)
    assert read_figure(page, "Succeeded") == sum(not line.has_failed for line in ledger)
    assert read_figure(page, "Failed") == sum(line.has_failed for line in ledger)


@on(*STORES)
def test_an_advancing_partition_has_latency_but_is_not_late(shop, clock):
    work = shop.jobs.task("work", partition_key=lambda: "customer:1")(lambda: None)
    shop.jobs.dispatch_many(work() for _ in range(3))
    clock.shift(3_600)
    shop.jobs.work_one()

    status = json.loads(command(shop, "status", "--json", "--check"))

    assert status["findings"] == []
    assert [queue["latency_seconds"] for queue in status["queues"]] == [pytest.approx(3_600, abs=1)]
    assert status["queues"][0]["oldest_seconds"] < 60  # monitors have thresholds on it


@on(*STORES)
def test_the_delay_of_a_staggered_retry_is_not_time_in_its_partition(shop, clock):
    reported = []

    @shop.jobs.task("work", max_attempts=1, partition_key=lambda: "customer:1")
    def work():
        assert len(reported) > 2

    shop.jobs.dispatch_many([work(), work()])
    driver = shop.jobs.driver()
    with job_processing.connected_to(lambda sender, waited, **_: reported.append(waited)):
        drain(shop.jobs)
        driver.retry_many(new_id, upto=driver.newest_failed(), delay=100.0, every=20.0)
        clock.shift(130)
        drain(shop.jobs)

    assert reported == pytest.approx([0, 0, 30, 10], abs=1)


@on(*STORES)
def test_schedule_runs_agree_with_the_ledger(shop, clock, browser, customers):
    ledger = Counter()

    @shop.jobs.schedule("0 8 * * *", timezone=Customer.zone, for_each=Customer)
    @shop.jobs.task("report")
    def report(customer):
        ledger[f"{current_job.scheduled_for.astimezone(dt.UTC):%H:%M}"] += 1

    name = shop.state.config.default
    keeper = shop.state.schedule_keeper(
        name, shop.jobs.driver(), shop.state.schedules(name), report=lambda *_: None, read_every=0
    )
    # More checks follow the last run than a schedule keeps.
    for minutes in [0, 1, 1, 1, 59, *[1] * 25]:
        clock.shift(minutes * 60)
        keeper.fire()
        drain(shop.jobs)
    page = browser.open("schedules")

    assert ledger == {"08:00": 3, "09:00": 1}
    for text in (page.text, command(shop, "schedules"), command(shop, "explain", "report")):
        runs = re.findall(r"(\d\d:\d\d):? dispatched(?: (\d+) job)?", text, re.IGNORECASE)
        assert runs == [(at, str(count)) for at, count in reversed(ledger.items())]
        assert re.search(r"nvalid row '?customer#5'?: .*Mars", text)
    assert "<b>Mars" not in page.html
