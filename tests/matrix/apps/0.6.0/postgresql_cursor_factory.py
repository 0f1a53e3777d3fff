"""A psycopg `cursor_factory`, as tracing libraries install it, sees the statement that records a failure."""

import psycopg
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Jobs

statements = []


class TracedCursor(psycopg.Cursor):
    def execute(self, query, *arguments, **options):
        statements.append(query)
        return super().execute(query, *arguments, **options)


app = Flask(__name__)
app.secret_key = "secret"
app.config.from_prefixed_env()
app.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"connect_args": {"cursor_factory": TracedCursor}}
db = SQLAlchemy(app)
jobs = Jobs(app)


@jobs.task("fail", max_attempts=1)
def fail():
    raise ValueError("failed")


with app.app_context():
    jobs.driver().prepare()
    jobs.dispatch(fail())
    jobs.work_one()
    print("traced:", any("INSERT INTO flask_jobs_failed" in statement for statement in statements))
    jobs.close()
