"""Programs that show which attempts start after a worker process dies, wherever the attempt limit is set.

One job kills its process the first time that it runs. With threads, a bystander is running at that moment.
"""

import os
import signal
import subprocess
import sys
import time
from itertools import product
from pathlib import Path

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Jobs, current_job

# Where the limit can be set, and the first compared release that offers it.
PLACES = {"job": (0, 2), "dispatch": (0, 2), "flag": (0, 2), "pool": (0, 3), "connection": (0, 4)}

# Workers need an app of their own: its configuration varies, and it has to wait for SQLite's locks.
jobs = Jobs()


def create_app(place, limit, threads, queue):
    app = Flask(__name__, instance_path=str(Path.cwd()))
    app.config.update(SECRET_KEY="test", SQLALCHEMY_DATABASE_URI="sqlite:///shop.sqlite", JOBS_DEFAULT="database")
    app.config.from_prefixed_env()
    if place == "connection":
        connections = app.config.setdefault("JOBS_CONNECTIONS", {"database": {}})
        connections[app.config["JOBS_DEFAULT"]]["max_attempts"] = limit
    if place == "pool":
        app.config["JOBS_POOLS"] = {"main": {"queue": queue, "threads": threads, "tries": limit}}
    SQLAlchemy(app)
    jobs.init_app(app)
    return app


def read_attempts(queue, role):
    path = Path(f"{queue}.{role}")
    return [int(line) for line in path.read_text().split()] if path.exists() else []


def play(queue, role, roles):
    with Path(f"{queue}.{role}").open("a") as file:
        print(current_job.attempt, file=file)
    if len(read_attempts(queue, role)) > 1:
        return
    while role == "bystander" or not all(read_attempts(queue, each) for each in roles):
        time.sleep(0.01)
    os.kill(os.getpid(), signal.SIGKILL)


without_a_limit = jobs.task("crash", backoff=0)(play)
WITH_A_LIMIT = {limit: jobs.task(f"crash-{limit}", backoff=0, max_attempts=limit)(play) for limit in (1, 2)}


def work(place, limit, threads, queue):
    app = f"{__file__}:create_app({place!r}, {limit}, {threads}, {queue!r})"
    command = [sys.executable, "-m", "flask", "--app", app, "jobs", "work", "--stop-when-empty"]
    if place != "pool":
        command += [f"--queue={queue}", f"--threads={threads}"]
    if place == "flag":
        command.append(f"--tries={limit}")
    worker = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert worker.returncode == 0, worker.stdout + worker.stderr


def run(place, limit, threads):
    """Return the attempts that each job has started, and the number of failed jobs."""
    queue = f"crash-{place}-{limit}-{threads}"
    roles = ["culprit", "bystander"][:threads]
    job = WITH_A_LIMIT[limit] if place == "job" else without_a_limit
    with create_app(place, limit, threads, queue).app_context():
        for role in roles:
            jobs.dispatch(job(queue, role, roles), queue=queue, max_attempts=limit if place == "dispatch" else None)
        while jobs.driver().size(queue).ready:  # the command may exit before the jobs are requeued
            work(place, limit, threads, queue)
        failed = jobs.driver().count_failed(queue=queue)
        jobs.close()
    return {**{role: read_attempts(queue, role) for role in roles}, "failed": failed}


def run_programs():
    """Yield each program and its result."""
    # The supervisor decides the same way on every store, so these slow programs run only on SQLite.
    if os.environ.keys() & {"FLASK_JOBS_DEFAULT", "FLASK_SQLALCHEMY_DATABASE_URI"}:
        return
    release = tuple(map(int, os.environ["OLD_RELEASE"].split(".")))
    for place, limit, threads in product(PLACES, (1, 2), (1, 2)):
        # Each program starts several processes, so the higher limit is set in only one place.
        if release >= PLACES[place] and (limit == 1 or place == "job"):
            yield {"set on": place, "max_attempts": str(limit), "threads": str(threads)}, run(place, limit, threads)
