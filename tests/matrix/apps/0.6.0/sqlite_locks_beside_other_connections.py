"""`locks` and its page do not open a connection that is unrelated to the locks, and so never wait for it."""

from pathlib import Path

from flask import Flask

from flask_jobs import Access, Jobs
from flask_jobs.cli import jobs_cli


class BrokerFactory:
    keys = frozenset()

    def __call__(self, *args, **kwargs):
        opened.append("events")
        raise TimeoutError("The broker did not respond.")


opened = []
app = Flask(__name__, instance_path=str(Path.cwd()))
app.config.update(
    SECRET_KEY="invented",
    JOBS_CONNECTIONS={"events": {"driver": "broker"}},
)
app.config.from_prefixed_env()
jobs = Jobs()
jobs.extend("broker", BrokerFactory())
jobs.init_app(app)
app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "view")), url_prefix="/jobs")

result = app.test_cli_runner().invoke(jobs_cli, ["locks"], catch_exceptions=False)
print(result.exit_code, result.stdout, opened)
print(app.test_client().get("/jobs/locks").status_code, opened)
