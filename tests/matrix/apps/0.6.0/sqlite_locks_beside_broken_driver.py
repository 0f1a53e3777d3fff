"""`locks` and its page work although the third-party driver of another connection raises its own error."""

import json
from pathlib import Path

from flask import Flask

from flask_jobs import Access, Jobs
from flask_jobs.cli import jobs_cli


class BrokerFactory:
    keys = frozenset()

    def __call__(self, *args, **kwargs):
        raise OSError("The broker's certificate is missing.")


app = Flask(__name__, instance_path=str(Path.cwd()))
app.config.update(
    SECRET_KEY="invented",
    JOBS_CONNECTIONS={"events": {"driver": "broker"}},
    JOBS_STORE="database",
)
app.config.from_prefixed_env()
jobs = Jobs()
jobs.extend("broker", BrokerFactory())
jobs.init_app(app)
app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "view")), url_prefix="/jobs")

result = app.test_cli_runner().invoke(jobs_cli, ["locks", "--json"], catch_exceptions=False)
print(result.exit_code, json.loads(result.stdout)["locks"])
print(app.test_client().get("/jobs/locks").status_code)
