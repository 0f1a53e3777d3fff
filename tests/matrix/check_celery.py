"""The migration page's translations behave like real Celery. The code of both sides is read from the page."""

import ast
import math
import re
from collections import namedtuple
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import time_machine
from celery import Celery, Task, shared_task
from celery.beat import Scheduler
from celery.contrib.testing.worker import start_worker
from celery.exceptions import MaxRetriesExceededError
from celery.schedules import crontab
from flask import Flask

from flask_jobs import FailOnException, Job, Jobs, current_job
from tests.support.processes import wait_until

PAGE = (Path(__file__).parents[2] / "docs/coming-from-celery-and-rq.md").read_text("utf-8")

# Not on a tick of a cron expression, but on one of an interval, which Celery counts from its start.
START = datetime(2027, 1, 1, tzinfo=UTC)
END = datetime(2028, 1, 1, tzinfo=UTC)

Row = namedtuple("Row", "celery ours")
Retries = namedtuple("Retries", "attempts delays has_failed")
Tick = namedtuple("Tick", "at queue arguments")


def read_row(text):
    """Return the first piece of code in each cell of the only row whose left cell contains the text."""
    (cells,) = [cells for cells in re.findall(r"(?m)^\| (.+?) \| (.+) \|$", PAGE) if text in cells[0]]
    return Row(*(re.search("`(.+?)`", cell)[1] for cell in cells))


def evaluate_options(code):
    return eval(f"dict({code})", {"FailOnException": FailOnException})


def evaluate_entry(code):
    """Evaluate some keys of an entry in `beat_schedule`."""
    return ast.literal_eval(f"{{{code}}}")


def create_app(jobs, **settings):
    app = Flask("ported")
    app.config.update(SECRET_KEY="key", TESTING=True, **settings)
    jobs.init_app(app)
    return app


@pytest.fixture
def celery():
    with Celery("original", broker="memory://", backend="cache+memory://") as celery:
        celery.conf.update(broker_transport_options={"polling_interval": 0.01}, worker_hijack_root_logger=False)
        yield celery


def run_in_worker(celery, result):
    """Run a Celery worker until the task has ended, and return its state."""
    with start_worker(celery, pool="solo", perform_ping_check=False, shutdown_timeout=60):
        wait_until(result.ready, what="the Celery task")
    return result.state


def retry_in_celery(celery, body, **options):
    attempts = []
    delays = []

    class UndelayedTask(Task):
        def apply_async(self, *args, countdown=None, **kwargs):
            if countdown is not None:
                delays.append(countdown)
            return super().apply_async(*args, **kwargs)

    @celery.task(name="original", base=UndelayedTask, bind=True, shared=False, **options)
    def original(self):
        attempts.append(self.request.retries + 1)
        body(self)

    state = run_in_worker(celery, original.delay())
    return Retries(attempts, delays, has_failed=state == "FAILURE")


def retry_in_flask_jobs(body, **options):
    jobs = Jobs()
    attempts = []

    @jobs.task("ported", **options)
    def ported():
        attempts.append(current_job.attempt)
        body()

    with create_app(jobs).app_context(), jobs.fake() as fake:
        jobs.dispatch(ported())
        delays = [round(result.delay) for result in fake.drain(travel=True) if result.delay is not None]
        return Retries(attempts, delays, has_failed=bool(fake.failed))


def with_celery_defaults(code=""):
    """Return the page's options for Celery's defaults, overridden by these."""
    return evaluate_options(read_row("with Celery's defaults").ours) | evaluate_options(code)


def raising(error):
    def body(*_):
        raise error("failed")

    return body


def test_a_task_that_never_retries_has_one_attempt(celery):
    options = evaluate_options(read_row("whatever its `max_retries`").ours)

    expected = retry_in_celery(celery, raising(ConnectionError), max_retries=5)

    assert retry_in_flask_jobs(raising(ConnectionError), **options) == expected


def test_the_defaults_give_the_same_retries(celery):
    expected = retry_in_celery(celery, lambda task: task.retry())

    assert retry_in_flask_jobs(raising(ConnectionError), **with_celery_defaults()) == expected


@pytest.mark.parametrize("error", [ConnectionResetError, ValueError])
@pytest.mark.parametrize(
    "option", ["max_retries=5", "default_retry_delay=", "retry_backoff=", "`autoretry_for=", "dont_autoretry_for="]
)
def test_an_option_gives_the_same_retries(celery, option, error):
    row = read_row(option)
    options = {"autoretry_for": (Exception,), "retry_jitter": False} | evaluate_options(row.celery)

    expected = retry_in_celery(celery, raising(error), **options)

    assert retry_in_flask_jobs(raising(error), **with_celery_defaults(row.ours)) == expected


def test_a_release_gives_the_same_retries_as_a_countdown(celery):
    row = read_row("self.retry(countdown=")

    expected = retry_in_celery(celery, lambda task: eval(row.celery, {"self": task}))

    assert retry_in_flask_jobs(lambda: eval(row.ours), **with_celery_defaults()) == expected


def test_a_backoff_gives_the_same_retries_as_a_countdown_with_an_error(celery):
    row = read_row("self.retry(exc=")

    expected = retry_in_celery(celery, lambda task: eval(row.celery, {"self": task, "error": ConnectionError()}))

    assert retry_in_flask_jobs(raising(ConnectionError), **with_celery_defaults(row.ours)) == expected


def test_a_job_that_recovers_counts_the_same_retries(celery):
    row = read_row("self.request.retries")

    def original(task):
        if eval(row.celery, {"self": task}) < 2:
            task.retry()

    def ported():
        if eval(row.ours) < 2:
            raise ConnectionError

    assert retry_in_flask_jobs(ported, **with_celery_defaults()) == retry_in_celery(celery, original)


def test_the_last_attempt_is_the_one_that_exceeds_max_retries(celery):
    row = read_row("MaxRetriesExceededError")

    def original(task):
        with suppress(MaxRetriesExceededError):
            task.retry()

    def ported():
        if not eval(row.ours):
            raise ConnectionError

    assert retry_in_flask_jobs(ported, **with_celery_defaults()) == retry_in_celery(celery, original)


def do_nothing(*arguments):
    pass


def tick_in_celery(celery, entry):
    """Return the messages that Celery's scheduler sends for the entry in a year."""
    ticks = []

    class RecordedTask(Task):
        def apply_async(self, args, kwargs, queue="default", **options):
            ticks.append(Tick(datetime.now(UTC), queue, tuple(args)))

    celery.task(name="report", base=RecordedTask, shared=False)(do_nothing)
    celery.conf.update(beat_schedule={"report": {"task": "report", **entry}}, result_expires=None)
    with time_machine.travel(START, tick=False) as clock:
        scheduler = Scheduler(celery, max_interval=3600)
        while datetime.now(UTC) <= END:
            clock.shift(math.ceil(scheduler.tick() or 0))
    assert len(ticks) >= 12
    return ticks


def tick_in_flask_jobs(schedule, **settings):
    """Return a year's ticks of the schedule, which is a decorator or a call with `job=`."""
    jobs = Jobs()
    ticks = []

    @jobs.register("report")
    class CleanUp(Job):
        def __init__(self, *arguments):
            self.arguments = arguments

        def handle(self):
            ticks.append(Tick(current_job.scheduled_for, current_job.queue, self.arguments))

    decorator = eval(schedule.removeprefix("@"), {"jobs": jobs, "CleanUp": CleanUp})
    if decorator is not None:
        decorator(CleanUp)
    with time_machine.travel(START, tick=False), create_app(jobs, **settings).app_context(), jobs.fake() as fake:
        for _ in range((END - START) // timedelta(hours=12)):  # one call fires at most 100 ticks
            fake.travel(timedelta(hours=12))
            fake.drain(raise_errors=True)
    return ticks


def read_crontab(code):
    return eval(re.search(r"crontab\(.*?\)", code)[0], {"crontab": crontab})


def read_daily_schedule():
    """Return the entry and the cron expression, in quotes, of the page's first schedule."""
    row = read_row("beat_schedule")
    return {"schedule": read_crontab(row.celery)}, re.search('".+"', row.ours)[0]


@pytest.mark.parametrize("code", re.findall(r"(?m)^\| Celery `.*?(crontab\(.*?\))", PAGE))
def test_a_crontab_has_the_same_ticks(celery, code):
    assert tick_in_flask_jobs(read_row(code).ours) == tick_in_celery(celery, {"schedule": read_crontab(code)})


@pytest.mark.timeout(600)
def test_an_interval_has_the_same_ticks(celery):
    row = read_row('"schedule": 600')

    assert tick_in_flask_jobs(row.ours) == tick_in_celery(celery, evaluate_entry(row.celery))


def test_a_timezone_gives_the_same_ticks(celery):
    row = read_row("Celery `timezone")
    entry, cron = read_daily_schedule()
    celery.conf.update(evaluate_options(row.celery))

    assert tick_in_flask_jobs(f"jobs.schedule({cron})", **evaluate_options(row.ours)) == tick_in_celery(celery, entry)


@pytest.mark.parametrize("key", ['"queue"', '"args"'])
def test_a_schedule_has_the_same_queue_and_arguments(celery, key):
    row = read_row(key)
    entry, cron = read_daily_schedule()

    expected = tick_in_celery(celery, entry | evaluate_entry(row.celery))

    assert tick_in_flask_jobs(row.ours.replace("…", cron)) == expected


@pytest.mark.parametrize(("lateness", "runs"), [(599, True), (601, False)])
def test_a_scheduled_job_expires_at_the_same_time(celery, lateness, runs):
    row = read_row('{"expires"')
    _, cron = read_daily_schedule()
    due = START + timedelta(hours=7)
    original = celery.task(name="original", shared=False)(do_nothing)
    jobs = Jobs()
    ran = []
    jobs.schedule(ast.literal_eval(cron))(jobs.task("ported", **evaluate_options(row.ours))(lambda: ran.append(True)))

    with time_machine.travel(START, tick=False), create_app(jobs).app_context(), jobs.fake() as fake:
        fake.travel(due)
        fake.travel(lateness)
        fake.drain()
    with time_machine.travel(due, tick=False) as clock:
        result = original.apply_async(**evaluate_entry(row.celery)["options"])
        clock.shift(lateness)
        run_in_worker(celery, original.delay())  # the next task, because an expired one may never get a state

    assert bool(ran) == result.successful() == runs


def test_a_forwarded_message_keeps_the_attempts_and_the_hook_of_its_job(celery, tmp_path):
    jobs = Jobs()
    attempts = []
    failures = []

    @jobs.task("orders.export", max_attempts=49, backoff=0, failed=lambda error, year: failures.append(year))
    def export(year):
        attempts.append(current_job.attempt)
        raise ConnectionError

    app = create_app(jobs, JOBS_CONNECTIONS={"database": {"url": f"sqlite:///{tmp_path}/jobs.db"}})
    recipe = PAGE.partition("## Running both side by side")[2].split("```")[1].removeprefix("text")
    exec(recipe, {"__name__": "tasks", "shared_task": shared_task, "app": app, "jobs": jobs, "export": export})

    result = celery.send_task("tasks.export", args=[2026])
    state = run_in_worker(celery, result)
    with app.app_context():
        waiting = jobs.find_job(result.id)
        while jobs.work_one():
            pass
        ended = jobs.find_job(result.id)
        jobs.close()

    assert (state, waiting.has_ended) == ("SUCCESS", False)
    assert (attempts, failures) == (list(range(1, 50)), [2026])
    assert "ConnectionError" in ended.error
