"""An app with jobs and startup code that receive a host's stop signals."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from contextlib import suppress

from flask import Flask

from flask_jobs import Jobs, current_job, worker_process_started
from flask_jobs.worker import signals

# A busy machine must not turn a repeat into a second request.
signals.SAME_REQUEST_SECONDS = 60

app = Flask(__name__, instance_path=os.getcwd())
app.config["SECRET_KEY"] = "secret"
jobs = Jobs(app)


@jobs.task("repeat", max_attempts=1)
def repeat() -> None:
    command = os.getsid(0)
    os.kill(command, signal.SIGTERM)
    while not current_job.stopping:
        time.sleep(0.01)
    os.kill(command, signal.SIGTERM)
    time.sleep(0.3)


@jobs.task("convert", max_attempts=1)
def convert() -> None:
    subprocess.run(["sh", "-c", f"kill -TERM {os.getsid(0)} {os.getpid()} $$"], check=True)


def swallow_signal(*sender: object, **details: object) -> None:
    with suppress(BaseException):
        signal.raise_signal(signal.Signals[os.environ["SIGNAL"]])


if os.getpid() == os.getsid(0):  # only in the command, not in its workers
    with app.app_context():
        jobs.dispatch(convert() if os.environ["SCENARIO"] == "convert" else repeat())
    if os.environ["SCENARIO"] == "import":
        swallow_signal()
    elif os.environ["SCENARIO"] == "receiver":
        worker_process_started.connect(swallow_signal)
