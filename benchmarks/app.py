"""An app with empty jobs, for the benchmarks that measure flask_jobs alone."""

from __future__ import annotations

import logging
import os

from flask import Flask

from flask_jobs import Jobs

from .record import perform

jobs = Jobs()


@jobs.task("bench.job")
def job(number: int, seconds: float) -> None:
    """Sleep, and record the run."""
    perform(number, seconds)


@jobs.task("bench.nothing")
def nothing(number: int, seconds: float) -> None:
    """Do nothing, with the same arguments."""


def create_app(**settings: object) -> Flask:
    """Create the app in the folder BENCH_FOLDER. The environment selects the store; only warnings are logged."""
    app = Flask("bench", instance_path=os.environ["BENCH_FOLDER"])
    app.config["SECRET_KEY"] = "not a secret"
    app.config.from_prefixed_env()
    app.config.update(settings)
    jobs.init_app(app)
    logging.getLogger("flask_jobs").setLevel(logging.WARNING)
    return app
