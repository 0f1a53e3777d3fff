"""An app for staging incidents. Its provider is down until the file ``recovered`` exists in its folder."""

from __future__ import annotations

from pathlib import Path

from flask import Flask, current_app

from flask_jobs import Access, Jobs
from tests.support.apps import note

jobs = Jobs()


@jobs.task("crm.push", max_attempts=25, backoff=600)
def push(n: int) -> None:
    if not Path(current_app.instance_path, "recovered").exists():
        raise ConnectionError("crm.example refused the connection")
    note(str(n))


@jobs.task("ledger.post", max_attempts=1, partition_stops=True, partition_key=lambda amount: "account:7")
def post(amount: int) -> None:
    if amount < 0:
        raise ValueError("The amount must not be negative.")
    note(str(amount))


def create_app(folder: str) -> Flask:
    app = Flask("shop", instance_path=folder)
    app.config.update(SECRET_KEY="test", LEDGER=f"{folder}/ledger", JOBS_LATE_AFTER=5, ACCESS=Access("ada", "act"))
    jobs.init_app(app)
    app.register_blueprint(jobs.dashboard(authorize=lambda: app.config["ACCESS"], back_url="/"), url_prefix="/ops")
    return app
