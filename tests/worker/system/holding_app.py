"""An app whose jobs hold a few megabytes each, and note the size of their process whenever they allocate them."""

from __future__ import annotations

import gc
import os
from pathlib import Path

import psutil
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Job, Jobs
from tests.support import holding_jobs
from tests.support.holding_jobs import Ballast, Holding

MEGABYTE = 1 << 20


def create_app(folder: str) -> Flask:
    app = Flask("holding")
    app.config.update(SECRET_KEY="holding", SQLALCHEMY_DATABASE_URI=f"sqlite:///{folder}/app.db")
    SQLAlchemy(app)
    jobs = app.extensions["holding"] = Jobs()
    holding_jobs.register(jobs)
    jobs.init_app(app)
    return app


def create_worker_app(folder: str, collects: bool) -> Flask:
    def hold(job: Job) -> Ballast:
        with Path(folder, "sizes").open("a") as sizes:
            sizes.write(f"{os.getpid()} {job.key} {psutil.Process().memory_info().rss // MEGABYTE}\n")
        return Ballast(2 * MEGABYTE)

    Holding.hold = hold
    if not collects:
        gc.disable()
    return create_app(folder)
