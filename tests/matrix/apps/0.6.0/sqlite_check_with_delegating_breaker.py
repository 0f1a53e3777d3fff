"""`check` passes while a renamed job is stored whose subclass of `ThrottlesExceptions` delegates to another one."""

from pathlib import Path

from flask import Flask

from flask_jobs import Jobs, ThrottlesExceptions
from flask_jobs.cli import jobs_cli


class BreakerForEachHost(ThrottlesExceptions):
    def __init__(self):
        pass

    def handle(self, job, call_next):
        ThrottlesExceptions("api.example.org").handle(job, call_next)


def create_app(name, *, aliases=()):
    app = Flask(__name__, instance_path=str(Path.cwd()))
    app.config.update(SECRET_KEY="invented")
    app.config.from_prefixed_env()
    jobs = Jobs(app)

    @jobs.task(name, aliases=aliases, middleware=[BreakerForEachHost()])
    def remind():
        pass

    return app, jobs, remind


app, jobs, remind = create_app("billing.remind")
with app.app_context():
    jobs.dispatch(remind())

app, jobs, _ = create_app("invoices.remind", aliases=["billing.remind"])
result = app.test_cli_runner().invoke(jobs_cli, ["check"], catch_exceptions=False)
print(result.exit_code, result.stdout)
with app.app_context():
    jobs.work_one().assert_done()
