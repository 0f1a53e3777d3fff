"""The app under benchmark."""

from __future__ import annotations

import logging
import os

from flask import Flask

from flask_jobs import Job, Jobs

from .record import perform

jobs = Jobs()


@jobs.task("bench.job")
def job(number: int, seconds: float) -> None:
    """Run the body that all libraries run."""
    perform(number, seconds)


@jobs.task("bench.nothing")
def nothing(number: int, seconds: float) -> None:
    """Do nothing, with the same arguments."""


@jobs.register("bench.ordered")
class Ordered(Job):
    """A job that runs after the previously dispatched job of its partition."""

    def partition_key(self) -> str:
        """Put all jobs in one partition."""
        return "all"

    def handle(self) -> None:
        """Do nothing."""


def create_app(**settings: object) -> Flask:
    """Create the app in the folder BENCH_FOLDER. The environment selects the store; only warnings are logged."""
    app = Flask("bench", instance_path=os.environ["BENCH_FOLDER"])
    app.config["SECRET_KEY"] = "not a secret"
    app.config.from_prefixed_env()
    app.config.update(settings)
    jobs.init_app(app)
    logging.getLogger("flask_jobs").setLevel(logging.WARNING)
    return app
