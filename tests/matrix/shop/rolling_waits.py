"""Jobs with waits, which two releases wake in turns. Needs 0.3.0 or newer."""

import time
from pathlib import Path

import click
from app import db, jobs
from rolling import Log, app

from flask_jobs import current_job

NAMES = ("fallback", "back-off", "parent", "unreached", "pages")
LAST_TURN = 5
TURN_SECONDS = 300


def task(name):
    """Give each job a queue of its own, so that a turn can run it exactly once."""
    return jobs.task(name, queue=name, max_attempts=1)


def log_once(name, line):
    current_job.step(f"log {name} {line}", Log(name, line).handle)


def wait_for_turn(turn):
    assert current_job.wait_until(f"turn {turn}", lambda: app.config["TURN"] >= turn, timeout=3600)


@task("fallback")
def fallback():
    def decline():
        raise ConnectionError("declined")

    try:
        current_job.step("primary", decline)
    except ConnectionError as error:
        log_once("fallback", "booked")
        for turn in (1, 2, LAST_TURN):
            wait_for_turn(turn)
        log_once("fallback", str(error))


@task("back-off")
def back_off():
    def call():
        if app.config["TURN"] == 0:
            raise ConnectionError("too many requests")
        Log("back-off", "accepted").handle()

    try:  # not in a loop, because 0.3.0 rejects a second call of a step in one attempt
        current_job.step("call", call)
    except ConnectionError:
        # The deploy replaces `sleep` with `wait`. A sleep that is already stored keeps its retry.
        pause = getattr(current_job, "wait", current_job.sleep) if app.config["TURN"] else current_job.sleep
        pause("pause", TURN_SECONDS / 2)
    wait_for_turn(LAST_TURN)
    log_once("back-off", "finished")


@task("parent")
def parent():
    sent = current_job.step("dispatch", jobs.dispatch, Log("children", "ran"))
    batch = current_job.step("batch", jobs.batch, [Log("children", "ran"), Log("children", "ran")])
    log_once("ids-before", f"{sent.id} {batch.id}")
    for turn in (1, 2, LAST_TURN):
        wait_for_turn(turn)
    assert jobs.find_batch(batch.id).state().done == 2
    log_once("ids-after", f"{sent.id} {batch.id}")


@task("unreached")
def unreached():
    log_once("unreached", "begun")
    if app.config["TURN"] == 0:
        current_job.sleep("removed", 3600)
    if app.config["TURN"] == 1:
        current_job.wait_until("also removed", lambda: False, timeout=3600)
    wait_for_turn(LAST_TURN)
    log_once("unreached", "finished")


@task("pages")
def pages():
    cursor = current_job.cursor("pages", start=0)
    for page in range(cursor.value, 2):
        wait_for_turn(page + 1)
        Log("pages", str(page)).handle()
        cursor.commit(page + 1)
    wait_for_turn(LAST_TURN)
    log_once("pages", "finished")


@app.cli.command()
def start():
    sent = [jobs.dispatch(job()) for job in (fallback, back_off, parent, unreached, pages)]
    db.session.commit()
    Path("ids").write_text(" ".join(each.id for each in sent))


@app.cli.command()
@click.argument("turn", type=int)
def wake(turn):
    """Run one attempt of each waiting job, and then the jobs that they have dispatched."""
    app.config["TURN"] = turn
    app.testing = True  # so that the store uses this process's clock
    real_time = time.time
    time.time = lambda: real_time() + turn * TURN_SECONDS
    for queue, job_id in zip(NAMES, Path("ids").read_text().split(), strict=True):
        jobs.run_now(job_id)
        result = jobs.work_one(queue)
        assert result.error is None, result
    for result in iter(jobs.work_one, None):
        result.assert_done()
