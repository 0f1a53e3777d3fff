"""`check` passes while a renamed job is stored whose `middleware()` releases it because of its argument."""

from pathlib import Path

from flask import Flask

from flask_jobs import Job, Jobs, ReleaseJob
from flask_jobs.cli import jobs_cli


def create_app(name, *, aliases=(), disputed=()):
    app = Flask(__name__, instance_path=str(Path.cwd()))
    app.config.update(SECRET_KEY="invented")
    app.config.from_prefixed_env()
    jobs = Jobs(app)

    @jobs.register(name, aliases=aliases)
    class Remind(Job):
        def __init__(self, invoice_id):
            self.invoice_id = invoice_id

        def middleware(self):
            if self.invoice_id in disputed:
                raise ReleaseJob(600)
            return []

        def handle(self):
            pass

    return app, jobs, Remind


app, jobs, remind = create_app("billing.remind")
with app.app_context():
    jobs.dispatch(remind(7))

app, jobs, _ = create_app("invoices.remind", aliases=["billing.remind"], disputed=[7])
result = app.test_cli_runner().invoke(jobs_cli, ["check"], catch_exceptions=False)
print(result.exit_code, result.stdout)
with app.app_context():
    jobs.work_one().assert_released()
