"""`locks` works while a circuit delays a job whose `middleware()` releases it during maintenance."""

import json
from pathlib import Path

from flask import Flask

from flask_jobs import Job, Jobs, ReleaseJob, ThrottlesExceptions
from flask_jobs.cli import jobs_cli

app = Flask(__name__, instance_path=str(Path.cwd()))
app.config.update(SECRET_KEY="invented")
app.config.from_prefixed_env()
jobs = Jobs(app)


@jobs.register("api.call")
class CallApi(Job):
    def middleware(self):
        if app.config.get("API_MAINTENANCE"):
            raise ReleaseJob(600)
        return [ThrottlesExceptions("api", max_exceptions=1, decay=3_600)]

    def handle(self):
        raise ConnectionError("refused")


with app.app_context():
    for _ in range(2):
        jobs.dispatch(CallApi())
    while jobs.work_one():
        pass

app.config["API_MAINTENANCE"] = True
result = app.test_cli_runner().invoke(jobs_cli, ["locks", "--json"], catch_exceptions=False)
print(result.exit_code, json.loads(result.stdout)["locks"])
