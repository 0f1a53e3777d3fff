"""An app for `flask jobs serve`. Its job and its slow request run until the file `release` exists."""

import os
import signal
import sys
import threading
import time
from pathlib import Path

from flask import Flask
from werkzeug.serving import make_server

from flask_jobs import Jobs, current_job

app = Flask(__name__)
app.config.from_prefixed_env()
jobs = Jobs(app)


def record(event):
    with Path("events").open("a") as file:
        file.write(f"{event}\n")


def hold(name):
    record(f"{name} started")
    while not Path("release").exists():
        time.sleep(0.02)
    record(f"{name} ended")


@jobs.task("hold", queue="imports")
def hold_job():
    hold(f"attempt {current_job.attempt}")


@jobs.task("report")
def report():
    record(f"release one, debug {app.debug}")


@jobs.task("pause", max_attempts=1, connection=app.config.get("PAUSE_ON"))
def pause():
    sys.breakpointhook()


@app.get("/run/<name>")
def dispatch_by_name(name):
    return jobs.dispatch({"report": report, "pause": pause}[name]()).id


@app.get("/workers/<queue>")
def list_pools(queue):
    return " ".join(str(worker.pool) for worker in jobs.workers(queue))


@app.get("/")
def index():
    return "up"


@app.get("/job")
def dispatch_job():
    return jobs.dispatch(hold_job()).id


@app.get("/slow")
def hold_request():
    hold("request")
    return "complete"


def run_draining_server(port):
    """Finish the open requests after Ctrl-C, which Gunicorn and `flask run` do not. Abort on a second Ctrl-C."""

    def stop(number, frame):
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        threading.Thread(target=server.shutdown).start()

    server = make_server("127.0.0.1", port, app, threaded=True)
    server.daemon_threads = False
    signal.signal(signal.SIGINT, stop)
    signal.signal(signal.SIGTERM, stop)
    server.serve_forever()


if "work" in sys.argv and Path("broken").exists():
    raise RuntimeError("The workers cannot start.")

if app.config.get("SLOW_START"):
    hold("loading")

if app.config.get("OWN_COMMAND"):
    app.cli.group("jobs")(lambda: None).command("serve")(lambda: record("own command"))

if __name__ == "__main__":
    run = run_draining_server if "drain" in sys.argv else app.run
    run(port=int(os.environ["PORT"]))
